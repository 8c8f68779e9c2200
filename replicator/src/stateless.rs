//! A state machine that keeps no state, and accepts any payload.

use bytes::Bytes;

use crate::{
    Batch, CheckpointPairs, CheckpointReader, GroupId, Outcomes, RestoreError, StateMachine,
};

/// A state machine that accepts frames of any bytes, and leaves them to the subscribers.
///
/// The node then keeps only its log, and every reply is empty.
///
/// **The handler's store is the lasting copy.** A node trims its log as `[retain]` says, without
/// waiting for subscribers. No backup restores the frames, and a driver switch drops them. A new
/// node, or one that was down for long, lacks the frames that the others have trimmed. Its
/// subscriber gets [`Compacted`](crate::SubscribeError::Compacted), and needs a copy of another
/// subscriber's store.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stateless;

impl StateMachine for Stateless {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        batch.frames.iter().for_each(|_| outcomes.answer(Bytes::new()));
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::empty())
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        reader.visit_pairs(&mut |_, _| {
            Err(RestoreError::new("the checkpoint is of a machine with state"))
        })
    }

    fn name(&self) -> String {
        // Stored in the data directory; must not change.
        "stateless".into()
    }

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(Self))
    }

    fn may_block(&self) -> bool {
        false
    }
}
