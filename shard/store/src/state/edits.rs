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

/// Reports what a new build does to the stored values of one replicated type. The node uses the
/// report to decide whether the build may start.
///
/// `own` is the type as this program defines it. `losses` has the stored fields that it does not
/// write back. Each is classified as harmless, declared in the type's `REMOVED`, or lost by
/// accident.
///
/// `version` and `default` are the type's version and default value when the values were stored.
/// `is_active` is true if the group already uses exactly this program's definition of the type.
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
        // Dropping an empty field loses nothing. Nor does dropping a zero, with two exceptions. If
        // the field's default is not zero, the zero was set on purpose. And if the program adds a
        // field, that may be this field under a new name, which would get its default instead of
        // the zero.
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
            // The definition that the group uses lacks the field. Only a build that the group never
            // switched to can have written it, so dropping it loses nothing that the group uses.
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
