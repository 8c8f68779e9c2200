//! Lets the members of a group agree to skip a step of the application that panics.
//!
//! ```text
//!   never completed --all say so, and the operator approves--> promised --all say so--> skipped
//! ```
//!
//! Each standing is durable before it is sent. A member that has promised does not try the step
//! again, not even with a corrected program, because the others may already have skipped it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::{NodeId, planted};

use crate::integrity::note::{Obstacle, Panic};
use crate::integrity::peer_message::Standing;
use crate::state::GroupState;

/// How often a halted node repeats its standing, and lets the shell look for an approval.
pub(crate) const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// A standing counts for this long. Its member may have been restarted with another program since.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// A group that applies nothing, while consensus goes on.
#[derive(Debug)]
pub(crate) struct Halt {
    /// The state that the panic has left in the middle of a batch.
    pub(crate) broken: Box<GroupState>,
    pub(crate) repeat_at: Now,
    /// Whether the shell has been asked for the last checkpoint and the log behind it.
    pub(crate) has_asked_to_rewind: bool,
    /// The last standing of each peer, when it came, and whether it had an approval.
    peers: BTreeMap<NodeId, (Standing, Now, bool)>,
}

/// What a halted node does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Wait(Option<Obstacle>),
    Promise,
    Skip,
    /// This member has gone on, so the panic is the fault of this node.
    Stop(NodeId),
}

impl Halt {
    pub(crate) const fn new(broken: Box<GroupState>) -> Self {
        Self { broken, repeat_at: Now::ZERO, has_asked_to_rewind: false, peers: BTreeMap::new() }
    }

    pub(crate) fn receive(
        &mut self,
        now: Now,
        from: NodeId,
        standing: Standing,
        is_approved: bool,
    ) {
        self.peers.insert(from, (standing, now, is_approved));
    }

    /// Returns whether the operator of a peer has approved the skip.
    pub(crate) fn is_approved_elsewhere(&self, now: Now) -> bool {
        self.peers.values().any(|(_, at, is_approved)| *is_approved && now < *at + FRESH_FOR)
    }

    pub(crate) fn next(
        &self,
        now: Now,
        panic: &Panic,
        own: (NodeId, Standing),
        is_approved: bool,
    ) -> Next {
        let of = |node: NodeId| match self.peers.get(&node) {
            _ if node == own.0 => Some(own.1),
            Some((Standing::NeverCompleted, at, _)) if *at + FRESH_FOR <= now => None,
            peer => peer.map(|(standing, ..)| *standing),
        };
        let find = |standing| panic.members.iter().copied().find(|node| of(*node) == standing);
        let (completed, silent) = (find(Some(Standing::Completed)), find(None));
        planted!(SkippedWithoutAll, silent = None);
        match (completed, completed.or_else(|| find(Some(Standing::Unsure))), silent) {
            (Some(node), ..) if !panic.is_promised => Next::Stop(node),
            (_, Some(node), _) => Next::Wait(Some(Obstacle::MayHaveCompleted(node))),
            (.., Some(node)) => Next::Wait(Some(Obstacle::Silent(node))),
            _ if panic.is_promised => match find(Some(Standing::NeverCompleted)) {
                Some(node) => Next::Wait(Some(Obstacle::NotApproved(node))),
                None => Next::Skip,
            },
            _ if is_approved => Next::Promise,
            _ => Next::Wait(None),
        }
    }
}
