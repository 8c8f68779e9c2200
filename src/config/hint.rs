//! Suggests the intended environment variable for a misspelt one.

use super::sections::PLUGGED;

/// The prefix of environment variables that override settings.
pub(super) const VARIABLE_PREFIX: &str = "QUORATE_";

/// Returns the name of the environment variable that sets `key`.
pub(super) fn variable_of(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.replace('.', "_").to_uppercase())
}

/// Returns what to write instead of an unknown variable, if it was probably meant as a setting.
/// `known` lists the variables of all settings.
pub(super) fn hint(variable: &str, known: &[String]) -> Option<String> {
    let name = |variable: &str| variable.trim_start_matches(VARIABLE_PREFIX).to_lowercase();
    let own = name(variable);
    let near = known.iter().filter_map(|known| Some((typos(&own, &name(known))?, known)));
    if let Some((_, nearest)) = near.min() {
        return Some(format!("did you mean {nearest}?"));
    }
    // No name is close. The variable may aim at a driver's or transport's table, as
    // `QUORATE_DRIVER_RAFT_...` does, but those tables cannot be set from the environment.
    let section = own.split('_').next().filter(|section| PLUGGED.contains(section))?;
    Some(format!(
        "{} selects the {section}, and its settings have no variables; write them into the table \
         [{section}.NAME] of the file that QUORATE_CONFIG names",
        variable_of(&format!("{section}.kind"))
    ))
}

/// Returns the edit distance, if `name` is a misspelling of `known`, with or without its section.
/// Both are variable names in lower case and without the prefix, such as `node_data_dir`.
fn typos(name: &str, known: &str) -> Option<usize> {
    /// A name counts as a misspelling if it has at most one typo per this many characters.
    const CHARACTERS_PER_TYPO: usize = 5;

    let (section, field) = known.split_once('_')?;
    // A name without its section is usually a mistake. Not so for these sections: their keys are
    // common words, and a script may have its own `QUORATE_LISTEN`.
    let may_omit_section = !["backup", "cluster", "cold", "etcd", "http"].contains(&section);
    let typos = |known: &str| {
        Some(strsim::levenshtein(name, known)).filter(|it| *it <= known.len() / CHARACTERS_PER_TYPO)
    };
    typos(known).or_else(|| typos(field).filter(|_| may_omit_section))
}
