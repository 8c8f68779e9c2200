//! Guards the stored fields that a program drops: by refusing a start, or with a copy.

use std::io;
use std::sync::Arc;

use quorate_replicator::{OpenError, RestoreError};
use quorate_storage::{DataDir, Disk, replace_file};

use crate::damage::marker;
use crate::group_slot::GroupSlot;
use crate::shared::Shared;
use crate::workers::Keep;

/// This empty file shows that a start has found no dropped field. Without it, a release that did
/// not check may have run the same program, which must then keep starting.
const CHECKED: &str = "FIELDS_CHECKED";

pub(crate) fn check(slots: &mut [GroupSlot], root: &dyn Disk) -> Result<(), OpenError> {
    let unreadable = |error: io::Error| OpenError::Directory {
        directory: "of this node".into(),
        problem: format!("cannot list it: {error}"),
    };
    let was_checked = root.list("").map_err(unreadable)?.iter().any(|name| name == CHECKED);
    let mut has_dropped = false;
    for GroupSlot { core, .. } in slots {
        let Some(dropped) = core.dropped_fields().cloned() else { continue };
        if was_checked && !dropped.has_new_version && core.is_alone() {
            let problem = format!(
                "{}; if you have renamed it, keep the old name as `#[serde(alias = \"…\")]`; to \
                 drop its data, raise `VERSION`",
                dropped.description
            );
            return Err(RestoreError::new(problem).into());
        }
        has_dropped = true;
    }
    if !was_checked
        && !has_dropped
        && let Err(error) = replace_file(root, CHECKED, &[])
    {
        tracing::warn!("cannot write {CHECKED}, so a dropped field will not stop a start: {error}");
    }
    Ok(())
}

/// Returns the function that copies a checkpoint with dropped fields, and reports a failure.
pub(crate) fn keeper(directory: &DataDir, shared: Arc<Shared>) -> Keep {
    let keep = directory.checkpoint_keeper();
    Box::new(move |group, index| {
        // Under driver local, only a marked directory can be recovered.
        let kept = keep(group, index).map(|copy| marker::write(&*copy, &[]));
        let failure = kept.as_ref().err().map(|error| {
            format!(
                "g{} stores no checkpoint until it can copy the last one: {error}",
                group.number()
            )
        });
        shared.status_cache().metrics.checkpoint_copy_failure =
            failure.inspect(|it| tracing::error!("{it}"));
        kept
    })
}
