//! A state machine that keeps no state, and accepts any payload.

use bytes::Bytes;

use crate::{
    Batch, CheckpointPairs, CheckpointReader, GroupId, Outcomes, RestoreError, StateMachine,
};

/// A state machine that accepts frames of any bytes, and leaves them to the subscribers.
///
/// **The nodes keep every accepted frame until the program [releases](crate::Admin::release) it.**
/// A subscriber therefore gets all frames after its cursor, also after a stall or a long outage, on
/// a new node, and after a driver switch. Backups have the frames, too. Every reply is empty.
///
/// If the program releases nothing, the frames eventually fill the disk. The node then refuses
/// writes, but still accepts a release. With durability `memory`, the node refuses writes at a
/// fixed [limit](crate::limits::KEPT_IN_MEMORY_BYTES_MAX).
///
/// ```
/// use quorate::{Config, Cursor, Node, Proposal, ReplicatorExt as _, Scope, ShardKey, Stateless};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), quorate::Error> {
/// let node = Node::open_with(Config::in_memory(), Stateless).await?;
/// let replicator = node.replicator();
/// let login = Proposal::new(&ShardKey::new("acme", "audit")?, "Ada has logged in");
/// let commit = replicator.propose(&login).await?.into_result()?;
///
/// let view = replicator.subscribe_fn(Scope::All, Cursor::beginning(), |_frames, _cursor| {
///     // Apply the frames to your store, and save the cursor in the same transaction.
///     Ok(())
/// }).await?;
/// view.wait_handled(commit.position).await?;
///
/// // Now and then: copy the store to where new nodes can get it, and release that copy's cursor.
/// replicator.release(&view.cursor()).await?;
/// # Ok(()) }
/// ```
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

    /// The accepted frames are this machine's only data, so nodes keep them for subscribers until
    /// the program releases them.
    fn keeps_frames(&self) -> bool {
        true
    }

    fn may_block(&self) -> bool {
        false
    }
}
