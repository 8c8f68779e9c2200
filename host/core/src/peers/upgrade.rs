//! Decides when a group may rise to a newer protocol version.
//!
//! ```text
//!   all members support a version  ->  this node accepts it, and would vote for it
//!   all members accept it          ->  this node proposes it, if need be in an empty batch
//! ```
//!
//! 1. Every node gathers the announcements itself, so a Byzantine proposer cannot raise the
//!    version.
//! 2. A proposer waits until all members accept. Otherwise a Byzantine member could announce its
//!    support only to honest proposers, and make them propose batches that get no votes.
//! 3. A running node never withdraws its acceptance because of an announcement, for the same
//!    reason.
//! 4. Nodes announce when a peer connects, so a new cluster has the newest version from its first
//!    batch on. They repeat that while batches are applied. An idle group repeats it ever more
//!    rarely, and only while a lost announcement may hold its version back.
//!
//! A node proposes its minimum version without this agreement, unless a member with an older build
//! [holds](super::hold) the node.
//!
//! A new group that keeps frames for subscribers starts directly at the version that supports this.
//! If it waited for agreement, a lost announcement would leave its first frames unkept.
//!
//! None of this is stored. The version itself is part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_driver_api::{Engine, Now, ProtocolVersion};
use quorate_replicator::NodeId;
use quorate_replicator::support::Backoff;

use crate::engine_loop::EngineLoop;
use crate::legacy;
use crate::peers::announcement::Announcement;
use crate::peers::hold::{Cause, Group, Hold};
use crate::peers::sent::Sent;
use crate::state::GroupState;
use crate::time::deadline::sooner;

/// How often a busy node repeats its announcement, which may get lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause between the announcements of an idle node.
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(600);

/// One node's part in agreeing on the protocol version of a group. Each member *announces* the
/// newest version that its build supports. Once all members support a version, a member also
/// announces that it *accepts* it, that is, would vote for a batch in that version.
#[derive(Debug)]
pub(crate) struct Upgrade {
    node: NodeId,
    /// The newest version that this node supports. See
    /// [`CoreConfig::protocol_max`](crate::CoreConfig::protocol_max).
    supported: ProtocolVersion,
    /// The configured minimum version,
    /// [`CoreConfig::protocol_min`](crate::CoreConfig::protocol_min). The minimum in force is in
    /// `hold`. It equals this one, except that a new group may require a higher one for its first
    /// batch.
    usual_oldest: ProtocolVersion,
    /// The newest version that any member can support with this group's state machine.
    newest: ProtocolVersion,
    /// The minimum version now in force, and whether an older member keeps this node from
    /// proposing.
    pub(crate) hold: Hold,
    /// This node proposes no rise beyond this version. For a group that was added to the cluster
    /// later, it is the version of the first group.
    pub(crate) limit: ProtocolVersion,
    /// For each member, the highest version that it has announced to support, and the version that
    /// it last announced to accept.
    announced: BTreeMap<NodeId, Announcement>,
    /// When a busy node repeats its announcement.
    repeat_at: Now,
    /// When an idle node checks whether to repeat it.
    idle_check_at: Option<Now>,
    /// The growing pauses between those checks.
    idle_pauses: Backoff,
    /// Whether a peer has connected since the last announcement.
    has_new_peer: bool,
}

impl Upgrade {
    /// Creates the upgrade state of a node that may propose any version in `versions`.
    pub(crate) fn new(node: NodeId, versions: RangeInclusive<ProtocolVersion>) -> Self {
        let (oldest, newest) = versions.into_inner();
        Self {
            node,
            supported: newest.max(oldest),
            usual_oldest: oldest,
            newest: ProtocolVersion::NEWEST,
            hold: Hold::new(oldest),
            limit: ProtocolVersion::NEWEST,
            announced: BTreeMap::new(),
            repeat_at: Now::ZERO,
            idle_check_at: None,
            idle_pauses: Backoff::new(REPEAT_INTERVAL, IDLE_PAUSE_MAX),
            has_new_peer: false,
        }
    }

