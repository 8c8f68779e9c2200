//! Reports to the host which stored fields a new build of the program would lose.

use std::collections::BTreeSet;

use quorate_replicator::application::{Edit, Program};

use super::catalog::Catalog;
use super::losses::{Content, Losses};
use super::registry::Type;

/// Compares the type `own` with its values in a checkpoint. Returns `None` if the checkpoint's
/// `catalog` has no active version of the type.
pub(super) fn of_checkpoint(own: &Type, catalog: &Catalog, losses: Losses) -> Option<Edit> {
    let (version, shape) = (catalog.active.get(own.name)?.version, catalog.shape(own.name));
    let is_active = shape.is_some_and(|it| it.hash == own.shape.hash);
    Some(judge(own, (version, shape.and_then(|it| it.default.as_deref())), is_active, losses))
}

/// Classifies the `losses` of a type: harmless, declared in `REMOVED`, or lost by accident.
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
            Some(true) => &mut edit.unwritten,
            // The active shape lacks this field, so only a program that was never activated can
            // have written it.
            Some(false) if is_active => continue,
            _ if own.has_removed(&path, version) => &mut edit.removed,
            _ => &mut edit.lost,
        };
        paths.insert(path);
    }
    edit.removal = own.removal(&edit.lost, version);
    edit.filled = losses.surplus.into_iter().filter(|it| it.1 > 0).map(|it| it.0).collect();
    edit
}
