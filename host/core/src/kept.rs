//! Keeps a group's accepted frames (writes) in its checkpoint, until the program *releases* them.
//!
//! A stateless group has no state from which a subscriber could catch up. The kept frames let a
//! subscriber read on after the log is trimmed. A frame's *place* is its batch index and its slot
//! (its number in the batch). A *page* has about 64 KiB of consecutive frames.
//!
//! ```text
//!   released    page     page     open page
//!   ........|--------|--------|-----          frames, in the order of their places
//!           ^ after                           the checkpoint has every frame after this place
//! ```
//!
//! Frames are stored in [pages](page). Each page is one key-value pair in the host's part of the
//! checkpoint, and its key ends with the place of its last frame. Memory holds only the pages that
//! have changed since the last checkpoint, and 24 bytes for each other page. The pages depend only
//! on the log, so all nodes have equal checkpoints.

mod page;
pub(crate) mod reader;
pub(crate) mod release;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_driver_api::msgpack;
use quorate_replicator::{Frame, Pair, Position, RestoreError};
use serde::{Deserialize, Serialize};

use self::page::OpenPage;
pub(crate) use self::page::{KeptFrame, PAGE_KEY, Place};

/// The checkpoint key of the [`Marker`], which says where the kept frames begin. It is stored, so
/// it must not change.
pub(crate) const MARKER_KEY: u8 = b'k';

/// The checkpoint record that says where the kept frames begin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    /// The place of the last frame that is not kept, or zeros if all frames are kept.
    pub(crate) after: Place,
    /// The position of the newest release. The program has saved its own data up to there, so this
    /// position stays a valid cursor even after a restore.
    pub(crate) released: Option<Position>,
}

/// The accepted frames (writes) that a group keeps in its checkpoint, so that subscribers can read
/// them after the log is trimmed.
///
/// The frames are stored in pages. Only the newest page is *open* for more frames; the others are
/// *full*. A page is identified by the *place* of its last frame: the batch index, and the frame's
/// number in that batch.
#[derive(Debug, Default)]
pub(crate) struct KeptFrames {
    /// Where the kept frames begin.
    pub(crate) marker: Marker,
    /// The last place and the size of each full page.
    full: VecDeque<(Place, u64)>,
    /// The total size of the full pages.
    full_bytes: u64,
    /// The newest page, to which frames are appended.
    open: Option<OpenPage>,
    /// Whether a checkpoint has the open page as it is now.
    is_open_stored: bool,
    /// The pages that the next checkpoint writes (`Some`) or removes (`None`), by their last place.
    /// The current open page is not included.
    changes: BTreeMap<Place, Option<Bytes>>,
}

impl KeptFrames {
    /// Begins to keep the frames that follow `after`.
    pub(crate) fn new(after: Place) -> Self {
        Self { marker: Marker { after, released: None }, ..Self::default() }
    }

    /// Returns a placeholder to use while another thread has the real value to apply batches. It
    /// reports the same marker and size, but has no pages.
    pub(crate) fn stand_in(&self) -> Self {
        Self { marker: self.marker, full_bytes: self.bytes(), ..Self::default() }
    }

    /// Returns the size of all pages.
    pub(crate) fn bytes(&self) -> u64 {
        self.full_bytes + self.open.as_ref().map_or(0, OpenPage::bytes)
    }

    /// Appends a frame to the newest (*open*) page, or starts a new page if that one is full.
    /// Records what the next checkpoint must write or remove as a result.
    pub(crate) fn push(&mut self, place: Place, frame: &Frame) {
        let Some(open) = &mut self.open else {
            (self.open, self.is_open_stored) = (Some(OpenPage::new(place, frame)), false);
            return;
        };
        let (last, was_stored) = (open.last(), std::mem::take(&mut self.is_open_stored));
        match open.push(place, frame) {
            // The key of a page names its last frame, so the copy under the old key is obsolete.
            None if was_stored => drop(self.changes.insert(last, None)),
            None => {}
            // The frame has started a new page. The full page is unchanged, so it needs a write
            // only if no checkpoint has it yet.
            Some(full) => {
                self.add_full(last, full.len() as u64);
                if !was_stored {
                    self.changes.insert(last, Some(full));
                }
            }
        }
    }

    /// Counts a page that takes no more frames. `last` is the place of its last frame.
    fn add_full(&mut self, last: Place, bytes: u64) {
        self.full.push_back((last, bytes));
        self.full_bytes += bytes;
    }

