//! The error messages for a refused build or refused data, and the ids that override them.
//!
//! An `Edit` says how a type in this build differs from its stored values, as sets of field paths:
//! `lost` fields are unknown to the build, `unwritten` ones are read but not written back, and
//! `filled` ones are missing from the data. The operator accepts a loss by giving its *override*
//! id.

use std::collections::BTreeSet;

use quorate_replicator::GroupId;
use quorate_replicator::application::Edit;

use super::files::CONSENT;

/// The most field paths that one message lists.
const NAMED_MAX: usize = 8;

/// Returns the id that the operator must give to start this build although it loses data.
///
/// The id is the type's name, and a short hash of its schema and the affected fields. It therefore
/// fits only this code change, and a forgotten override cannot allow a later loss.
///
/// `dropped_for` is set if a build with that version of the type ran on this node before, and
/// deleted fields that this build needs.
pub(super) fn override_id(edit: &Edit, dropped_for: Option<u32>) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&edit.shape.to_le_bytes()).update(&dropped_for.unwrap_or(0).to_le_bytes());
    // Hash the paths of the fields that this build would drop, and then of those that it would fill
    // with defaults. A zero byte ends each path, and an empty path separates the two lists.
    for path in edit.lost.union(&edit.unwritten).chain([&String::new()]).chain(&edit.filled) {
        hasher.update(path.as_bytes()).update(&[0]);
    }
    format!("{}-{}", edit.name, &hasher.finalize().to_hex()[..8])
}

/// Returns the message for a build that would lose a stored field. `ids` are the missing overrides
/// of all groups together.
pub(super) fn of_program(edit: &Edit, is_alone: bool, ids: &BTreeSet<String>) -> String {
    let (Edit { name, removal, .. }, add_override) = (edit, add_override(ids));
    if !edit.unwritten.is_empty() {
        return format!(
            "this program reads the stored field {} of type `{name}`, but does not write it. To \
             drop the data, {add_override}. To keep it for a migration, replace `skip_serializing` \
             with `skip_serializing_if`, and let the migration empty the field",
            named(&edit.unwritten)
        );
    }
    // `alias` writes the new name, which peers with the old build could not read. `rename` keeps
    // writing the old one.
    let attribute = if is_alone { "alias" } else { "rename" };
    format!(
        "this program would lose the stored field {} of type `{name}`. To drop the data this once, \
         as in a rollback, {add_override}. If you have renamed the field, give it its old name with \
         `#[serde({attribute} = \"…\")]`. If you have removed it, declare that in `impl Replicated`: \
         `{removal}`",
        named(&edit.lost)
    )
}

/// Returns the message for data that lacks a field which this build needs. `dropped_for` is the
/// version of the type that has dropped the field, if that is known.
///
/// A node that `is_alone` can go on without the data, with the overrides `ids`. A member of a
/// cluster must instead fetch a snapshot from a leader that still has the fields.
pub(super) fn of_data(
    (group, edit, dropped_for): (GroupId, &Edit, Option<u32>),
    is_alone: bool,
    ids: &BTreeSet<String>,
) -> String {
    let name = edit.name;
    // `hint` covers a harmless cause: the old build omitted the field only because it was empty.
    let (cause, hint) = match dropped_for {
        Some(version) => {
            (format!("version {version} of type `{name}` has dropped stored fields"), "")
        }
        None => (
            format!(
                "another program has stored the values of type `{name}` without the field {}",
                named(&edit.filled)
            ),
            ". If you have only removed `skip_serializing_if`, raise `VERSION`",
        ),
    };
    let way_out = match is_alone {
        true => format!("to go on without that data, {}", add_override(ids)),
        false => format!("run `quorate repair --group {group}` while a node that has them leads"),
    };
    format!("in {group}, {cause}; run that program again, or {way_out}{hint}")
}

/// Returns the part of a message that tells the operator how to give the overrides `ids`.
fn add_override(ids: &BTreeSet<String>) -> String {
    let ids = Vec::from_iter(ids.iter().map(String::as_str)).join(",");
    format!("add the override \"{ids}\" to the file {CONSENT} in the data directory")
}

/// Lists the first few field paths for a message, each cut to 200 characters.
fn named(paths: &BTreeSet<String>) -> String {
    Vec::from_iter(paths.iter().take(NAMED_MAX).map(|path| format!("`{path:.200}`"))).join(", ")
}
