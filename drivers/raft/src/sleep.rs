//! Idle groups sleep: they need no ticks and no messages.
//!
//! ```text
//!   leader idle for half an election timeout ---Sleep---> followers; all timers stop
//!   batch, read, admin request, message, loss of the leader or of its majority ---> awake
//! ```
//!
//! Sleep only stops time, and safety does not depend on time. If the leader fails during sleep, a
//! follower wakes when the host reports the leader as unreachable or dead, and then
//! [fails over](crate::failover). It also wakes when it has a batch or a read. A follower that
//! missed the sleep message eventually requests votes, which wakes the others.

use std::collections::BTreeSet;

use quorate_driver_api::{Index, Now, Output};
use quorate_replicator::{NodeId, planted};

use crate::core::{Core, CoreMessage, Summary, summarize};
use crate::membership::{MemberEntry, RaftId};
use crate::peers::Peers;
use crate::timing::TICK;

#[derive(Debug, Default)]
pub(crate) struct Sleep {
    /// When this node fell asleep, or `None` while it is awake.
    since: Option<Now>,
    /// Number of consecutive ticks in which this node was an idle leader.
    idle_ticks: usize,
    /// Nodes that the host has reported as unreachable. They do not keep the group awake.
    unreachable: BTreeSet<NodeId>,
}

impl Sleep {
    pub(crate) const fn is_asleep(&self) -> bool {
        self.since.is_some()
    }

    /// Returns when this node fell asleep, or `None` while it is awake.
    pub(crate) const fn since(&self) -> Option<Now> {
        self.since
    }

    /// Advances time by one tick. Returns whether this node leads, and should put its group to
    /// sleep. `has_requests` is whether a read or an admin request is pending.
    ///
    /// The leader waits for half an election timeout. In that time every peer has either responded,
    /// or been reported as unreachable by the host.
    pub(crate) fn tick(&mut self, core: &Core, has_requests: bool) -> bool {
        let is_idle = core.is_leader()
            && core.transferee().is_none()
            && !has_requests
            && core.is_idle(|member| self.is_reachable(member));
        self.idle_ticks = if is_idle { self.idle_ticks + 1 } else { 0 };
        // A commit notice may be lost, and a sleeping leader sends no heartbeat to make up for it.
        let mut reachable = core.other_members().filter(|member| self.is_reachable(member));
        self.idle_ticks > core.timing().election_ticks / 2
            && reachable.all(|member| core.has_reported_commit(member.raft_id))
    }

    /// Returns whether a follower may obey a sleep message. It must be idle, and agree with the
    /// sender on the leader, the term and the last index.
    pub(crate) fn may_follow(
        core: &Core,
        has_requests: bool,
        from: RaftId,
        term: u64,
        last: Index,
    ) -> bool {
        (core.leader(), core.term(), core.last_index()) == (Some(from), term, last)
            && !has_requests
            && core.is_idle(|_| true)
    }

    /// Stops the ticks, and frees the core's caches.
    pub(crate) fn fall_asleep(&mut self, now: Now, core: &mut Core, out: &mut Output) {
        if self.is_asleep() {
            return;
        }
        self.since = Some(now);
        self.idle_ticks = 0;
        out.timers.push((TICK, None));
        core.shrink();
    }

    /// Records activity. If this node is asleep, restarts its ticks and heartbeats.
    pub(crate) fn wake(&mut self, now: Now, core: &mut Core, peers: &mut Peers, out: &mut Output) {
        self.idle_ticks = 0;
        planted!(NeverWakes, return);
        let Some(since) = self.since.take() else { return };
        out.timers.push((TICK, Some(core.timing().tick)));
        peers.discount_sleep(now.saturating_sub(since), now);
        core.resume_heartbeats();
    }

    /// Returns whether the message should wake this node. Every message does, except those that
    /// were in flight when the leader fell asleep. A follower that woke alone would campaign.
    pub(crate) fn is_woken_by(&self, core: &Core, message: &CoreMessage) -> bool {
        self.is_asleep()
            && match summarize(message) {
                Summary::HeartbeatResponse { term } | Summary::Ack { term, .. } => {
                    !core.is_leader() || term != core.term()
                }
                Summary::Append { .. } | Summary::Other => !core.is_late_without_news(message),
            }
    }

    /// Records whether a member is reachable. Returns whether this node should wake.
    pub(crate) fn set_reachable(
        &mut self,
        core: &Core,
        member: &MemberEntry,
        reachable: bool,
    ) -> bool {
        if reachable {
            self.unreachable.remove(&member.node);
            // The member may have missed entries.
            return core.is_leader();
        }
        self.unreachable.insert(member.node);
        // A leader that lost its majority must wake in order to step down.
        core.leader() == Some(member.raft_id)
            || core.is_leader() && !core.is_majority(|member| self.is_reachable(member))
    }

    fn is_reachable(&self, member: &MemberEntry) -> bool {
        !self.unreachable.contains(&member.node)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::core::fixture::{Cluster, envelope, incarnation, node};

    #[test]
    fn leader_sleeps_after_half_an_election_timeout_without_requests() {
        let (mut cluster, mut sleep) = (Cluster::elected(3), Sleep::default());
        cluster.heartbeat();
        let leader = cluster.core(1);
        assert!((0..10).all(|_| !sleep.tick(leader, false)));
        assert!(!sleep.tick(leader, true), "a request restarts the count");
        assert_eq!((1..=20).find(|_| sleep.tick(leader, false)), Some(11));
    }

    #[test]
    fn leader_stays_awake_until_the_followers_report_the_last_commit() {
        let (mut cluster, mut sleep) = (Cluster::elected(3), Sleep::default());
        assert!((0..20).all(|_| !sleep.tick(cluster.core(1), false)));
        cluster.heartbeat();
        assert!(sleep.tick(cluster.core(1), false));
    }

    #[test]
    fn follower_obeys_only_a_leader_with_the_same_log() {
        let mut cluster = Cluster::elected(3);
        let follower = cluster.core(2);
        let (term, last) = (follower.term(), follower.last_index());
        assert!(Sleep::may_follow(follower, false, 1, term, last));
        assert!(!Sleep::may_follow(follower, true, 1, term, last));
        assert!(!Sleep::may_follow(follower, false, 3, term, last));
        assert!(!Sleep::may_follow(follower, false, 1, term + 1, last));
        assert!(!Sleep::may_follow(follower, false, 1, term, last + 1));
    }

    #[test]
    fn leader_wakes_when_it_loses_its_majority() {
        let (mut cluster, mut sleep) = (Cluster::elected(3), Sleep::default());
        let leader = cluster.core(1);
        let members = leader.members().list();
        assert!(!sleep.set_reachable(leader, &members[1], false));
        assert!(sleep.set_reachable(leader, &members[2], false));
    }

    #[test]
    fn time_asleep_does_not_count_as_time_without_contact() {
        let (mut cluster, mut sleep) = (Cluster::elected(3), Sleep::default());
        let (mut peers, mut out) = (Peers::new(incarnation(1)), Output::default());
        let (leader, seconds) = (cluster.core(1), Duration::from_secs);
        peers.check_sender(leader, node(2), &envelope(2, 1), seconds(1));
        sleep.fall_asleep(seconds(3), leader, &mut out);
        sleep.wake(seconds(60), leader, &mut peers, &mut out);
        assert_eq!(out.timers, [(TICK, None), (TICK, Some(leader.timing().tick))]);
        assert_eq!(peers.since_contact(2, seconds(60)), Some(seconds(2)));
    }
}
