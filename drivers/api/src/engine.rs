//! The trait that a consensus protocol implements.
//!
//! An *engine* runs the protocol for one consensus group. The *host* is the rest of the node: it
//! does all I/O, and calls the engine. In one *turn*, the host passes the pending inputs to the
//! engine, and then executes its output. A *frame* is one write, and a *batch* is one log entry.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{DecidedBatch, Membership, NodeId, Voting};

use crate::input::Input;
use crate::inspector::Inspector;
use crate::output::{Output, Placed};
use crate::retained_log::RetainedLog;
use crate::status::EngineStatus;
use crate::{Body, Index};

/// Monotonic time, which engines only compare and subtract. It is neither wall time nor log time,
/// which is stored in batches.
pub type Now = Duration;

/// A consensus protocol as a pure state machine with a single owner.
///
/// # Contract
///
/// No method blocks, reads a clock, draws randomness or fails. The engine receives its seed and
/// signer when it is opened, and reports faults through [`Output::fault`]. The same inputs produce
/// the same outputs. Rules R1 to R11 in the [crate documentation](crate) apply.
///
/// An engine that wraps another must forward every method, also those with a default.
pub trait Engine: fmt::Debug + Send {
    /// Processes one input. The host may call this any number of times per turn.
    fn step(&mut self, now: Now, input: Input, out: &mut Output);

    /// Offers a batch; called only while [`demand`](Self::demand) is [`Demand::Here`].
    ///
    /// # Errors
    ///
    /// Returns the batch if the engine cannot place it after all.
    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body>;

    /// Ends a turn and emits the combined output of its steps, where possible as one write and one
    /// message per peer. The host reads `out` only after this call.
    fn settle(&mut self, now: Now, out: &mut Output);

    /// Returns where batches can be proposed, and how many. The host calls this after
    /// [`settle`](Self::settle) and does not cache the result.
    fn demand(&self) -> Demand;

    /// Returns the engine's view of its group. The host calls this occasionally.
    fn status(&self) -> EngineStatus;

    /// Reports that a batch that was just proposed has frames that `node` forwarded.
    ///
    /// Callers on that node wait until it delivers the batch, so an engine that announces decisions
    /// lazily should notify it at once. The host may repeat a node. The default does nothing.
    fn forwarded_by(&mut self, batch: Placed, node: NodeId) {
        let _ = (batch, node);
    }

    /// Passes on the transport's [hint](quorate_replicator::Inbound::peer_gone) that the process of
    /// `node` has died. The host passes at most one hint per second about each node.
    ///
    /// A hint can be false, late or missing. It may shorten a wait, but safety must not depend on
    /// it. The default does nothing.
    fn peer_gone(&mut self, now: Now, node: NodeId, out: &mut Output) {
        let _ = (now, node, out);
    }

    /// Returns whether the host should also call `peer_gone` for a peer that is *overdue*.
    ///
    /// A peer is overdue when it has been silent for 400 ms, and for much longer than its recent
    /// pauses. The default returns `false`.
    fn suspects_overdue_peers(&self) -> bool {
        false
    }

