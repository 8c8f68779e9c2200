//! The sending end of a snapshot transfer.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{PairReader, Pin};

use super::format::{
    KEY_BYTES_MAX, PAIR_HEAD_BYTES, PIECE_BYTES, PIECE_HEAD_BYTES, PieceHead, Table,
    VALUE_BYTES_MAX, pair_head, put_pair, snapshot_id,
};
use super::{SnapshotError, SnapshotHead};

/// The layout of a snapshot stream: its head and the start of each piece.
///
/// A plan holds one key per MiB. All receivers and retries of a snapshot can share one plan.
#[derive(Debug)]
pub struct SnapshotPlan {
    head: SnapshotHead,
    encoded_head: Bytes,
    pieces: Vec<Piece>,
}

/// A pinned checkpoint as a byte stream with random access.
///
/// The source caches the last piece read. A read at any offset loads at most one piece.
#[derive(Debug)]
pub struct SnapshotSource {
    pin: Pin,
    plan: Arc<SnapshotPlan>,
    /// The stream offset and bytes of the last piece read.
    last: Option<(u64, Bytes)>,
}

/// One piece of the stream.
#[derive(Debug)]
struct Piece {
    /// The stream offset.
    at: u64,
    table: Table,
    pairs: u32,
    /// The total size of the pairs.
    bytes: usize,
    checksum: u32,
    first_key: Bytes,
}

impl SnapshotPlan {
    /// Builds the plan of a pinned checkpoint. This reads all pairs, so call it on a thread that
    /// may block.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::TooLarge`] if a pair is too large. [`SnapshotError::Store`] if the
    /// checkpoint is unreadable or corrupt.
    pub fn new(group: GroupId, pin: &Pin) -> Result<Self, SnapshotError> {
        let meta = pin.meta();
        let mut head = SnapshotHead {
            group,
            index: meta.index,
            state: meta.state,
            summary: pin.summary(),
            bytes: 0,
            position: meta.position.clone(),
            mark: meta.mark.clone(),
        };
        let mut pieces = Pieces { at: head.encoded_bytes() as u64, ..Pieces::default() };
        let tables =
            [(Table::Machine, PairReader::machine(pin)), (Table::Host, PairReader::host(pin))];
        for (table, mut reader) in tables {
            while let Some((key, value)) = reader.next_pair()? {
                pieces.add(table, key, value);
            }
            if !reader.is_intact() {
                return Err(pin.damaged().into());
            }
        }
        let (pieces, bytes) = pieces.finish()?;
        head.bytes = bytes;
        let encoded_head = head.encode()?;
        Ok(Self { head, encoded_head, pieces })
    }

    /// Returns the stream's head.
    pub fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// Returns the id of the stream as sent by `sender`. The id is stable across retries and
    /// differs for any other stream.
    pub fn id(&self, sender: NodeId) -> u128 {
        snapshot_id(sender, &self.encoded_head)
    }

    /// Returns the number of the piece that contains `offset`, or `None` if it is in the head.
    fn number_at(&self, offset: u64) -> Option<usize> {
        self.pieces.partition_point(|piece| piece.at <= offset).checked_sub(1)
    }

    /// Returns whether this plan describes the pinned checkpoint.
    pub fn is_of(&self, pin: &Pin) -> bool {
        let SnapshotHead { index, state, summary, position, mark, .. } = &self.head;
        let meta = pin.meta();
        (*index, *state, *summary) == (meta.index, meta.state, pin.summary())
            && (position, mark) == (&meta.position, &meta.mark)
    }
}

impl SnapshotSource {
    /// Creates a stream of the pinned checkpoint.
    ///
    /// # Panics
    ///
    /// If `plan` describes another checkpoint.
    pub fn new(pin: Pin, plan: Arc<SnapshotPlan>) -> Self {
        assert!(plan.is_of(&pin), "the plan must describe the pinned checkpoint");
        Self { pin, plan, last: None }
    }

    /// Returns the stream's layout.
    pub fn plan(&self) -> &SnapshotPlan {
        &self.plan
    }

