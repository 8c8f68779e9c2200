//! Tells the host how the types of this program differ from a restored checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use quorate_replicator::application::{Edit, Program};
use quorate_replicator::msgpack::recording_ignored;

use super::catalog::{Catalog, Definition, GroupTypes, Shape};
use super::registry::{Registry, Type};
use super::schema::paths::{Encoded, Paths};
use super::stored_map::Pairs;
use super::wire::{self, DEFINE};
use crate::envelope;

/// How many paths a problem names.
const NAMED_MAX: usize = 8;

/// Returns an edit for each registered type that is active. `paths` are those of its values.
pub(super) fn find(
    registry: &Registry,
    catalog: &Catalog,
    mut paths: BTreeMap<&'static str, Paths>,
) -> Vec<Edit> {
    let edit = |own: &Type| {
        let (active, shape) = (catalog.active.get(own.name)?, catalog.shape(own.name));
        let mut edit = of_shape(own, active.version, shape);
        let mut paths = paths.remove(own.name).unwrap_or_default();
        edit.unwritten = paths.take_unwritten();
        let Paths { mut lost, lost_zeros, filled, .. } = paths;
        // Dropping a zero loses content if the default of its field is not zero. If this program
        // also fills in a missing field, that may be the same field under a new name, with any
        // default.
        let other_defaults = shape.and_then(|it| it.default.as_deref()).map(|it| not_zero(own, it));
        for path in lost_zeros {
            match !filled.is_empty() || other_defaults.iter().any(|it| it.contains(&path)) {
                true => drop(lost.insert(path)),
                false => edit.drops_zeros = true,
            }
        }
        lost.extend(edit.unwritten.iter().cloned());
        (edit.lost, edit.filled) = (lost, filled);
        Some(edit)
    };
    registry.iter().filter_map(edit).collect()
}

/// Returns the edit of the commands, if an operation activates some that this program has renamed.
pub(crate) fn of_activation(registry: &Registry, operation: &[u8]) -> Option<Edit> {
    let Ok((DEFINE, body)) = envelope::open_op(operation) else { return None };
    let (name, definition, shape) = wire::read_definition(body).ok()?;
    let edit = of_shape(registry.get(name).ok()?, definition.version, Some(&shape));
    edit.renamed_in_commands.is_some().then_some(edit)
}

fn of_shape(own: &Type, active_version: u32, shape: Option<&Shape>) -> Edit {
    let mut edit = Edit::default();
    (edit.name, edit.version, edit.shape) = (own.name, own.version(), own.shape.hash);
    edit.program = match shape {
        _ if own.version() > active_version => Program::NewVersion,
        Some(shape) if shape.hash == own.shape.hash => Program::Active,
        Some(_) => Program::Other,
        None => Program::Unrecorded,
    };
    let renamed = shape.and_then(|shape| own.shape.commands.renames(&shape.commands));
    edit.renamed_in_commands = renamed.map(|name| name.escape_debug().take(64).collect());
    edit
}

/// Returns the paths that this program ignores in a recorded default, and that are not zero there.
fn not_zero(own: &Type, default: &[u8]) -> BTreeSet<String> {
    let (_, ignored) = recording_ignored(|| (own.create)(Some(default)));
    let (mut paths, stored) = (Paths::default(), Encoded { whole: default, pairs: &Pairs::new() });
    own.schema.compare((stored, &ignored), None, &mut paths);
    paths.lost.into_iter().chain(paths.ignored_empty).collect()
}

/// Describes the lost paths, for the problem `fields_dropped`.
pub(super) fn dropped(edits: &[Edit]) -> Option<String> {
    let lost = || edits.iter().flat_map(|edit| edit.lost.iter().map(move |path| (edit, path)));
    let named =
        lost().take(NAMED_MAX).map(|(it, path)| format!("`{path:.200}` of type `{}`", it.name));
    let fields = named.reduce(|all, next| all + ", nor " + &next)?;
    let reads = lost().any(|(edit, _)| !edit.unwritten.is_empty());
    let verbs = if reads { "does not write" } else { "neither reads nor writes" };
    Some(format!("this program {verbs} the stored field {fields}"))
}

/// Returns whether an operation activates a new version of a type that has values.
pub(crate) fn may_migrate(operation: &[u8], types: &GroupTypes) -> bool {
    let Ok((DEFINE, body)) = envelope::open_op(operation) else { return false };
    wire::read_definition(body).is_ok_and(|(name, Definition { version, .. }, _)| {
        let is_newer = version > types.catalog().version(name);
        is_newer && types.has_values_of(name)
    })
}
