//! Reads kept frames from a stored checkpoint. This blocks on the disk.
//!
//! *Kept frames* are accepted writes that a checkpoint stores, in pages, for subscribers that lag
//! behind the log. A frame's *place* is its batch index and its slot (number) in that batch. A
//! *pin* is a view of a checkpoint that stays unchanged while newer ones are written.

use std::ops::Bound;

use quorate_replicator::limits::BATCH_FRAMES_MAX;
use quorate_replicator::{RestoreError, planted};
use quorate_storage::{CheckpointError, CheckpointStore, Index, Pin};

use super::{KeptFrame, MARKER_KEY, Marker, Place, page};
use crate::state::checkpoint_accepted;

/// The kept frames that one read of the newest checkpoint has found for a subscriber.
#[derive(Debug, Default)]
pub struct KeptRead {
    /// The index of the checkpoint, or 0 if there is none.
    pub(crate) checkpoint: Index,
    /// The next frames, and the place to which the subscriber's cursor advances after them. `None`
    /// if the checkpoint lacks frames that the subscriber needs.
    pub(crate) next: Option<(Vec<KeptFrame>, Place)>,
}

/// Why kept frames cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum KeptReadError {
    /// The file is unreadable or corrupt.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The metadata of the checkpoint is malformed.
    #[error(transparent)]
    Metadata(#[from] RestoreError),
}

/// Reads about `bytes_max` bytes of the frames after `after`, but no more frames than fit in one
/// batch.
pub(crate) fn read_kept(
    store: &CheckpointStore,
    after: Place,
    bytes_max: usize,
) -> Result<KeptRead, KeptReadError> {
    loop {
        let Some(pin) = store.pin()? else { return Ok(KeptRead::default()) };
        match read(&pin, after, bytes_max) {
            // The pin was revoked because the store has a newer checkpoint. Retry with a new pin.
            Err(KeptReadError::Checkpoint(CheckpointError::Revoked)) => {}
            read => return read,
        }
    }
}

/// Reads the frames after the place `after` from one pinned checkpoint. It stops after the page
/// that reaches `bytes_max`, or at as many frames as fit in one batch.
fn read(pin: &Pin, after: Place, bytes_max: usize) -> Result<KeptRead, KeptReadError> {
    // Reads one key-value pair of any size from the node's own (not the state machine's) table.
    let first_pair = |from| pin.read_host(from, 1, usize::MAX).map(|mut pairs| pairs.pop());
    let checkpoint = pin.meta().index;
    // Find the place after which the checkpoint has every frame. Without a marker it keeps no
    // frames, and so suffices only for a subscriber that has its last accepted frame.
    let kept_after = match first_pair(Bound::Included(&[MARKER_KEY][..]))? {
        Some((key, value)) if key == [MARKER_KEY][..] => Marker::decode(&value)?.after,
        _ => checkpoint_accepted(&pin.meta().position)?,
    };
    if after < kept_after {
        return Ok(KeptRead { checkpoint, next: None });
    }
    let (mut frames, mut bytes, mut key) = (Vec::new(), 0, page::key(after));
    // A page's key names its last frame, so the next greater key is the next page with unread
    // frames.
    let reached = loop {
        let pair = pin.read_host(Bound::Excluded(&key), 1, usize::MAX)?.pop();
        let Some((next, value)) = pair.filter(|(key, _)| page::last_of(key).is_some()) else {
            // No page is left. The slot `u32::MAX` puts the cursor after the checkpoint's last
            // batch.
            let end = (checkpoint, u32::MAX);
            planted!(KeptEndsLate, end = (checkpoint + 1, u32::MAX));
            break end;
        };
        let page = page::decode(&value).ok_or_else(|| pin.damaged())?;
        frames.extend(page.into_iter().filter(|(index, slot, _)| (*index, *slot) > after));
        (bytes, key) = (bytes + value.len(), next.into());
        if bytes >= bytes_max || frames.len() >= BATCH_FRAMES_MAX {
            frames.truncate(BATCH_FRAMES_MAX);
            let (index, slot, _) = frames.last().ok_or_else(|| pin.damaged())?;
            break (*index, *slot);
        }
    };
    Ok(KeptRead { checkpoint, next: Some((frames, reached)) })
}
