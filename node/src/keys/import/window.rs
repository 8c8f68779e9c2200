//! Limits how much of an import is in flight or unsettled.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use quorate::ShardKey;
use quorate::limits::{FRAME_BYTES_MAX, SESSION_UNSETTLED_MAX};

use super::chunk::{Chunk, ChunkResult};

/// Maximum number of frames in flight or unsettled.
pub(super) const WINDOW_FRAMES: usize = SESSION_UNSETTLED_MAX;

/// Maximum frames per chunk: a quarter of the window, so that log writes overlap with answers.
const CHUNK_FRAMES: usize = WINDOW_FRAMES / 4;

/// Maximum payload bytes per chunk. One frame of the largest size always fits.
pub(super) const CHUNK_BYTES: usize = FRAME_BYTES_MAX;

/// Maximum payload bytes in flight or unsettled.
pub(super) const WINDOW_BYTES: usize = 16 << 20;

/// The same, unless the last chunk was answered within [`FAST`].
const SLOW_WINDOW_BYTES: usize = 4 << 20;
const FAST: Duration = Duration::from_secs(1);

/// Frames that are in flight, or answered and not yet settled.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// By the first serial. Chunks are sent in the order of serials.
    chunks: BTreeMap<u64, InFlightChunk>,
    frames: usize,
    bytes: usize,
    is_fast: bool,
    pub(super) keys: HashSet<(ShardKey, String)>,
}

/// A chunk in the window.
#[derive(Debug)]
struct InFlightChunk {
    frames: usize,
    bytes: usize,
    is_answered: bool,
}

impl Window {
    /// Returns the maximum frames of the next chunk. Returns `None` until a full chunk fits,
    /// because many small chunks are inefficient.
    pub(super) fn capacity(&self) -> Option<usize> {
        let bytes_max = if self.is_fast { WINDOW_BYTES } else { SLOW_WINDOW_BYTES };
        let has_capacity =
            self.frames + CHUNK_FRAMES <= WINDOW_FRAMES && self.bytes + CHUNK_BYTES <= bytes_max;
        has_capacity.then_some(CHUNK_FRAMES)
    }

    /// The oldest serial that waits for its answer.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.chunks.first_key_value().map(|(serial, _)| *serial)
    }

    pub(super) fn sent(&mut self, chunk: &Chunk) {
        let first = chunk.frames.first().expect("no chunk is empty").id.serial;
        let (frames, bytes) = (chunk.frames.len(), chunk.bytes);
        self.chunks.insert(first, InFlightChunk { frames, bytes, is_answered: false });
        self.frames += frames;
        self.bytes += bytes;
        self.keys.extend(chunk.keys.iter().cloned());
    }

    pub(super) fn answered(&mut self, answered: &ChunkResult) {
        let (first, _) = answered.outcomes.first().expect("no chunk is empty");
        self.chunks.get_mut(first).expect("the chunk is in the window").is_answered = true;
        self.is_fast = answered.outcomes.iter().all(|(_, outcome)| outcome.took < FAST);
        for key in &answered.keys {
            self.keys.remove(key);
        }
        while let Some(oldest) = self.chunks.first_entry()
            && oldest.get().is_answered
        {
            let settled = oldest.remove();
            self.frames -= settled.frames;
            self.bytes -= settled.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate::frame::SessionId;
    use quorate::{Frame, FrameId};

    use super::*;

    #[test]
    fn large_frames_hit_the_byte_limit_of_the_window() {
        let mut window = Window::default();
        let mut serial = 0;
        while window.capacity().is_some() {
            serial += 1;
            let id = FrameId { session: SessionId::new([1; 16]), serial };
            let frame = Frame::new(id, ShardKey::new("o", "n").unwrap(), "");
            let chunk = Chunk { frames: vec![frame], bytes: CHUNK_BYTES, ..Chunk::default() };
            window.sent(&chunk);
        }
        assert_eq!(window.bytes, SLOW_WINDOW_BYTES);
    }
}