    /// Drops the pages that have no frame after `position`, which the program no longer needs. Does
    /// nothing if a later position is already released.
    pub(crate) fn release(&mut self, position: Position) {
        let place = (position.index, position.slot);
        if self.marker.released.is_some_and(|it| (it.index, it.slot) > place) {
            return;
        }
        self.marker.released = Some(position);
        while let Some((last, bytes)) = self.full.pop_front_if(|(last, _)| *last <= place) {
            self.full_bytes -= bytes;
            self.marker.after = last;
            // Cancel the pending write of the page. Without one, a checkpoint already has the page,
            // so the next checkpoint must remove it.
            if self.changes.remove(&last).is_none() {
                self.changes.insert(last, None);
            }
        }
        if let Some(open) = self.open.take_if(|open| open.last() <= place) {
            self.marker.after = open.last();
            if self.is_open_stored {
                self.changes.insert(open.last(), None);
            }
        }
    }

    /// Returns the key-value pairs that the next checkpoint must store: the pages that have changed
    /// since the last call, and the marker of where the kept frames begin. A pair without a value
    /// removes its page.
    pub(crate) fn begin_checkpoint(&mut self) -> impl Iterator<Item = Pair> + Send + use<> {
        let is_stored = std::mem::replace(&mut self.is_open_stored, true);
        let open = self.open.as_ref().filter(|_| !is_stored).map(|it| (it.last(), Some(it.seal())));
        let pages = std::mem::take(&mut self.changes).into_iter().chain(open);
        let value = Some(msgpack::encode(&self.marker).into());
        let marker = Pair { key: Bytes::from_static(&[MARKER_KEY]), value };
        pages.map(|(last, value)| Pair { key: page::key(last).into(), value }).chain([marker])
    }

    /// Restores a page from a checkpoint. Pages come oldest first, so each one makes its
    /// predecessor count as full, and the last one stays open for more frames.
    pub(crate) fn restore_page(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let page = page::last_of(key).and_then(|last| OpenPage::reopen(last, value));
        let page = page.ok_or_else(|| RestoreError::new("a page of kept frames is malformed"))?;
        if let Some(full) = self.open.replace(page) {
            self.add_full(full.last(), full.bytes());
        }
        self.is_open_stored = true;
        Ok(())
    }
}

impl Marker {
    pub(crate) fn decode(value: &[u8]) -> Result<Self, RestoreError> {
        msgpack::decode_all(value).map_err(|problem| {
            RestoreError::new(format!("the start of the kept frames is malformed: {problem}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::GroupId;

    use super::*;
    use crate::testing::frame;

    type Stored = BTreeMap<Bytes, Bytes>;

    fn store(kept: &mut KeptFrames, stored: &mut Stored) {
        for Pair { key, value } in kept.begin_checkpoint() {
            match value {
                Some(value) => drop(stored.insert(key, value)),
                None => assert!(stored.remove(&key).is_some(), "{key:?} was never stored"),
            }
        }
    }

    fn restore(stored: &Stored) -> KeptFrames {
        let mut kept = KeptFrames::default();
        for (key, value) in stored {
            match key[0] {
                PAGE_KEY => kept.restore_page(key, value).unwrap(),
                _ => kept.marker = Marker::decode(value).unwrap(),
            }
        }
        kept
    }

    #[test]
    fn pairs_have_the_unreleased_frames_whenever_a_node_stores_and_restarts() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut steady, mut restless) = (KeptFrames::default(), KeptFrames::default());
            let (mut stored, mut pushed, mut released) = (Stored::new(), Vec::new(), (0, 0));
            for index in 1..=rng.u64(1..60) {
                for slot in 0..rng.u32(..4) {
                    let (mut frame, size_max) = (frame(slot).frame, 1 << rng.u32(8..18));
                    frame.payload = vec![7; rng.usize(..=size_max)].into();
                    steady.push((index, slot), &frame);
                    restless.push((index, slot), &frame);
                    pushed.push((index, slot, frame));
                }
                if rng.u8(..6) == 0 {
                    let (index, slot) = (rng.u64(..=index), rng.u32(..5));
                    let position = Position { group: GroupId::new(0), epoch: 1, index, slot };
                    steady.release(position);
                    restless.release(position);
                    released = released.max((index, slot));
                }
                if rng.u8(..3) == 0 {
                    store(&mut restless, &mut stored);
                    restless = if rng.bool() { restore(&stored) } else { restless };
                }
                assert_eq!(steady.bytes(), restless.bytes(), "seed {seed}");
            }
            let mut at_once = Stored::new();
            store(&mut steady, &mut at_once);
            store(&mut restless, &mut stored);
            assert!(stored == at_once, "seed {seed}");

            let pages = Vec::from_iter(stored.iter().filter(|(key, _)| key[0] == PAGE_KEY));
            assert!(pages.iter().all(|(key, _)| page::last_of(key) > Some(released)));
            assert_eq!(steady.bytes(), pages.iter().map(|(_, it)| it.len() as u64).sum::<u64>());
            assert!(steady.marker.after <= released, "seed {seed}");
            pushed.retain(|(index, slot, _)| (*index, *slot) > steady.marker.after);
            let frames = pages.iter().flat_map(|(_, value)| page::decode(value).unwrap());
            assert!(frames.eq(pushed), "seed {seed}");
        }
    }
}
