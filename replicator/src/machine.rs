//! The state machine, which applies accepted frames.
//!
//! A *frame* is one write. The *host* is the node's runtime, which calls one state machine for each
//! consensus group.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::application::Application;
use crate::support::own_disk::OwnDisk;
use crate::{Frame, GroupId, LogTime, Pair, Position, RestoreError, Router, Timeline, TimelineId};

/// The replicated state of one group on one node. The host owns it, and makes one call at a time.
/// [`may_block`](Self::may_block) says on which threads.
///
/// # Contract
///
/// - **Deterministic.** The effects and replies of [`apply`](Self::apply) must depend only on the
///   restored state and the batches: not on clocks, randomness, hash map order or per-node
///   configuration. Nodes compare hashes of replies and changes, and a node that diverges stops.
/// - **Total.** Every payload must get a reply. Refuse a malformed payload in its reply, and change
///   nothing. A panic is a fatal fault for the group on this node.
/// - **Exactly once.** Before `apply`, the host removes duplicate, rejected and expired frames, and
///   those that [`validate`](Self::validate) refused.
/// - **Stable across versions.** On startup, a node replays the batches after its last checkpoint
///   and must produce the same replies. A new program version must therefore treat old frames as
///   the previous version did, including refusals. New behaviour must be enabled by a decided frame
///   that all nodes [know](Self::knows) before it is proposed: upgrade all nodes first, then use
///   the new feature.
///
/// # Wrappers
///
/// A machine that wraps another must forward **every** method, and wrap its
/// [siblings](Self::sibling), too. A method that is left at its default can silently disable a
/// check or a database. `#[deny(clippy::missing_trait_methods)]` finds an omission.
///
/// # Minimal state machine
///
/// ```
/// use quorate_replicator::*;
///
/// /// Counts the frames.
/// #[derive(Debug, Default)]
/// struct Counter {
///     count: u64,
/// }
///
/// impl StateMachine for Counter {
///     fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
///         for _ in batch.frames {
///             self.count += 1;
///             outcomes.answer(self.count.to_le_bytes().to_vec());
///         }
///     }
///     fn begin_checkpoint(&mut self) -> CheckpointPairs {
///         Box::new([Pair::put("count", self.count.to_le_bytes().to_vec())].into_iter())
///     }
///     fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
///         self.count = 0;
///         while let Some((_, value)) = reader.next()? {
///             let bytes = value.as_ref().try_into();
///             let bytes = bytes.map_err(|_| RestoreError::new("count is not 8 bytes"))?;
///             self.count = u64::from_le_bytes(bytes);
///         }
///         Ok(())
///     }
/// }
/// ```
pub trait StateMachine: fmt::Debug + Send + 'static {
    /// Applies one batch. Must call [`answer`](Outcomes::answer) exactly once per frame, in order.
    ///
    /// Deadlines that are due must be handled at the start of every batch. This includes empty
    /// batches, which only advance the log time.
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes);

    /// Starts an incremental checkpoint of the current state.
    ///
    /// Returns the pairs put or removed since the last call or [`restore`](Self::restore). On a
    /// machine that started empty, the first call returns the whole state.
    ///
    /// Should return in constant time, because it blocks `apply`. Another thread reads the pairs
    /// while `apply` continues, and they must reflect the state at the time of this call. They need
    /// not be sorted. If a key occurs more than once, the last pair wins.
    fn begin_checkpoint(&mut self) -> CheckpointPairs;

    /// Replaces the state with the contents of a checkpoint.
    ///
    /// Called at the start if the node has a checkpoint, and whenever it receives a snapshot.
    /// Without a checkpoint, the node applies its whole log to the machine as it was passed in.
    /// That machine must therefore be empty. State that outlives the process belongs in a
    /// `quorate::database::Database`.
    ///
    /// Discard all earlier state: a snapshot, and the skip of a panic, replace a machine in use.
    ///
    /// # Errors
    ///
    /// The checkpoint was written by a different machine or a later version. The node does not
    /// start.
    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError>;

    /// Checks that this program supports the operation in `frame`.
    ///
    /// Every node that could block the frame calls this before the decision: the node that receives
    /// it, the proposer, and the nodes that vote on another node's batch. This keeps unsupported
    /// frames out of the log, where a later version would replay them with a different result.
    ///
    /// A node stops at a decided frame that it does not support, so the result changes no decision.
    /// Unlike [`validate`](Self::validate), it may therefore depend on the program version. It must
    /// not depend on anything else that differs between nodes, because a node votes against every
    /// batch with a frame that it does not support.
    ///
    /// # Errors
    ///
    /// Returns a message that names the unsupported operation. The proposal fails with
    /// [`ProposeError::Invalid`](crate::ProposeError::Invalid).
    fn knows(&self, frame: &Frame) -> Result<(), String> {
        let _ = frame;
        Ok(())
    }

    /// Checks that `frame` is allowed in the state left by the preceding batches.
    ///
    /// Called once for each newly decided frame. The node that receives a proposal also calls this
    /// on its own state, so that a disallowed frame does not cost a consensus round.
    ///
    /// As with [`apply`](Self::apply), the result must depend only on the frame and the applied
    /// batches. Rules may therefore change only through a frame. A program that does not support an
    /// active rule must not continue: it may panic, which stops the group on this node.
    ///
    /// # Errors
    ///
    /// Returns the reason for the refusal. With every driver, the frame is then decided as
    /// [`Rejection::Refused`](crate::Rejection::Refused) with this reason, truncated to
    /// [`REFUSAL_BYTES_MAX`](crate::limits::REFUSAL_BYTES_MAX) bytes. The rest of the batch is
    /// applied. The reason is hashed into the history, so later versions must not reword it.
    fn validate(&self, frame: &Frame) -> Result<(), String> {
        let _ = frame;
        Ok(())
    }

    /// Returns the next deadline, such as the expiry of a key.
    ///
    /// The proposer commits a batch by then, empty if necessary. It also commits a few before, so
    /// that a restart forgets little of the waiting time. Without a deadline, an idle cluster
    /// commits nothing.
    fn next_deadline(&self) -> Option<LogTime> {
        None
    }

    /// Returns roughly how many bytes a checkpoint of the whole state has. Called after each batch.
    ///
    /// A node makes fewer checkpoints of a large state. The result must follow from the
    /// replicated state alone, so that all nodes choose the same indexes. With the default of 0,
    /// only the configuration counts.
    fn checkpoint_bytes(&self) -> u64 {
        0
    }

    /// Called between two batches, when a restore or a recovery begins a new [`Timeline`].
    ///
    /// The lost timeline may have issued ids, tokens or versions that this state does not know. A
    /// machine that counts such numbers should jump above them here, for example to a number that
    /// grows with [`Timeline::began`].
    ///
    /// One node makes this call, and the others receive the result in a checkpoint. The next
    /// [`begin_checkpoint`](Self::begin_checkpoint) must therefore include the changes.
    fn begin_timeline(&mut self, timeline: &Timeline) {
        let _ = timeline;
    }

    /// Returns the permanent names of the state's components, joined with `+`.
    ///
    /// The result must have at most 1024 bytes and no control characters. It is stored in the data
    /// directory. Only a machine with all stored components can open the directory, so that another
    /// program cannot mistake the state for its own.
    fn name(&self) -> String {
        // Stored in the data directory; must not change.
        "custom".into()
    }

    /// Creates an empty machine of the same kind for another group on this node.
    ///
    /// Called once for each group after the first, in order, before anything is applied or
    /// restored. The default returns `None`: the machine supports only one group, and a node with
    /// several groups fails to open.
    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        let _ = group;
        None
    }

    /// Returns whether the node must keep every accepted frame for subscribers, until the program
    /// [releases](crate::Admin::release) it, as it does for [`Stateless`](crate::Stateless).
    ///
    /// The result must be the same on all nodes, and must never change back to `false`. A database
    /// cannot keep frames.
    ///
    /// A release lets the nodes delete old frames. It is itself a frame, for a namespace of the
    /// reserved organisation `quorate`. The machine must answer it like any other frame.
    fn keeps_frames(&self) -> bool {
        false
    }

    /// Returns the router, which knows the group of each moved namespace. The state machines of all
    /// groups on a node share it.
    ///
    /// The default returns `None`: namespaces cannot move, and every frame belongs to its home
    /// group, to which the name of its namespace hashes.
    fn router(&self) -> Option<Arc<dyn Router>> {
        None
    }

    /// Returns whether the machine needs a thread of its own. Called once, when the node opens.
    ///
    /// The default is `true`: a running node calls [`apply`](Self::apply),
    /// [`begin_checkpoint`](Self::begin_checkpoint) and [`restore`](Self::restore) on one thread
    /// outside of any async runtime, where they may do I/O or wait. Consensus and the other groups
    /// go on meanwhile. The thread that runs consensus calls the methods that take `&self`, so
    /// these should return quickly.
    ///
    /// Return `false` if the machine only computes, and keeps nothing in thread-local storage. The
    /// host then also calls it on the threads of callers and of the runtime, one call at a time.
    /// This saves the thread switches that dominate the latency of a lightly loaded node.
    fn may_block(&self) -> bool {
        true
    }

    /// Returns whether the next [`begin_checkpoint`](Self::begin_checkpoint) needs a thread of its
    /// own, although the machine does not block otherwise.
    fn checkpoint_may_block(&self) -> bool {
        false
    }

    /// Returns whether the host should offer each batch to [`reserve`](Self::reserve).
    ///
    /// This suits a machine that applies most batches without [blocking](Self::may_block).
    fn has_slow_batches(&self) -> bool {
        false
    }

    /// Returns a guard if the next batch may take so long that it needs a thread of its own. The
    /// host drops the guard once it has applied the batch.
    fn reserve(&self, frames: &[Frame], log_time: LogTime) -> Option<Box<dyn fmt::Debug + Send>> {
        let _ = (frames, log_time);
        None
    }

    /// Checks that the machine can [begin](Self::begin_timeline) this timeline.
    ///
    /// # Errors
    ///
    /// Returns why it cannot. The restore or the recovery then fails.
    fn check_timeline(&self, timeline: &Timeline) -> Result<(), String> {
        let _ = timeline;
        Ok(())
    }

    /// Checks a frame on the node that receives it, after `knows` and `validate`. The result may
    /// differ between nodes. `protocol` is a protocol version that all members support.
    ///
    /// # Errors
    ///
    /// Returns why the node does not propose the frame now. The reason is not hashed.
    fn admits(&self, frame: &Frame, protocol: u8) -> Result<(), String> {
        let _ = (frame, protocol);
        Ok(())
    }

    /// Returns whether a node that is short of disk space should still take a frame, because it
    /// only deletes data, or keeps a lock or a lease alive. The default returns `false`.
    ///
    /// An essential frame must not enlarge the state. The result changes no decision.
    fn is_essential(&self, frame: &Frame) -> bool {
        let _ = frame;
        false
    }

    /// Returns the access rules of the built-in store. Only a wrapper implements this.
    ///
    /// With `None`, the node ignores rules and revocations, and serves only the clients in
    /// `cluster.admin`.
    fn access_rules(&self) -> Option<&dyn Any> {
        None
    }

    /// Returns the hooks of replicated types or a database. Only a wrapper implements this.
    ///
    /// With `None`, a panic stops the group instead of halting it, so the operator cannot skip the
    /// step. Nodes also do not compare their replicated values.
    fn application(&mut self) -> Option<ApplicationHooks<'_>> {
        None
    }

    /// Returns the hooks of the machine's database. Only a wrapper implements this.
    ///
    /// Without them, the host neither opens nor commits the database.
    fn own_disk(&mut self) -> Option<DatabaseHooks<'_>> {
        None
    }
}

