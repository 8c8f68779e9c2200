//! Idle groups sleep: they need no ticks and no messages.
//!
//! ```text
//!   leader idle for half an election timeout ---Sleep---> followers; all timers stop
//!   batch, read, admin request, message, loss of the leader or of its majority ---> awake
//! ```
//!
//! Sleep only stops time, and safety does not depend on time. If the leader fails during sleep, a
//! follower wakes when the host reports the loss, or when it has a batch or a read. Its election
//! timeout then runs. A follower that missed the sleep message eventually requests votes, which
//! wakes the others.

use std::collections::BTreeSet;

use quorate_driver_api::{Message, Now, Outgoing, Output};
use quorate_replicator::NodeId;
use quorate_replicator::planted;
use quorate_storage::Index;

use crate::core::{CoreMessage, Summary, summarize};
use crate::engine::{Participation, RaftEngine, TICK};

#[derive(Debug, Default)]
pub(crate) struct Sleep {
    /// When this node fell asleep.
    pub(crate) since: Option<Now>,
    /// Number of consecutive idle ticks.
    quiet: usize,
    /// Nodes that the host has reported as unreachable.
    lost: BTreeSet<NodeId>,
}

impl RaftEngine {
    /// Puts the group to sleep once the leader has been idle for half an election timeout.
    ///
    /// In that time every peer has either responded, or been reported as unreachable by the host.
    pub(crate) fn tick_sleep(&mut self, out: &mut Output) {
        let Participation::Member(core) = &mut self.part else { return };
        let lost = &self.sleep.lost;
        let quiet = core.leads()
            && core.transferee().is_none()
            && self.reads.is_idle()
            && self.requests.is_idle()
            && core.is_quiet(|member| !lost.contains(&member.node));
        self.sleep.quiet = if quiet { self.sleep.quiet + 1 } else { 0 };
        if self.sleep.quiet <= self.timing.election / 2 {
            return;
        }
        let (own, term, last) = (core.id(), core.term(), core.last());
        let after = core.identity_seq();
        let others: Vec<u64> = core.members().list().iter().map(|member| member.raft_id).collect();
        for raft_id in others.into_iter().filter(|raft_id| *raft_id != own) {
            let Some((node, envelope)) = self.address(raft_id) else { continue };
            let message = Message { head: envelope.sleep(term, last), bodies: Vec::new() };
            // Urgent, so that it stays in order with the earlier heartbeats.
            out.sends.push(Outgoing { to: vec![node], after, urgent: true, message });
        }
        self.fall_asleep(out);
    }

    /// Handles the leader's sleep message. A follower with pending work stays awake.
    pub(crate) fn receive_sleep(&mut self, from: u64, term: u64, last: Index, out: &mut Output) {
        let Participation::Member(core) = &self.part else { return };
        let follows = core.leader() == Some(from) && core.term() == term && core.last() == last;
        if follows && core.is_quiet(|_| true) && self.reads.is_idle() && self.requests.is_idle() {
            self.fall_asleep(out);
        }
    }

    fn fall_asleep(&mut self, out: &mut Output) {
        if self.sleep.since.is_some() {
            return;
        }
        self.sleep.since = Some(self.now);
        self.sleep.quiet = 0;
        out.timers.push((TICK, None));
        if let Participation::Member(core) = &mut self.part {
            core.shrink();
        }
    }

    pub(crate) fn wake(&mut self, out: &mut Output) {
        self.sleep.quiet = 0;
        planted!(NeverWakes, return);
        let Some(since) = self.sleep.since.take() else { return };
        out.timers.push((TICK, Some(self.timing.tick)));
        // Time asleep does not count as time without contact.
        let slept = self.now.saturating_sub(since);
        let now = self.now;
        self.last_contact.values_mut().for_each(|at| *at = (*at + slept).min(now));
        if let Participation::Member(core) = &mut self.part {
            core.resume_heartbeats();
        }
    }

    /// Wakes on any message, except late responses to a leader that has just fallen asleep.
    pub(crate) fn woken_by(&mut self, message: &CoreMessage, out: &mut Output) {
        if self.sleep.since.is_none() {
            return;
        }
        let Participation::Member(core) = &self.part else { return };
        let late = match summarize(message) {
            Summary::HeartbeatResponse { term } | Summary::Ack { term, .. } => {
                term == core.term() && core.leads()
            }
            Summary::Append { .. } | Summary::Other => false,
        };
        if !late {
            self.wake(out);
        }
    }

    /// Handles the host's report that a node is unreachable, or reachable again.
    pub(crate) fn peer(&mut self, node: NodeId, alive: bool, out: &mut Output) {
        let Participation::Member(core) = &self.part else { return };
        let Some(raft_id) = core.members().by_node(node).map(|member| member.raft_id) else {
            return;
        };
        let (leads, leader) = (core.leads(), core.leader());
        if alive {
            self.sleep.lost.remove(&node);
            if leads {
                self.wake(out);
            }
        } else {
            self.sleep.lost.insert(node);
            let lost = &self.sleep.lost;
            // A leader that lost its majority must wake in order to step down.
            let alone = leads && !core.is_majority(|member| !lost.contains(&member.node));
            if leader == Some(raft_id) || alone {
                self.wake(out);
            }
            self.last_contact.remove(&raft_id);
            if let Participation::Member(core) = &mut self.part {
                core.lost(raft_id);
            }
        }
    }
}