    /// Adapts the version range to the group's state machine, at startup. The group does not
    /// upgrade to a version whose features that state machine does not use.
    ///
    /// `keeps_frames` says whether the state machine wants checkpoints to keep frames for
    /// subscribers. Older versions cannot do that, so such a group starts at the newest supported
    /// version if it is new. It would otherwise lose its first frames.
    ///
    /// `may_be_new` is false if the node has applied a batch, has lost its state, or has stored a
    /// batch from a version that keeps no frames.
    pub(crate) fn fit(&mut self, keeps_frames: bool, may_be_new: bool) {
        self.newest = ProtocolVersion::newest_for(keeps_frames);
        self.supported = self.supported.min(self.newest);
        if keeps_frames && may_be_new {
            self.hold.oldest = self.supported;
        }
    }

    /// Updates whether this node is held, that is, must not propose because a member's build is too
    /// old.
    #[inline]
    pub(crate) fn review(&mut self, state: &GroupState, engine: &EngineLoop) {
        // `hold.oldest` is the lowest version in which this node proposes. `fit` may have raised it
        // for the first batch of a new group. Return to the configured value after that batch, or
        // if the raised value exceeds `limit`: a group that was added to the cluster later must not
        // get ahead of the first group's version.
        if state.has_batches() || self.limit < self.hold.oldest {
            self.hold.oldest = self.usual_oldest;
        }
        self.hold.cause = if state.protocol() >= self.hold.oldest {
            None
        } else {
            // Unlike `state.has_batches()`, this also counts log entries without frames.
            let (has_batches, may_members_lie) = (state.applied() > 0, engine.may_members_lie);
            let group = Group { has_batches, may_members_lie };
            let member = self.hold.causes(members(engine.get()), group).next();
            // Even if no member is too old, an added group must wait until the first group has
            // reached the minimum version.
            member.or_else(|| (self.limit < self.hold.oldest).then_some(Cause::FirstGroup))
        };
    }

    /// Raises the version that the members have `agreed` on to this node's minimum version, unless
    /// the node is *held*: kept from proposing because a member's build is too old.
    fn at_least_oldest(&self, agreed: ProtocolVersion) -> ProtocolVersion {
        if self.hold.cause.is_some() { agreed } else { agreed.max(self.hold.oldest) }
    }

    /// Returns the version of this node's next batch, in a group that is at version `current`.
    pub(crate) fn proposed(
        &self,
        current: ProtocolVersion,
        engine: &dyn Engine,
    ) -> ProtocolVersion {
        if current >= self.supported {
            return current;
        }
        let accepted = self.lowest(&members(engine), |it| it.accepted.min(it.supported));
        current.max(self.at_least_oldest(accepted.min(self.limit)))
    }

    /// Returns whether to propose a batch just to raise the protocol version. If the group waited
    /// for a write, a member could fail meanwhile and block the upgrade.
    ///
    /// A single node does wait for a write, so that merely reading old data does not upgrade it.
    #[inline]
    pub(crate) fn is_due(&self, current: ProtocolVersion, engine: &dyn Engine) -> bool {
        current < self.supported
            && !self.announced.is_empty()
            && self.proposed(current, engine) > current
    }

    /// Returns the newest version for which this node votes.
    pub(crate) fn accepted(&self, engine: &dyn Engine) -> ProtocolVersion {
        self.at_least_oldest(self.lowest(&members(engine), |it| it.supported))
    }

    /// Returns the announcement that is due in this turn, if any.
    pub(crate) fn due(
        &mut self,
        now: Now,
        has_applied: bool,
        current: ProtocolVersion,
        engine: &dyn Engine,
    ) -> Option<Sent> {
        // A node that is held back announces too, which replaces its earlier acceptance.
        if current >= self.newest {
            self.idle_check_at = None;
            return None;
        }
        let is_due = if self.has_new_peer || has_applied {
            self.idle_pauses.reset();
            self.idle_check_at = (current < self.supported).then(|| now + self.idle_pauses.pause());
            self.has_new_peer || now >= self.repeat_at
        } else if self.idle_check_at.take_if(|at| *at <= now).is_some() {
            let may_rise = self.may_rise(current, engine);
            self.idle_check_at = may_rise.then(|| now + self.idle_pauses.pause());
            may_rise
        } else {
            false
        };
        if !is_due {
            return None;
        }
        // A founder or a joining node connects to its peers before it knows the members.
        let members = Some(members(engine)).filter(|members| !members.is_empty())?;
        (self.has_new_peer, self.repeat_at) = (false, now + REPEAT_INTERVAL);
        self.announce(members)
    }

