//! Reports a field that a new version ignores in a command of the version that is still active.
//!
//! The version may drop it on purpose, so the command is applied.

use std::collections::BTreeSet;

use quorate_replicator::msgpack::recording_ignored;

use super::catalog::GroupTypes;
use super::registry::Type;
use super::schema::paths::{Encoded, Paths};
use super::stored_map::Pairs;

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
    let is_dropped = |path: &&String| {
        let (catalog, field) = (types.catalog(), path.rsplit('.').next().unwrap_or(path));
        let active = catalog.shape(own.name).filter(|it| it.version < own.version());
        active.is_some_and(|it| it.commands.has_field(field))
    };
    let (mut paths, stored) = (Paths::default(), Encoded { whole: command, pairs: &Pairs::new() });
    own.shape.commands.compare((stored, ignored), None, &mut paths);
    if let Some(field) = paths.lost.iter().chain(&paths.lost_zeros).find(is_dropped) {
        let name = own.name;
        let message =
            format!("this program ignores `{field}` in an older command of type `{name}`");
        tracing::warn!("{message}");
        types.ignored.get_or_init(|| message);
    }
}
