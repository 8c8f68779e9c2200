//! The hash that detects whether two nodes have applied the same history.

use quorate_driver_api::{ProtocolVersion, StateHash};
use quorate_replicator::{FrameId, LogTime, Outcomes, Rejection, SessionId};
use quorate_storage::Index;

use crate::legacy;
use crate::state::frame_outcome::FrameOutcome;

/// The hash chain of a group: H(i) = BLAKE3(H(i-1), position, log time, ids, outcomes, replies,
/// changes).
#[derive(Debug)]
pub(crate) struct History {
    hash: StateHash,
    index: Index,
    /// Hashes of the most recent indexes, for comparison with those of other nodes.
    recent: std::collections::VecDeque<(Index, StateHash)>,
    scratch: Pieces,
}

/// How many indexes a proposer may lag and still have its hash compared.
pub(crate) const RECENT_MAX: usize = 256;

impl History {
    /// Resumes the history after `index`.
    pub(crate) fn new(index: Index, hash: StateHash) -> Self {
        Self { hash, index, recent: [(index, hash)].into(), scratch: Pieces::default() }
    }

    /// Returns the hash of the whole history.
    pub(crate) const fn hash(&self) -> StateHash {
        self.hash
    }

    /// Returns the last index in the history.
    pub(crate) const fn index(&self) -> Index {
        self.index
    }

    /// Returns the hash at `index`, if it is still retained.
    pub(crate) fn at(&self, index: Index) -> Option<StateHash> {
        let first = self.recent.front()?.0;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        let (found, hash) = self.recent.get(position)?;
        debug_assert_eq!(*found, index, "indexes are gap-free");
        Some(*hash)
    }

    /// Adds one batch.
    pub(crate) fn extend<'a>(
        &mut self,
        protocol: ProtocolVersion,
        epoch: u32,
        index: Index,
        log_time: LogTime,
        frame_outcomes: impl ExactSizeIterator<Item = (FrameId, &'a FrameOutcome)>,
        outcomes: &Outcomes,
    ) {
        assert_eq!(index, self.index + 1, "history has no gaps");
        let scratch = &mut self.scratch;
        scratch.add(&self.hash);
        scratch.add(&epoch.to_le_bytes());
        scratch.add(&index.to_le_bytes());
        scratch.add(&log_time.as_ms().to_le_bytes());
        if legacy::hashes_in_full(protocol) {
            add_in_full(scratch, frame_outcomes, outcomes);
        } else {
            scratch.add(&[protocol.number()]);
            add_compactly(scratch, frame_outcomes, outcomes);
        }
        scratch.add(outcomes.changes());
        self.hash = scratch.hash();
        self.index = index;
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((index, self.hash));
    }
}

/// Adds the ids, outcomes and replies of a batch, as protocol version 1 defines them.
fn add_in_full<'a>(
    pieces: &mut Pieces,
    frame_outcomes: impl Iterator<Item = (FrameId, &'a FrameOutcome)>,
    outcomes: &Outcomes,
) {
    for (id, frame_outcome) in frame_outcomes {
        pieces.add(id.session.as_bytes());
        pieces.add(&id.serial.to_le_bytes());
        pieces.add(&[frame_outcome.code()]);
        if let FrameOutcome::Rejected(Rejection::Refused { reason }) = frame_outcome {
            pieces.add(&(reason.len() as u64).to_le_bytes());
            pieces.add(reason.as_bytes());
        }
    }
    for reply in outcomes.replies() {
        pieces.add(&(reply.len() as u64).to_le_bytes());
        pieces.add(reply);
    }
}

/// Flags beside an outcome's code, which say what follows it. They must not change.
const HAS_SESSION: u8 = 0x80;
const HAS_SERIAL: u8 = 0x40;
const HAS_REASON: u8 = 0x20;

/// Adds the same data as [`add_in_full`], as protocol version 2 defines it.
///
/// A frame omits its session if the previous frame has the same one, and its serial if that is the
/// next one. A frame in such a run adds 2 bytes to its reply, instead of 33.
fn add_compactly<'a>(
    pieces: &mut Pieces,
    frame_outcomes: impl ExactSizeIterator<Item = (FrameId, &'a FrameOutcome)>,
    outcomes: &Outcomes,
) {
    pieces.add_varint(frame_outcomes.len() as u64);
    let mut previous = FrameId { session: SessionId::new([0; 16]), serial: 0 };
    for (id, frame_outcome) in frame_outcomes {
        let has_session = id.session != previous.session;
        let has_serial = id.serial != previous.serial.wrapping_add(1);
        let reason = match frame_outcome {
            FrameOutcome::Rejected(Rejection::Refused { reason }) => Some(reason),
            _ => None,
        };
        let flags = (HAS_SESSION * u8::from(has_session))
            | (HAS_SERIAL * u8::from(has_serial))
            | (HAS_REASON * u8::from(reason.is_some()));
        pieces.add(&[flags | frame_outcome.code()]);
        if has_session {
            pieces.add(id.session.as_bytes());
        }
        if has_serial {
            pieces.add_varint(id.serial);
        }
        if let Some(reason) = reason {
            pieces.add_varint(reason.len() as u64);
            pieces.add(reason.as_bytes());
        }
        previous = id;
    }
    for reply in outcomes.replies() {
        pieces.add_varint(reply.len() as u64);
        pieces.add(reply);
    }
}

