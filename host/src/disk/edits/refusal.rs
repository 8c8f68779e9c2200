//! Words a refusal and its ways out, and names the id with which the operator consents.

use std::collections::BTreeSet;

use quorate_replicator::GroupId;

use super::decision::{Facts, Verdict};
use super::files::CONSENT;

/// How many paths a message names.
const NAMED_MAX: usize = 8;

/// Returns the id that accepts this edit, and no other.
pub(super) fn consent_id(facts: &Facts<'_>) -> String {
    let (edit, mut hasher) = (facts.edit, blake3::Hasher::new());
    hasher.update(&edit.shape.to_le_bytes()).update(&facts.dropped_for.unwrap_or(0).to_le_bytes());
    for path in edit.lost.iter().chain([&String::new()]).chain(&edit.filled) {
        hasher.update(path.as_bytes()).update(&[0]);
    }
    format!("{}-{}", edit.name, &hasher.finalize().to_hex()[..8])
}

/// Tells the operator how to give these consents.
pub(super) fn add_consent(ids: &BTreeSet<String>) -> String {
    let ids = Vec::from_iter(ids.iter().map(String::as_str)).join(",");
    format!("add \"{ids}\" to the file {CONSENT} in the data directory")
}

/// Describes why `group` is refused. `ids` are the consents that all groups lack.
pub(super) fn describe(
    (group, facts, verdict): (GroupId, &Facts<'_>, Verdict),
    ids: &BTreeSet<String>,
) -> String {
    let (edit, consent) = (facts.edit, add_consent(ids));
    let name = edit.name;
    if verdict == Verdict::RefuseData {
        let cause = match facts.dropped_for {
            Some(version) => {
                format!("version {version} of type `{name}` has dropped stored fields")
            }
            None => format!(
                "another program has stored the values of type `{name}` without the field {}",
                named(&edit.filled)
            ),
        };
        let way_out = match facts.way.is_alone() {
            true => format!("to go on without that data, {consent}"),
            false => {
                format!("run `quorate repair --group {group}` while a node that has them leads")
            }
        };
        let innocent = match facts.dropped_for {
            Some(_) => "",
            None => ". If you have only removed `skip_serializing_if`, raise `VERSION`",
        };
        return format!("in {group}, {cause}; run that program again, or {way_out}{innocent}");
    }
    if !edit.unwritten.is_empty() {
        return format!(
            "this program reads the stored field {} of type `{name}`, but does not write it, so a \
             checkpoint before a migration loses it; run the earlier program, or one without \
             `skip_serializing`; to drop the data, {consent}",
            named(&edit.unwritten)
        );
    }
    let (cause, to_drop) = match facts.renamed() {
        Some(field) => (format!("would ignore `{field}` in older commands"), ""),
        None => (
            format!("neither reads nor writes the stored field {}", named(&edit.lost)),
            "raise `VERSION`, or ",
        ),
    };
    let attribute = if facts.way.is_alone() { "alias" } else { "rename" };
    format!(
        "this program {cause} of type `{name}`; run the earlier program, or, to drop the data, \
         {to_drop}{consent}. A renamed field keeps its old name with \
         `#[serde({attribute} = \"…\")]`"
    )
}

fn named(paths: &BTreeSet<String>) -> String {
    Vec::from_iter(paths.iter().take(NAMED_MAX).map(|path| format!("`{path:.200}`"))).join(", ")
}
