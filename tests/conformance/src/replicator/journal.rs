//! The suite's state machine, which journals applied frames, and the checks on those journals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Commit, FrameId, LogTime, Outcomes, Pair, Position,
    Reply, RestoreError, StateMachine,
};

use super::factory::MachineMaker;

/// A payload prefix, followed by the requested reply length in bytes.
const LONG: &str = "reply with bytes: ";

/// Returns a payload that requests a reply of `bytes` bytes.
pub(super) fn long_reply(bytes: usize) -> Bytes {
    format!("{LONG}{bytes}").into()
}

/// Returns the state machine's reply to `payload` as its `count`th applied frame.
pub(super) fn reply(count: u64, payload: &[u8]) -> Bytes {
    let text = std::str::from_utf8(payload).ok().and_then(|text| text.strip_prefix(LONG));
    if let Some(bytes) = text.and_then(|bytes| bytes.parse().ok()) {
        return vec![b'r'; bytes].into();
    }
    // The suffix identifies the payload and keeps the reply short.
    let end = &payload[payload.len().saturating_sub(32)..];
    [&count.to_be_bytes(), end].concat().into()
}

/// Returns the frame count in a reply.
pub(super) fn count(commit: &Commit) -> Option<u64> {
    let Reply::Known(bytes) = &commit.reply else { return None };
    Some(u64::from_be_bytes(*bytes.first_chunk()?))
}

/// The journals of all state machines in a cluster, including those from before restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct Journals(Arc<Mutex<Vec<Arc<Mutex<Journal>>>>>);

/// The frames and batches that one state machine applied, in order.
#[derive(Debug, Default)]
struct Journal {
    frames: Vec<(Position, FrameId, Bytes)>,
    /// Index and log time of each batch.
    batches: Vec<(u64, LogTime)>,
}

impl Journals {
    pub(super) fn machine_maker(&self) -> MachineMaker {
        let journals = self.clone();
        Arc::new(move || {
            let journal = Arc::<Mutex<Journal>>::default();
            journals.0.lock().push(Arc::clone(&journal));
            Box::new(Machine { count: 0, journal })
        })
    }

    /// Returns whether any state machine has applied `id` at `position`.
    pub(super) fn holds(&self, id: FrameId, position: Position) -> bool {
        let journals = self.0.lock();
        journals.iter().any(|journal| {
            journal.lock().frames.iter().any(|(at, frame, _)| (*at, *frame) == (position, id))
        })
    }

    /// Returns `true` if no state machine has applied `id`.
    pub(super) fn lacks(&self, id: FrameId) -> bool {
        let journals = self.0.lock();
        journals
            .iter()
            .all(|journal| journal.lock().frames.iter().all(|(_, frame, _)| *frame != id))
    }

    /// Checks the invariants that must hold after every case.
    pub(super) fn check(&self, case: &str) {
        let mut at: BTreeMap<Position, (FrameId, Bytes)> = BTreeMap::new();
        let mut of: BTreeMap<FrameId, Position> = BTreeMap::new();
        for journal in self.0.lock().iter() {
            let journal = journal.lock();
            let mut once = BTreeSet::new();
            for (position, id, payload) in &journal.frames {
                assert!(
                    once.insert(*id),
                    "{case}: a frame is applied once; {id} was applied again"
                );
                let frame = at.entry(*position).or_insert_with(|| (*id, payload.clone()));
                assert!(
                    (&frame.0, &frame.1) == (id, payload),
                    "{case}: all nodes apply the same frame at a position; at {position} {} and \
                     {id}",
                    frame.0
                );
                let first_position = of.entry(*id).or_insert(*position);
                assert_eq!(
                    first_position, position,
                    "{case}: a frame has only one position; {id} has two"
                );
            }
            assert!(
                journal.frames.is_sorted_by(|a, b| a.0 < b.0),
                "{case}: a state machine applies frames in log order"
            );
            assert!(
                journal.batches.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1),
                "{case}: batch indexes increase, and log time never goes back"
            );
        }
    }
}

/// Counts and journals frames. Only the count is replicated state.
#[derive(Debug)]
struct Machine {
    count: u64,
    journal: Arc<Mutex<Journal>>,
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        let mut journal = self.journal.lock();
        journal.batches.push((batch.index, batch.log_time));
        for frame in batch.frames {
            self.count += 1;
            let payload = &frame.frame.payload;
            journal.frames.push((batch.position(frame), frame.frame.id, payload.clone()));
            outcomes.change(&self.count.to_be_bytes());
            outcomes.answer(reply(self.count, payload));
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let count = self.count.to_be_bytes().to_vec();
        Box::new(std::iter::once(Pair::put("count", count)))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        while let Some((_, value)) = reader.next()? {
            let count = value.as_ref().try_into();
            self.count = u64::from_be_bytes(
                count.map_err(|_| RestoreError::new("the count is not of 8 bytes"))?,
            );
        }
        Ok(())
    }

    fn may_block(&self) -> bool {
        false
    }
}
