//! Lets the members of a group agree to skip a step of the application that panics.
//!
//! ```text
//!   never completed --all say so, and the operator approves--> promised --all say so--> skipped
//! ```
//!
//! A member's *standing* is its place in this diagram. The member persists its standing before
//! sending it. A member that has promised does not try the step again, not even with a corrected
//! program, because the others may already have skipped it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::{NodeId, Voting, planted};

use super::note::{Obstacle, Panic};
use super::peer_message::Standing;

/// How often a halted node repeats its standing, and lets the shell look for an approval.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// How long a peer's `NeverCompleted` stays valid. The peer may since have restarted with a program
/// that completes the step.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// What a halted node has heard from its peers.
#[derive(Debug, Default)]
pub(super) struct SkipVote {
    repeat_at: Now,
    /// The last standing of each peer, when it came, and whether it had an approval.
    peers: BTreeMap<NodeId, (Standing, Now, bool)>,
}

/// What a halted node does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Wait(Option<Obstacle>),
    Promise,
    Skip,
    /// The named member has completed the step, so the panic is a local fault, and this node stops.
    Stop(NodeId),
}

impl SkipVote {
    pub(super) const fn repeat_at(&self) -> Now {
        self.repeat_at
    }

    /// Returns whether a repeat is due, and then schedules the next.
    pub(super) fn take_repeat(&mut self, now: Now) -> bool {
        let is_due = self.repeat_at <= now;
        if is_due {
            self.repeat_at = now + REPEAT_INTERVAL;
        }
        is_due
    }

    pub(super) fn receive(
        &mut self,
        now: Now,
        from: NodeId,
        standing: Standing,
        is_approved: bool,
    ) {
        self.peers.insert(from, (standing, now, is_approved));
    }

    /// Returns whether the operator of a peer has approved the skip.
    pub(super) fn is_approved_elsewhere(&self, now: Now) -> bool {
        self.peers.values().any(|(_, at, is_approved)| *is_approved && now < *at + FRESH_FOR)
    }

    /// Decides what the halted node does next. If members may be Byzantine, `among_liars` has their
    /// voting power.
    pub(super) fn next(
        &self,
        now: Now,
        panic: &Panic,
        own: (NodeId, Standing),
        is_approved: bool,
        among_liars: Option<&Voting>,
    ) -> Next {
        let of = |node: NodeId| match self.peers.get(&node) {
            _ if node == own.0 => Some(own.1),
            Some((Standing::NeverCompleted, at, _)) if *at + FRESH_FOR <= now => None,
            peer => peer.map(|(standing, ..)| *standing),
        };
        let find = |standing| panic.members.iter().copied().find(|node| of(*node) == standing);
        let (completed, silent) = (find(Some(Standing::Completed)), find(None));
        planted!(SkippedWithoutAll, silent = None);
        // The honest voters form a quorum. If the voters that do not claim to have completed the
        // step fall short of a quorum, at least one such claim is honest.
        let is_in_rest = |node| of(node) != Some(Standing::Completed);
        let is_credible = among_liars.is_none_or(|it| it.failures_tolerated(is_in_rest).is_none());
        planted!(OneCompletedStops, is_credible = true);
        match (completed, completed.or_else(|| find(Some(Standing::Unsure))), silent) {
            (Some(node), ..) if is_credible && !panic.is_promised => Next::Stop(node),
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
