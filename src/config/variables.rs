//! Maps the names of environment variables to configuration keys.

use super::error::ConfigError;
use super::source::PLUGGED;

/// The prefix of environment variables that override settings.
const VARIABLE_PREFIX: &str = "QUORATE_";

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
    if hint(variable, &known).is_none() {
        tracing::warn!("ignoring environment variable {variable}: it is not a setting");
        return Ok(None);
    }
    Err(ConfigError::UnknownVariable { variable: variable.into(), known })
}

/// Returns the name of the environment variable that sets `key`.
fn variable_of(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.replace('.', "_").to_uppercase())
}

/// Returns what to write instead of an unknown variable, if it was probably meant as a setting.
pub(super) fn hint(variable: &str, known: &[String]) -> Option<String> {
    let name = |variable: &str| variable.trim_start_matches(VARIABLE_PREFIX).to_lowercase();
    let own = name(variable);
    let near = known.iter().filter_map(|known| Some((typos(&own, &name(known))?, known)));
    if let Some((_, nearest)) = near.min() {
        return Some(format!("did you mean {nearest}?"));
    }
    let section = own.split('_').next().filter(|section| PLUGGED.contains(section))?;
    Some(format!(
        "{} selects the {section}, and its settings have no variables; write them into the table \
         [{section}.NAME] of the file that {FILE_VARIABLE} names",
        variable_of(&format!("{section}.kind"))
    ))
}

/// Returns the number of wrong characters, if `name` is a misspelling of `known`.
fn typos(name: &str, known: &str) -> Option<usize> {
    /// A misspelt name has at most one wrong character in this many.
    const CHARACTERS_PER_TYPO: usize = 5;

    let (section, field) = known.split_once('_')?;
    // Scripts may have their own variables with names as common as `QUORATE_LISTEN`.
    let may_omit_section = !["backup", "cluster", "cold", "etcd", "http"].contains(&section);
    let typos = |known: &str| {
        Some(edit_distance(name, known)).filter(|it| *it <= known.len() / CHARACTERS_PER_TYPO)
    };
    typos(known).or_else(|| typos(field).filter(|_| may_omit_section))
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