impl<M: StateMachine> From<M> for Box<dyn StateMachine> {
    fn from(machine: M) -> Self {
        Box::new(machine)
    }
}

/// Hooks with which the host handles panics and nondeterminism of an application.
///
/// Only the host calls them. A state machine that wraps another one returns the inner machine's
/// hooks unchanged.
pub type ApplicationHooks<'a> = &'a mut dyn Application;

/// Hooks with which the host commits and copies a database. A wrapper forwards them, and does not
/// call them.
pub type DatabaseHooks<'a> = &'a mut dyn OwnDisk;

/// The pairs of one checkpoint. They are read concurrently with `apply`.
pub type CheckpointPairs = Box<dyn Iterator<Item = Pair> + Send>;

/// Reads a checkpoint in the order of its keys.
pub trait CheckpointReader {
    /// Returns the next pair, or `None` at the end.
    ///
    /// # Errors
    ///
    /// The stored checkpoint cannot be read. The caller should propagate the error.
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError>;

    /// Returns the timeline of the checkpoint.
    fn timeline(&self) -> TimelineId {
        Timeline::FIRST.id
    }

    /// Calls `visit` with the key and value of each remaining pair.
    ///
    /// For a machine that copies the pairs anyway, this saves the allocations of
    /// [`next`](Self::next).
    ///
    /// # Errors
    ///
    /// The first error of `visit`, or as [`next`](Self::next). Corruption may be reported only
    /// after the last pair.
    #[allow(clippy::type_complexity, reason = "an alias would only hide the closure's signature")]
    fn visit_pairs(
        &mut self,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        while let Some((key, value)) = self.next()? {
            visit(&key, &value)?;
        }
        Ok(())
    }
}