    /// Reports whether messages for `node` that are not urgent wait in the host, because the link
    /// is slower than the node's engines.
    ///
    /// The engine should send no further batches there meanwhile. The host drops what exceeds 24
    /// MiB. The default does nothing.
    fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        let _ = (node, is_congested);
    }

    /// Describes the log up to the checkpoint, right after the engine was opened from one.
    /// [`Opening::log`](crate::Opening::log) omits those entries, but the engine can fetch them for
    /// a peer. The default does nothing.
    fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        let _ = log;
    }

    /// Returns how long the host may hold back a small batch, so that more frames share it.
    ///
    /// The batch waits for the flush of the previous one, and then at most this long for its
    /// decision. Under steady load, it also waits briefly for the callers that were just answered.
    /// That pays if a batch costs much more than a frame. The default is zero: the host offers
    /// frames as soon as there is [demand](Self::demand), and never waits.
    fn batch_delay_max(&self) -> Duration {
        Duration::ZERO
    }

    /// Trims the log below `below`, because the disk is nearly full.
    ///
    /// A stored checkpoint covers these entries. The engine should also drop entries that it keeps
    /// for its peers, even during a snapshot. The host calls this before [`settle`](Self::settle),
    /// and may repeat an index. The default does nothing: the log then shrinks at the next
    /// [`Input::Checkpointed`].
    fn trim_log(&mut self, below: Index, out: &mut Output) {
        let _ = (below, out);
    }

    /// Returns the current proposer, if known.
    ///
    /// The host calls this every turn, unlike [`status`](Self::status). Log time pauses while there
    /// is no proposer, unless the members have agreed on a [maximum
    /// drift](Self::log_time_drift_max).
    fn proposer(&self) -> Option<NodeId> {
        self.status().proposer
    }

    /// Returns the decided batches after index `after` that changed the membership, in order.
    ///
    /// A verifier needs them to check later batches. An engine without proofs returns none.
    fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        let _ = after;
        Vec::new()
    }

    /// Returns the voting power of the members, or `None` if a majority decides. The host calls
    /// this with [`status`](Self::status), and only shows the result to operators.
    fn voting(&self) -> Option<Voting> {
        None
    }

    /// Returns the [data](quorate_replicator::MemberChange::SetData) of the members that have any.
    /// The host calls this with [`status`](Self::status).
    fn member_data(&self) -> BTreeMap<NodeId, Bytes> {
        BTreeMap::new()
    }

    /// Returns the inspector that checks messages before they reach [`step`](Self::step), or `None`
    /// if messages need no expensive checks.
    fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        None
    }

    /// Returns how far a batch's timestamp may run ahead of the local clock, if the members have
    /// agreed on a limit.
    ///
    /// The limit overrides the node's configuration, because members with different limits would
    /// disagree on which batches are valid. The host calls this once. An engine that returns a
    /// limit receives the local clock ([`Input::Clock`]) and corrects it ([`Output::clock`]).
    fn log_time_drift_max(&self) -> Option<Duration> {
        None
    }

    /// Returns whether members may be Byzantine, and so propose false timestamps. The host calls
    /// this once.
    ///
    /// If they may, a decided batch only proves that an honest member's clock was within the
    /// allowed drift of its timestamp. Trusting the timestamp itself would let every batch advance
    /// all clocks by that drift.
    fn doubts_log_time(&self) -> bool {
        false
    }

    /// Returns whether the clock that the engine manages stands still, because too few members are
    /// reachable to decide anything. Only an engine with a [drift limit](Self::log_time_drift_max)
    /// manages a clock.
    fn is_log_time_paused(&self) -> bool {
        false
    }

    /// Returns whether members compare the [seals](Input::Sealed) of their snapshots. A node then
    /// refuses a database whose snapshots differ between nodes. The host calls this once.
    fn compares_snapshots(&self) -> bool {
        false
    }

    /// Returns the state of this node's membership. The host calls this with
    /// [`status`](Self::status).
    ///
    /// A node is not ready while it is pending, and its ports close for good once it is removed.
    /// The default suits an engine whose members never change.
    fn membership(&self) -> Membership {
        Membership::default()
    }

    /// Asks the engine to fetch a snapshot from a peer, and to accept no more entries until then.
    ///
    /// The host calls this in two situations:
    ///
    /// - This node has lost its state. The call directly follows the opening of the engine at the
    ///   checkpoint that the state had reached. Until the engine delivers a snapshot to install,
    ///   the host discards all batches and reports none as applied. The snapshot may have the same
    ///   index as that checkpoint.
    /// - A running follower has too little free disk space for the entries that it lacks.
    ///   [`Input::Waiting`] follows the call. The host may repeat both the call and the input.
    ///
    /// Until the snapshot is installed, the engine must not propose. It must keep its votes and the
    /// entries that it has acknowledged.
    ///
    /// # Errors
    ///
    /// Returns why no snapshot can come. The default implementation always fails.
    fn request_snapshot(&mut self) -> Result<(), String> {
        Err("the driver has no other copy of the state".into())
    }

    /// Reports that the leader must decide more batches before it can make the requested snapshot,
    /// and may need this node for its quorum. The host repeats the call as long as that is the
    /// case.
    fn postpone_snapshot(&mut self) {}

    /// Checks, using only local data, that this node has delivered every batch that its group has
    /// decided. If so, another driver can take over from this node's state.
    ///
    /// The host calls this after opening the engine on stored data and reporting its writes as
    /// durable, before the engine hears from any peer.
    ///
    /// # Errors
    ///
    /// Returns a message that says which other nodes may have decided more, and how to resolve the
    /// uncertainty. The default implementation always fails.
    fn knows_all(&self) -> Result<(), String> {
        Err("the driver cannot determine whether other nodes have decided more".into())
    }
}

/// Where batches can be proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Demand {
    /// On this node. Create it with [`Demand::here`].
    Here {
        /// The number of consecutive batches that the engine accepts; at least one.
        batches: u32,
    },
    /// On these nodes. The host tries the first one, then the others if it does not respond.
    At(Vec<NodeId>),
    /// No proposer is known.
    Nowhere,
}

impl Demand {
    /// Returns the demand of an engine that accepts `batches` consecutive batches on this node.
    pub const fn here(batches: u32) -> Self {
        Self::Here { batches }
    }
}