    /// Reads up to `bytes_max` bytes at `offset`.
    ///
    /// The result is empty only at the end of the stream or if `bytes_max` is 0. A read never
    /// crosses a piece boundary, so it may be short.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Store`] if the checkpoint is unreadable or corrupt.
    pub fn read(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, SnapshotError> {
        if offset >= self.plan.head.bytes {
            return Ok(Bytes::new());
        }
        if let Some(bytes) = self.read_cached(offset, bytes_max) {
            return Ok(bytes);
        }
        let (at, bytes) = match self.plan.number_at(offset) {
            None => (0, self.plan.encoded_head.clone()),
            Some(number) => self.load(number)?,
        };
        self.last = Some((at, bytes));
        Ok(self.read_cached(offset, bytes_max).expect("the loaded piece contains the offset"))
    }

    /// Like [`read`](Self::read), but returns `None` unless the bytes are cached.
    pub fn read_cached(&self, offset: u64, bytes_max: usize) -> Option<Bytes> {
        let (at, bytes) = self.last.as_ref()?;
        let from = usize::try_from(offset.checked_sub(*at)?).ok()?;
        let to = bytes.len().min(from.saturating_add(bytes_max));
        (from < bytes.len()).then(|| bytes.slice(from..to))
    }

    /// Reads a piece, and returns its stream offset and bytes.
    fn load(&mut self, number: usize) -> Result<(u64, Bytes), SnapshotError> {
        // Free the cached piece before allocating the next one.
        self.last = None;
        let Piece { at, table, pairs, bytes, checksum, ref first_key } = self.plan.pieces[number];
        let from = Bound::Included(&first_key[..]);
        let found = match table {
            Table::Machine => self.pin.read_machine(from, pairs as usize, usize::MAX)?,
            Table::Host => self.pin.read_host(from, pairs as usize, usize::MAX)?,
        };
        let mut piece = Vec::with_capacity(PIECE_HEAD_BYTES + bytes);
        piece.resize(PIECE_HEAD_BYTES, 0);
        found.iter().for_each(|(key, value)| put_pair(&mut piece, key, value));
        let payload = &piece[PIECE_HEAD_BYTES..];
        // A pinned checkpoint never changes, so a mismatch means disk corruption.
        if payload.len() != bytes || crc32fast::hash(payload) != checksum {
            return Err(self.pin.damaged().into());
        }
        let head = PieceHead::of(table, pairs, payload).encode();
        piece[..PIECE_HEAD_BYTES].copy_from_slice(&head);
        Ok((at, piece.into()))
    }
}

/// Splits pairs into pieces.
#[derive(Debug, Default)]
struct Pieces {
    done: Vec<Piece>,
    open: Option<Piece>,
    /// Where the next piece begins.
    at: u64,
    failed: Option<SnapshotError>,
}

impl Pieces {
    fn add(&mut self, table: Table, key: &[u8], value: &[u8]) {
        let sizes =
            [("a key", key.len(), KEY_BYTES_MAX), ("a value", value.len(), VALUE_BYTES_MAX)];
        for (what, bytes, limit) in sizes {
            if bytes > limit {
                let too_large = || SnapshotError::TooLarge { what, bytes, limit };
                self.failed.get_or_insert_with(too_large);
            }
        }
        if self.open.as_ref().is_some_and(|open| open.table != table || open.bytes >= PIECE_BYTES) {
            self.close();
        }
        let at = self.at;
        let begin = || {
            let first_key = Bytes::copy_from_slice(key);
            Piece { at, table, pairs: 0, bytes: 0, checksum: 0, first_key }
        };
        let open = self.open.get_or_insert_with(begin);
        open.pairs += 1;
        open.bytes += PAIR_HEAD_BYTES + key.len() + value.len();
        let mut checksum = crc32fast::Hasher::new_with_initial(open.checksum);
        checksum.update(&pair_head(key, value));
        checksum.update(key);
        checksum.update(value);
        open.checksum = checksum.finalize();
    }

    fn close(&mut self) {
        if let Some(piece) = self.open.take() {
            self.at += (PIECE_HEAD_BYTES + piece.bytes) as u64;
            self.done.push(piece);
        }
    }

    /// Returns the pieces and the end offset of the last one.
    fn finish(mut self) -> Result<(Vec<Piece>, u64), SnapshotError> {
        self.close();
        match self.failed {
            Some(error) => Err(error),
            None => Ok((self.done, self.at)),
        }
    }
}