/// One committed batch as a state machine sees it.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// The group that decided it.
    pub group: GroupId,
    /// The group's epoch.
    pub epoch: u32,
    /// The index of the batch. Indexes increase, but may have gaps.
    pub index: u64,
    /// The log time of the whole batch. It never decreases between batches.
    pub log_time: LogTime,
    /// The frames to apply, each with its slot.
    pub frames: &'a [BatchFrame],
}

impl Batch<'_> {
    /// Returns the position of a frame of this batch.
    pub fn position(&self, frame: &BatchFrame) -> Position {
        Position { group: self.group, epoch: self.epoch, index: self.index, slot: frame.slot }
    }
}

/// A frame with its slot in the batch.
#[derive(Clone, Debug)]
pub struct BatchFrame {
    /// The frame's index in the decided batch. Frames that are not applied leave gaps.
    pub slot: u32,
    /// The frame.
    pub frame: Frame,
}

/// Collects a state machine's replies and changes for one batch.
#[derive(Debug, Default)]
pub struct Outcomes {
    replies: Vec<Bytes>,
    voids: Vec<usize>,
    changes: Vec<u8>,
    records_changes: bool,
    protocol: Option<u8>,
}

impl Outcomes {
    /// Records the reply to the next frame.
    pub fn answer(&mut self, reply: impl Into<Bytes>) {
        self.replies.push(reply.into());
    }

