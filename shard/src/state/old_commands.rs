//! Reports a field that a new version ignores in a command of the version that is still active.
//!
//! The version may drop it on purpose, so the command is applied.

use std::collections::BTreeSet;

use quorate_replicator::msgpack::recording_ignored;

use super::catalog::GroupTypes;
use super::dropped_fields;
use super::registry::Type;

/// Decodes a command, and records the first field with content that it loses.
pub(super) fn check(own: &Type, types: &GroupTypes, command: &[u8]) -> Result<(), String> {
    let (decoded, ignored) = recording_ignored(|| (own.since)(command));
    if decoded.is_ok() && !ignored.is_empty() && types.ignored.get().is_none() {
        report(own, types, command, &ignored);
    }
    decoded.map(drop)
}

#[cold]
fn report(own: &Type, types: &GroupTypes, command: &[u8], ignored: &BTreeSet<usize>) {
    let is_dropped = |field: &String| {
        let catalog = types.catalog();
        let active = catalog.shape(own.name).filter(|it| it.version < own.version());
        active.is_some_and(|it| it.commands.has_field(field))
    };
    if let Some(field) = dropped_fields::find(&[command], ignored, &[]).into_iter().find(is_dropped)
    {
        let (field, name) = (field.escape_debug(), own.name);
        let message =
            format!("this program ignores `{field}` in an older command of type `{name}`");
        tracing::warn!("{message}");
        types.ignored.get_or_init(|| message);
    }
}
