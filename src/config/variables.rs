//! Maps the names of environment variables to configuration keys.

use super::error::ConfigError;
use super::hint::{VARIABLE_PREFIX, hint, variable_of};

/// The variable with the text of the cluster's secret. It is no setting, so nothing prints it.
pub(super) const SECRET_VARIABLE: &str = "QUORATE_SECRET";

/// The variable that names the configuration file.
pub(super) const FILE_VARIABLE: &str = "QUORATE_CONFIG";

/// Variables with that prefix that are not settings. Most name files of the binary.
const OTHER_VARIABLES: [&str; 4] =
    [FILE_VARIABLE, "QUORATE_CONNECT", "QUORATE_CREDENTIAL", SECRET_VARIABLE];

/// The prefix of variables reserved for test suites.
const TEST_PREFIX: &str = "QUORATE_TEST_";

/// Returns the key that `variable` sets, or `None` if the variable is not a setting.
///
/// Fails if the variable looks like a misspelt setting.
pub(super) fn key_of<'a>(
    variable: &str,
    keys: &'a [String],
) -> Result<Option<&'a str>, ConfigError> {
    if !variable.starts_with(VARIABLE_PREFIX)
        || OTHER_VARIABLES.contains(&variable)
        || variable.starts_with(TEST_PREFIX)
    {
        return Ok(None);
    }
    if let Some(key) = keys.iter().find(|key| variable_of(key) == variable) {
        return Ok(Some(key));
    }
    if is_kubernetes_service_variable(variable) {
        return Ok(None);
    }
    let known = Vec::from_iter(keys.iter().map(|key| variable_of(key)));
    // Without a hint, the name resembles no setting.
    if hint(variable, &known).is_none() {
        // Scripts may have such a variable of their own, so this is no error.
        let hint = match variable {
            _ if variable.contains("CONF") => "; QUORATE_CONFIG names the file",
            _ if variable.contains("SECRET") => {
                "; use QUORATE_SECRET or QUORATE_CLUSTER_SECRET_FILE"
            }
            _ => "",
        };
        tracing::warn!("ignoring environment variable {variable}: it is not a setting{hint}");
        return Ok(None);
    }
    Err(ConfigError::UnknownVariable { variable: variable.into(), known })
}

/// Whether this looks like a variable that Kubernetes injects for a service named `quorate`.
fn is_kubernetes_service_variable(variable: &str) -> bool {
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.ends_with("_PORT")
        || variable.contains("_PORT_")
}
