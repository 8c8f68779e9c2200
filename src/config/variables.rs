//! Maps the names of environment variables to configuration keys.

use super::error::ConfigError;
use super::source::PLUGGED;

/// The prefix of environment variables that override settings.
const VARIABLE_PREFIX: &str = "QUORATE_";

/// The variable with the text of the cluster's secret. It is no setting, so nothing prints it.
pub(super) const SECRET_VARIABLE: &str = "QUORATE_SECRET";

/// Variables with that prefix that are not settings. Most name files of the binary.
const OTHER_VARIABLES: [&str; 4] =
    ["QUORATE_CONFIG", "QUORATE_CONNECT", "QUORATE_CREDENTIAL", SECRET_VARIABLE];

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
    if !keys.iter().any(|key| resembles(variable, key)) {
        tracing::warn!("ignoring environment variable {variable}: it is not a setting");
        return Ok(None);
    }
    Err(ConfigError::UnknownVariable {
        variable: variable.into(),
        known: keys.iter().map(|key| variable_of(key)).collect(),
    })
}

/// Returns the name of the environment variable that sets `key`.
fn variable_of(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.replace('.', "_").to_uppercase())
}

/// Whether a variable was probably meant to set this key, or a driver's or transport's table.
fn resembles(variable: &str, key: &str) -> bool {
    /// A misspelt name has at most one wrong character in this many.
    const CHARACTERS_PER_TYPO: usize = 5;

    let name = variable.trim_start_matches(VARIABLE_PREFIX).to_lowercase();
    let is_near = |known: &str| edit_distance(&name, known) <= known.len() / CHARACTERS_PER_TYPO;
    let Some((section, field)) = key.split_once('.') else { return false };
    let is_plugged = PLUGGED.contains(&section) && name.split('_').next() == Some(section);
    // Scripts may have their own variables with names as common as `QUORATE_LISTEN`.
    let omits_section =
        !["backup", "cluster", "cold", "etcd", "http"].contains(&section) && is_near(field);
    is_plugged || omits_section || is_near(&format!("{section}_{field}"))
}

/// Returns the Levenshtein distance of two names, in bytes.
fn edit_distance(from: &str, to: &str) -> usize {
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for old in from.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, new) in to.bytes().enumerate() {
            let replaced = diagonal + usize::from(old != new);
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(diagonal + 1).min(row[at] + 1);
        }
    }
    row[to.len()]
}

/// Whether this looks like a variable that Kubernetes injects for a service named `quorate`.
fn is_kubernetes_service_variable(variable: &str) -> bool {
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.ends_with("_PORT")
        || variable.contains("_PORT_")
}