    /// Returns when the next announcement or leadership transfer may be due.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        sooner(self.idle_check_at, self.hold.wake_at())
    }

    /// Returns whether the node has peers, of which none is known to hold the group at `current`.
    fn may_rise(&self, current: ProtocolVersion, engine: &dyn Engine) -> bool {
        let mut peers = members(engine);
        peers.remove(&self.node);
        let mut known = peers.iter().filter_map(|peer| self.announced.get(peer));
        !peers.is_empty() && known.all(|it| it.supported > current.number())
    }

    /// Records a peer's announcement of its versions. Returns this node's announcement if this node
    /// now accepts a newer version, or if the peer may lack it because the peer is new or has
    /// restarted.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        announcement: Announcement,
        engine: &dyn Engine,
    ) -> Option<Sent> {
        self.hold.announced(from, announcement.supported);
        let members = members(engine);
        let before = self.lowest(&members, |it| it.supported);
        let is_new = members.contains(&from) && !self.announced.contains_key(&from);
        let known = self.announced.entry(from).or_insert(Announcement::SILENT);
        known.supported = known.supported.max(announcement.supported);
        known.accepted = announcement.accepted;
        self.announced.retain(|node, _| members.contains(node));
        let has_risen = self.lowest(&members, |it| it.supported) > before;
        let knows_less = members.contains(&from)
            && announcement.accepted < announcement.supported.min(before.number());
        if has_risen || is_new || knows_less { self.announce(members) } else { None }
    }

    /// Makes an announcement due, because a peer has connected.
    pub(crate) fn peer_up(&mut self, node: NodeId) {
        self.hold.peer_up(node);
        self.has_new_peer = true;
    }

    /// Forgets the acceptance of a member that is down. It may return with an older program.
    pub(crate) fn peer_down(&mut self, node: NodeId) {
        self.hold.peer_down(node);
        if let Some(known) = self.announced.get_mut(&node) {
            known.accepted = Announcement::SILENT.accepted;
        }
    }

    fn announce(&self, members: BTreeSet<NodeId>) -> Option<Sent> {
        let accepted = self.lowest(&members, |it| it.supported).number();
        let packet = Announcement { supported: self.supported.number(), accepted }.packet();
        let to: Vec<_> = members.into_iter().filter(|node| *node != self.node).collect();
        (!to.is_empty()).then_some(Sent { to, urgent: false, packet })
    }

    /// Returns the lowest version that the other members have announced and this node supports.
    fn lowest(
        &self,
        members: &BTreeSet<NodeId>,
        version: impl Fn(&Announcement) -> u8,
    ) -> ProtocolVersion {
        // A joining node may not know the members yet.
        if members.is_empty() {
            return legacy::FIRST;
        }
        let others = members.iter().filter(|node| **node != self.node);
        let lowest = others
            .map(|node| version(self.announced.get(node).unwrap_or(&Announcement::SILENT)))
            .fold(self.supported.number(), u8::min);
        ProtocolVersion::from_number(lowest).unwrap_or(legacy::FIRST)
    }
}

/// Returns the voters, the learners, and the peers that are about to become members.
fn members(engine: &dyn Engine) -> BTreeSet<NodeId> {
    let status = engine.status();
    let peers = status.peers.iter().map(|peer| peer.node);
    status.members.into_iter().chain(status.learners).chain(peers).collect()
}

#[cfg(test)]
mod tests {
    use ProtocolVersion::{V1, V2};

    use super::*;
    use crate::testing::{Recorder, node};

    const SUPPORTS: Announcement = Announcement { supported: 2, accepted: 1 };
    const ACCEPTS: Announcement = Announcement { supported: 2, accepted: 2 };

    /// Returns node 1 of a group with the voters 1 and 2, and the learner 3.
    fn first_of_three(supported: ProtocolVersion) -> (Upgrade, Recorder) {
        let (mut engine, _) = Recorder::new();
        (engine.status.members, engine.status.learners) = (vec![node(1), node(2)], vec![node(3)]);
        (Upgrade::new(node(1), V1..=supported), engine)
    }

    fn versions(upgrade: &Upgrade, engine: &Recorder) -> (ProtocolVersion, ProtocolVersion) {
        (upgrade.accepted(engine), upgrade.proposed(V1, engine))
    }

