//! The receiving end of a snapshot transfer.

use bytes::Bytes;
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{Changes, CheckpointMeta, CheckpointStore, Index, Stage, Staged};

use super::format::{
    PIECE_HEAD_BYTES, PREFIX_BYTES, PieceHead, Table, damaged, snapshot_id, take_pair,
};
use super::{SnapshotError, SnapshotHead};

/// Receives the stream of a [`SnapshotSource`](super::SnapshotSource) in order, and stages its
/// pairs next to the active checkpoint. Dropping the sink discards the received data.
#[derive(Debug)]
pub struct SnapshotSink {
    offered: Offered,
    stage: Stage,
    /// The bytes of the partially received item.
    buffer: Vec<u8>,
    next: Next,
    received: u64,
    head: Option<SnapshotHead>,
    /// The current table and its last key.
    reached: (Table, Option<Bytes>),
    failed: bool,
}

/// The offer that the stream must match.
#[derive(Clone, Copy, Debug)]
struct Offered {
    from: NodeId,
    id: u128,
    group: GroupId,
    index: Index,
    bytes: u64,
}

/// The next expected item.
#[derive(Clone, Copy, Debug)]
enum Next {
    Prefix,
    /// The head, with its length including the prefix.
    Head(usize),
    PieceHead,
    Piece(PieceHead),
}

impl SnapshotSink {
    /// Starts receiving the snapshot of `group` at `index`, which `from` offered as stream `id` of
    /// length `bytes`. Removes any data that an earlier sink left on disk.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Store`] if the disk is full or has failed.
    pub fn new(
        store: &CheckpointStore,
        from: NodeId,
        id: u128,
        group: GroupId,
        index: Index,
        bytes: u64,
    ) -> Result<Self, SnapshotError> {
        Ok(Self {
            offered: Offered { from, id, group, index, bytes },
            stage: store.stage()?,
            buffer: Vec::new(),
            next: Next::Prefix,
            received: 0,
            head: None,
            reached: (Table::Machine, None),
            failed: false,
        })
    }

    /// Returns the number of bytes received. They are in memory or in the stage, and do not survive
    /// a restart.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Returns the stream's head, once it has arrived.
    pub fn head(&self) -> Option<&SnapshotHead> {
        self.head.as_ref()
    }

    /// Consumes the next bytes of the stream, and writes each completed piece to disk.
    ///
    /// # Errors
    ///
    /// The stream is corrupt or does not match the offer, or the disk failed. The sink then rejects
    /// all further writes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        if self.failed {
            return Err(SnapshotError::Ended);
        }
        let taken = self.take(bytes);
        self.failed = taken.is_err();
        taken
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        let Offered { bytes: all, .. } = self.offered;
        if bytes.len() as u64 > all - self.received {
            return Err(damaged(self.received, format!("received more than {all} bytes")));
        }
        while !bytes.is_empty() {
            // Allocate only for received bytes, regardless of the declared lengths.
            let (now, rest) = bytes.split_at(bytes.len().min(self.wanted() - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            self.received += now.len() as u64;
            bytes = rest;
            while self.buffer.len() == self.wanted() {
                self.step()?;
            }
        }
        Ok(())
    }

    /// Returns the length of the next item.
    fn wanted(&self) -> usize {
        match self.next {
            Next::Prefix => PREFIX_BYTES,
            Next::Head(bytes) => bytes,
            Next::PieceHead => PIECE_HEAD_BYTES,
            Next::Piece(head) => head.bytes as usize,
        }
    }

    /// Processes the complete item in the buffer.
    fn step(&mut self) -> Result<(), SnapshotError> {
        let at = self.received;
        self.next = match self.next {
            Next::Prefix => {
                let prefix = self.buffer.first_chunk().expect("the item is complete");
                // Keep the prefix in the buffer, because the checksum covers it.
                Next::Head(PREFIX_BYTES + SnapshotHead::rest_bytes(prefix)?)
            }
            Next::Head(_) => {
                self.take_head()?;
                self.buffer.clear();
                Next::PieceHead
            }
            Next::PieceHead => {
                let head = self.buffer.first_chunk().expect("the item is complete");
                let head = PieceHead::decode(head, at)?;
                if u64::from(head.bytes) > self.offered.bytes - at {
                    return Err(damaged(at, "a piece extends past the end of the stream"));
                }
                self.buffer.clear();
                Next::Piece(head)
            }
            Next::Piece(head) => {
                let piece = std::mem::take(&mut self.buffer);
                self.take_piece(head, piece.into())?;
                Next::PieceHead
            }
        };
        Ok(())
    }

    fn take_head(&mut self) -> Result<(), SnapshotError> {
        let head = SnapshotHead::decode(&self.buffer)?;
        let Offered { from, id, group, index, bytes } = self.offered;
        let not_offered = |what: String| Err(SnapshotError::NotOffered { what });
        if (head.group, head.index) != (group, index) {
            let found = (head.group, head.index);
            return not_offered(format!(
                "found {} at index {}, expected {group} at index {index}",
                found.0, found.1
            ));
        }
        if head.bytes != bytes {
            return not_offered(format!("it has {} bytes, not {bytes}", head.bytes));
        }
        if snapshot_id(from, &self.buffer) != id {
            return not_offered("the stream id does not match".to_owned());
        }
        self.head = Some(head);
        Ok(())
    }

    fn take_piece(&mut self, head: PieceHead, mut piece: Bytes) -> Result<(), SnapshotError> {
        let at = self.received;
        if !head.fits(&piece) {
            return Err(damaged(at, "the checksum of a piece is wrong"));
        }
        let (table, last) = &mut self.reached;
        if head.table < *table {
            return Err(damaged(at, "the tables are not in order"));
        }
        if head.table > *table {
            (*table, *last) = (head.table, None);
        }
        let mut pairs = Changes::new();
        while !piece.is_empty() {
            let Some((key, value)) = take_pair(&mut piece) else {
                return Err(damaged(at, "a pair is longer than its piece"));
            };
            if last.as_ref().is_some_and(|last| *last >= key) {
                return Err(damaged(at, "its keys are not in order"));
            }
            *last = Some(key.clone());
            pairs.push((key, Some(value)));
        }
        if pairs.len() != head.pairs as usize {
            return Err(damaged(
                at,
                format!("a piece has {} pairs, expected {}", pairs.len(), head.pairs),
            ));
        }
        // The last key must not keep the whole piece in memory.
        *last = last.take().map(|last| Bytes::copy_from_slice(&last));
        match head.table {
            Table::Machine => self.stage.put(pairs, Changes::new())?,
            Table::Host => self.stage.put(Changes::new(), pairs)?,
        }
        Ok(())
    }

    /// Verifies the received pairs against the head and makes them durable. `log_watermark` is a
    /// block of the local log that is already durable.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Incomplete`] if bytes are missing. [`SnapshotError::Store`] if the pairs
    /// differ from those sent, or the disk failed.
    pub fn finish(self, log_watermark: u64) -> Result<Staged, SnapshotError> {
        let Self { offered, stage, buffer, received, head, failed, .. } = self;
        if failed {
            return Err(SnapshotError::Ended);
        }
        let bytes = offered.bytes;
        let Some(head) = head.filter(|_| received == bytes) else {
            return Err(SnapshotError::Incomplete { received, bytes });
        };
        if !buffer.is_empty() {
            return Err(damaged(received, "its last piece is truncated"));
        }
        let SnapshotHead { index, state, summary, position, mark, .. } = head;
        let own = Bytes::new();
        let meta = CheckpointMeta { index, position, own, mark, state, log_watermark };
        Ok(stage.finish(meta, summary)?)
    }
}