    /// Marks the most recently answered frame as *void*, so that no subscriber gets it.
    ///
    /// Use this for a frame that the machine has refused, or has recognised as a duplicate. The
    /// mark is not part of the history hash.
    pub fn void(&mut self) {
        let last = self.replies.len().checked_sub(1);
        self.voids.extend(last.filter(|last| self.voids.last() != Some(last)));
    }

    /// For hosts: the indexes of the replies whose frames are [void](Self::void).
    pub fn voids(&self) -> &[usize] {
        &self.voids
    }

    /// Records a state change, in any deterministic encoding.
    ///
    /// Nodes compare a hash of replies and changes. A change that a reply already reflects need not
    /// be recorded.
    pub fn change(&mut self, change: &[u8]) {
        if self.records_changes {
            let length = u32::try_from(change.len()).expect("a change is smaller than a batch");
            self.changes.extend_from_slice(&length.to_le_bytes());
            self.changes.extend_from_slice(change);
        }
    }

    /// Returns the group's protocol version at this batch, which is the same on all nodes and in
    /// every replay.
    ///
    /// The version rises only when all members run a program that supports it, so a state machine
    /// may change what an operation does from a version on. Without a host, this is `u8::MAX`.
    pub fn protocol(&self) -> u8 {
        self.protocol.unwrap_or(u8::MAX)
    }

    /// For hosts: sets the protocol version of the next batch.
    pub fn set_protocol(&mut self, version: u8) {
        self.protocol = Some(version);
    }

    /// For hosts: empties this value for the next batch.
    pub fn reset(&mut self, records_changes: bool) {
        self.replies.clear();
        self.voids.clear();
        self.changes.clear();
        self.records_changes = records_changes;
    }

    /// For hosts: the replies so far, in order.
    pub fn replies(&self) -> &[Bytes] {
        &self.replies
    }

    /// For hosts: takes the replies, in order.
    pub fn drain_replies(&mut self) -> impl Iterator<Item = Bytes> + '_ {
        self.replies.drain(..)
    }

    /// For hosts: the changes so far, each prefixed with its length.
    pub fn changes(&self) -> &[u8] {
        &self.changes
    }
}