    #[test]
    fn version_is_accepted_when_all_support_it_and_proposed_when_all_accept_it() {
        let (mut upgrade, engine) = first_of_three(V2);
        let reply = upgrade.receive(node(2), ACCEPTS, &engine).unwrap();
        assert_eq!(reply.packet, SUPPORTS.packet());
        for from in [2, 4] {
            assert_eq!(upgrade.receive(node(from), ACCEPTS, &engine), None);
        }
        assert_eq!((versions(&upgrade, &engine), upgrade.announced.len()), ((V1, V1), 1));
        let sent = upgrade.receive(node(3), SUPPORTS, &engine).unwrap();
        assert_eq!((sent.to, sent.packet), (vec![node(2), node(3)], ACCEPTS.packet()));
        assert_eq!(versions(&upgrade, &engine), (V2, V1));
        let newer = Announcement { supported: 9, accepted: 9 };
        assert_eq!(upgrade.receive(node(3), newer, &engine), None);
        assert_eq!(versions(&upgrade, &engine), (V2, V2));
        assert_eq!([V1, V2].map(|current| upgrade.is_due(current, &engine)), [true, false]);
        let to_restarted = upgrade.receive(node(2), SUPPORTS, &engine).unwrap();
        assert_eq!((to_restarted.packet, upgrade.is_due(V1, &engine)), (ACCEPTS.packet(), false));
    }

    #[test]
    fn member_that_goes_down_or_is_held_back_stops_proposals_but_not_votes() {
        let (mut upgrade, engine) = first_of_three(V2);
        for from in [2, 3] {
            upgrade.receive(node(from), ACCEPTS, &engine);
        }
        upgrade.peer_down(node(2));
        assert_eq!(versions(&upgrade, &engine), (V2, V1));
        upgrade.receive(node(2), ACCEPTS, &engine);
        upgrade.receive(node(3), Announcement::SILENT, &engine);
        assert_eq!(versions(&upgrade, &engine), (V2, V1));
    }

    #[test]
    fn node_that_is_held_back_raises_nothing_but_follows_the_group() {
        let (mut upgrade, engine) = first_of_three(V1);
        for from in [2, 3] {
            upgrade.receive(node(from), ACCEPTS, &engine);
        }
        assert_eq!(versions(&upgrade, &engine), (V1, V1));
        assert_eq!(upgrade.proposed(V2, &engine), V2);
    }

    #[test]
    fn announcement_is_repeated_until_the_group_has_the_newest_version() {
        let (mut upgrade, engine) = first_of_three(V2);
        let mut announces = |ms, current| {
            upgrade.due(Duration::from_millis(ms), true, current, &engine).map(|sent| sent.packet)
        };
        assert_eq!(announces(0, V1), Some(SUPPORTS.packet()));
        assert_eq!(announces(999, V1), None);
        assert_eq!(announces(1000, V1), Some(SUPPORTS.packet()));
        assert_eq!(announces(5000, ProtocolVersion::NEWEST), None);
    }

    #[test]
    fn idle_node_announces_when_a_peer_has_connected_and_the_members_are_known() {
        let (mut upgrade, engine) = first_of_three(V2);
        assert_eq!(upgrade.due(Now::ZERO, false, V1, &engine), None);
        upgrade.peer_up(node(2));
        let (mut founding, _) = Recorder::new();
        founding.status.members.clear();
        assert_eq!(upgrade.due(Now::ZERO, false, V1, &founding), None);
        assert_eq!(upgrade.due(Now::ZERO, false, V1, &engine).unwrap().packet, SUPPORTS.packet());
        assert_eq!(upgrade.due(REPEAT_INTERVAL / 2, false, V1, &engine), None);
    }

    #[test]
    fn idle_node_repeats_its_announcement_only_while_the_group_may_rise() {
        let repeats = |announcement: Option<Announcement>, current| {
            let (mut upgrade, engine) = first_of_three(V2);
            upgrade.peer_up(node(2));
            upgrade.due(Now::ZERO, false, current, &engine).unwrap();
            announcement.map(|it| upgrade.receive(node(2), it, &engine));
            let next = || {
                let at = upgrade.wake_at()?;
                upgrade.due(at, false, current, &engine).map(|_| at.as_secs())
            };
            Vec::from_iter(std::iter::from_fn(next).take(3))
        };
        assert_eq!(repeats(None, V1), [1, 3, 7]);
        assert_eq!(repeats(Some(ACCEPTS), V1), [1, 3, 7]);
        assert!(repeats(Some(Announcement::SILENT), V1).is_empty(), "a member is held back");
        assert!(repeats(None, V2).is_empty(), "this node supports nothing newer");
    }
}