/// A buffered hasher. It collects small parts, because BLAKE3 is fast only on inputs of several
/// kilobytes, and hashes large parts without copying.
#[derive(Debug, Default)]
struct Pieces {
    hasher: blake3::Hasher,
    gathered: Vec<u8>,
}

/// Size of the buffer, which an idle history also retains.
const PIECE_BYTES: usize = 64 << 10;

impl Pieces {
    #[inline]
    fn add(&mut self, bytes: &[u8]) {
        if self.gathered.len() + bytes.len() > PIECE_BYTES {
            self.flush_and_add(bytes);
        } else {
            self.gathered.extend_from_slice(bytes);
        }
    }

    #[cold]
    fn flush_and_add(&mut self, bytes: &[u8]) {
        self.hasher.update(&self.gathered);
        self.gathered.clear();
        if bytes.len() > PIECE_BYTES {
            self.hasher.update(bytes);
        } else {
            self.gathered.extend_from_slice(bytes);
        }
    }

    /// Adds a number as unsigned LEB128.
    #[inline]
    fn add_varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.add(&[number as u8 | 0x80]);
            number >>= 7;
        }
        self.add(&[number as u8]);
    }

    /// Returns the hash of all added bytes and resets the hasher.
    fn hash(&mut self) -> StateHash {
        self.hasher.update(&self.gathered);
        self.gathered.clear();
        let hash = *self.hasher.finalize().as_bytes();
        self.hasher.reset();
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashed_bytes_of_each_protocol_version_are_fixed() {
        let id = |session, serial| FrameId { session: SessionId::new([session; 16]), serial };
        let refused = FrameOutcome::Rejected(Rejection::Refused { reason: "no".into() });
        let frames = [
            (id(7, 300), &FrameOutcome::Fresh),
            (id(7, 301), &refused),
            (id(8, 302), &FrameOutcome::Repeated),
        ];
        let mut outcomes = Outcomes::default();
        outcomes.reset(true);
        outcomes.answer("ok");
        outcomes.change(b"c");
        let number = u64::to_le_bytes;
        let first: [&[u8]; 13] = [
            &[7; 16],
            &number(300),
            &[0],
            &[7; 16],
            &number(301),
            &[3],
            &number(2),
            b"no",
            &[8; 16],
            &number(302),
            &[2],
            &number(2),
            b"ok",
        ];
        let second: [&[u8]; 6] =
            [b"\x02\x03\xc0", &[7; 16], b"\xac\x02\x23\x02no", b"\x82", &[8; 16], b"\x02ok"];
        for (protocol, middle) in
            [(ProtocolVersion::V1, first.concat()), (ProtocolVersion::V2, second.concat())]
        {
            let mut history = History::new(4, [9; 32]);
            history.extend(protocol, 1, 5, LogTime::from_ms(6), frames.into_iter(), &outcomes);
            let all: [&[u8]; 6] =
                [&[9; 32], &[1, 0, 0, 0], &number(5), &number(6), &middle, b"\x01\0\0\0c"];
            assert_eq!(history.hash(), *blake3::hash(&all.concat()).as_bytes(), "{protocol}");
        }
    }

    #[test]
    fn pieces_are_hashed_as_one_slice() {
        let mut pieces = Pieces::default();
        let max = PIECE_BYTES;
        for lengths in [
            &[][..],
            &[3, 4],
            &[max],
            &[max, 1],
            &[1, max, 2],
            &[max + 1, 5],
            &[5, 2 * max, 7, max - 7],
        ] {
            let parts: Vec<_> = lengths.iter().map(|&length| vec![length as u8; length]).collect();
            parts.iter().for_each(|part| pieces.add(part));
            assert_eq!(pieces.hash(), *blake3::hash(&parts.concat()).as_bytes(), "{lengths:?}");
            assert!(pieces.gathered.capacity() <= 2 * max);
        }
    }
}
