//! Reports which stored fields a new build of the program would lose. The node uses the report, an
//! `Edit`, to decide whether the build may start.
//!
//! A type's *shape* is its version, command schema and default value. A *path* names a field within
//! a value, as in `users.*.mail`. A type lists the fields that it drops on purpose in `REMOVED`.

use std::collections::BTreeSet;

use quorate_replicator::application::{Edit, Program};

use super::catalog::Catalog;
use super::losses::{Content, Losses};
use super::registry::Type;

/// Reports how `own`, a replicated type as this program has it, differs from its values in a
/// checkpoint. `losses` has the differences that were found while the values were restored.
///
/// Returns `None` if the checkpoint's `catalog` has no active version of the type.
pub(super) fn of_checkpoint(own: &Type, catalog: &Catalog, losses: Losses) -> Option<Edit> {
    let (version, shape) = (catalog.active.get(own.name)?.version, catalog.shape(own.name));
    let is_active = shape.is_some_and(|it| it.hash == own.shape.hash);
    Some(judge(own, (version, shape.and_then(|it| it.default.as_deref())), is_active, losses))
}

/// Classifies the `losses`, the stored fields that this program's type `own` does not write back:
/// harmless, declared in `REMOVED`, or lost by accident.
///
/// `version` and `default` are the type's version and default value when the values were stored.
/// `is_active` is whether the group has already activated this program's shape of the type.
pub(super) fn judge(
    own: &Type,
    (version, default): (u32, Option<&[u8]>),
    is_active: bool,
    losses: Losses,
) -> Edit {
    let mut edit = Edit::default();
    (edit.name, edit.version, edit.shape) = (own.name, own.version(), own.shape.hash);
    edit.program = match is_active {
        true => Program::Active,
        false if own.version() > version => Program::NewVersion,
        false => Program::Other,
    };
    // Find the dropped fields in the old default value too, to learn the default of each.
    let mut of_default = Losses::default();
    if let Some((default, Ok(value))) = default.map(|it| (it, (own.create)(Some(it)))) {
        of_default.add(own, (default, &Default::default()), &*value);
    }
    for (path, loss) in losses.lost {
        // Dropping an empty or zero field normally loses nothing. A zero does carry information if
        // the field's default is not zero. It also does if the program adds a field, which may be
        // this field under a new name and with another default.
        let has_other_default =
            of_default.lost.get(&path).is_some_and(|it| it.content != Content::Zero);
        let is_blank = match loss.content {
            Content::Empty => true,
            Content::Zero => !losses.adds && !has_other_default,
            Content::Other => false,
        };
        let paths: &mut BTreeSet<_> = match loss.is_declared {
            _ if is_blank => continue,
            // The struct still has the field, but does not serialise it.
            Some(true) => &mut edit.unwritten,
            // This program has the active shape and lacks the field. So only a program that was
            // never activated can have written the field, and dropping it loses nothing that the
            // group uses.
            Some(false) if is_active => continue,
            _ if own.has_removed(&path, version) => &mut edit.removed,
            _ => &mut edit.lost,
        };
        paths.insert(path);
    }
    // The Rust code that would declare the lost fields as removed, for the error message.
    edit.removal = own.removal(&edit.lost, version);
    // The fields that this program writes more often than the stored values have them.
    edit.filled = losses.surplus.into_iter().filter(|it| it.1 > 0).map(|it| it.0).collect();
    edit
}
