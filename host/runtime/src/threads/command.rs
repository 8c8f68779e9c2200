//! The messages that a round handles. A *round* is one pass of the node's event loop, and a *frame*
//! is one proposed write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_api::Admin;
use quorate_host_core::{
    Cut, Fetch, FetchFor, Fetched, FinishedJob, HashedFrame, Packet, ProvedBatch,
    RecoveredCheckpoint, SubscriptionId,
};
use quorate_replicator::{
    AdminError, BackupSourceError, Consistency, Cursor, DecidedBatch, FrameId, GroupId, HistoryId,
    NodeId, Position, ProposeError, ReadError, Router, Scope, ShardKey,
};
use quorate_storage::{Index, LogReader, Seal, Seq};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::disk::room::Sample;
use crate::fitness::DiskCondition;
use crate::peers::snapshots::SnapshotReport;
use crate::threads::parked::ParkedCall;
use crate::threads::waiters::{
    AdminAnswer, DecisionAnswer, FrameCaller, ProposeAnswer, ProposeManyAnswer, ReadAnswer,
    Subscriber, Timed,
};
use crate::threads::work_error::WorkError;

/// A request or report for the node's event loop. A *round* is one pass of that loop.
#[derive(Debug)]
pub(crate) enum Command {
    /// A command for the group with this index.
    Group(usize, ForGroup),
    /// Frames for several groups, by group index, and their deadline. Either all of them are
    /// admitted or none.
    ProposeSpread(Vec<(usize, Proposed)>, Duration),
    /// Like `ProposeSpread`, but each element of the list is admitted or refused by itself.
    ProposeEach(Vec<(usize, Proposed)>, Duration),
    /// A proposal that must wait until its namespace has moved to another group.
    Park(ParkedCall),
    /// A packet from a peer for the group with this index. The permit counts the packet against the
    /// channel's queue limit.
    Packet(NodeId, usize, Packet, OwnedSemaphorePermit),
    /// Requests where all groups stand at one instant, for a backup.
    Cut(Option<Arc<dyn Router>>, oneshot::Sender<CutAnswer>),
    /// The transport's hint that a peer has died.
    PeerGone(NodeId),
    /// A peer has reported a problem, such as a full or slow disk.
    PeerTrouble(NodeId, DiskCondition),
    /// Writing the log has failed.
    LogFailed(quorate_storage::LogError),
    /// Flushes the log. The map has the index of an unreadable entry for some groups. Each of those
    /// groups trims its log through that index.
    MaintainLog(BTreeMap<GroupId, Index>),
    /// A log read for the group with this index has hit an unreadable entry.
    FetchDamaged(usize, Fetch),
    /// The free space on the disk has changed.
    Measured(Sample),
    /// Only causes a round, for example when the async runtime's clock, which a test may pause, has
    /// reached the event loop's next deadline.
    Tick,
    /// Begins the shutdown of the node.
    Close,
}

impl Command {
    /// Replies that the command was not executed. Dropping it would leave the outcome unknown to
    /// the caller.
    pub(crate) fn reply_closed(self) {
        let closed = ProposeError::Closed { submitted: false };
        // A send fails only if the caller has stopped waiting.
        match self {
            Self::Group(_, ForGroup::Propose(proposed, _)) => proposed.answer(Err(closed)),
            Self::Group(
                _,
                ForGroup::Admin(_, _, responder)
                | ForGroup::Checkpoint(_, responder)
                | ForGroup::CheckRelease(_, responder)
                | ForGroup::Compare(_, responder)
                | ForGroup::Confirm(_, responder)
                | ForGroup::Export(responder),
            ) => {
                drop(responder.send(Err(AdminError::Closed)));
            }
            Self::ProposeSpread(parts, _) | Self::ProposeEach(parts, _) => {
                parts.into_iter().for_each(|(_, part)| part.answer(Err(closed.clone())));
            }
            _ => {}
        }
    }
}

/// A request or report for one group.
#[derive(Debug)]
pub(crate) enum ForGroup {
    Propose(Proposed, Duration),
    Read(Consistency, Duration, Timed<ReadAnswer>),
    Decision(FrameId, Duration, oneshot::Sender<DecisionAnswer>),
    Subscribe(Scope, Cursor, Subscriber),
    Admin(Admin, Duration, oneshot::Sender<AdminAnswer>),
    Checkpoint(Duration, oneshot::Sender<AdminAnswer>),
    CheckRelease(Position, oneshot::Sender<AdminAnswer>),
    /// Requests a checkpoint with the content of the group's database, for a backup.
    Export(oneshot::Sender<AdminAnswer>),
    Decided(Index, oneshot::Sender<Result<ProvedBatch, ReadError>>),
    MemberBatches(Index, oneshot::Sender<Result<Vec<DecidedBatch>, ReadError>>),
    HistoryId(oneshot::Sender<Result<Option<HistoryId>, ReadError>>),
    Handled(SubscriptionId),
    Unsubscribe(SubscriptionId),
    Durable(Seq),
    JobFinished(Box<FinishedJob>),
    ExportFailed(Box<WorkError>),
    /// The checkpoint cannot be read back, for this reason.
    CheckpointRejected(String),
    CheckpointSuperseded,
    /// The newest checkpoint and the log, for a core that rewinds.
    Rewind(Result<Option<Box<RecoveredCheckpoint>>, Box<WorkError>>, GroupId, LogReader),
    Compare(Duration, oneshot::Sender<AdminAnswer>),
    Confirm(Duration, oneshot::Sender<AdminAnswer>),
    Checkpointed(u64, Result<(), Box<WorkError>>),
    Sealed(Index, Result<Option<Seal>, Box<WorkError>>),
    Fetched(FetchFor, Result<Fetched, Box<WorkError>>),
    Snapshot(SnapshotReport),
    Installed(Result<Box<RecoveredCheckpoint>, Box<WorkError>>),
}

/// The frames of one call for one group, and where their decisions go.
#[derive(Debug)]
pub(crate) enum Proposed {
    /// A single frame, and the channel for its decision.
    One(HashedFrame, FrameCaller),
    /// Several frames, and one channel for the list of their decisions.
    Many(Vec<HashedFrame>, Timed<ProposeManyAnswer>),
}

impl Proposed {
    pub(crate) fn frames(&self) -> &[HashedFrame] {
        match self {
            Self::One(frame, _) => std::slice::from_ref(frame),
            Self::Many(frames, _) => frames,
        }
    }

    /// Returns when the call began, on the node's clock.
    pub(crate) const fn began(&self) -> Duration {
        match self {
            Self::One(_, responder) => responder.began,
            Self::Many(_, responder) => responder.began,
        }
    }

    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::One(_, responder) => responder.is_gone(),
            Self::Many(_, responder) => responder.sender.is_closed(),
        }
    }

    /// Gives all frames the same answer, without proposing them.
    pub(crate) fn answer(self, answer: ProposeAnswer) {
        // A send fails only if the caller has stopped waiting.
        match self {
            Self::One(_, responder) => responder.send(answer),
            Self::Many(frames, responder) => {
                drop(responder.send(answer.map(|it| vec![it; frames.len()])));
            }
        }
    }
}

/// The cut of each group, and a namespace whose [move is torn](Router::torn_move) at that instant.
pub(crate) type CutAnswer = Result<(Vec<Cut>, Option<ShardKey>), NoCut>;

/// Why a node gives no cut.
#[derive(Debug)]
pub(crate) enum NoCut {
    /// The reason can pass without an operator.
    Delayed(BackupSourceError),
    Refused(BackupSourceError),
}
