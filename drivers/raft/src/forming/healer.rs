//! Selects the membership changes that give each node the role that it asks for.
//!
//! The leader of the first group does this. Every node first becomes a plain learner of all groups,
//! which blocks no other change. Once it has caught up, it takes the place of the voter that had
//! its address, or else votes in addition. A spare instead waits for any voter to fall silent.
//!
//! 1. Only a silent member is replaced or removed, and only for a node that answers.
//! 2. A voter leaves the first group only in exchange for another, which may vote already.
//! 3. Each change follows from the members alone, so any leader can continue after another.
//! 4. Only a node that a majority of the voters can dial gets a vote.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::{GroupStatus, MemberChange, MemberRole, NodeId, Role, planted};

use super::addresses::AddressBook;
use super::introduction::{Introduction, RequestedRole, members};
use crate::membership::MEMBERS_MAX;

/// The batches that a learner may lack. The engine waits for the rest before it lets it vote.
const LAG_MAX: u64 = 256;

/// The state of the healing on one node.
#[derive(Debug)]
pub struct Healer {
    /// How long a member must be silent at least, and how long an introduction counts.
    silence: Duration,
    /// The term in which this node leads.
    term: Option<u64>,
    /// When any node last reached each member. It begins anew with each term, so that the leader
    /// does not take its own absence for the silence of others.
    answered_at: BTreeMap<NodeId, Now>,
    applicants: BTreeMap<NodeId, Applicant>,
}

/// A node that has recently introduced itself.
#[derive(Debug, Default)]
struct Applicant {
    heard_at: Now,
    last: Introduction,
    /// Applicants take turns, so that one whose change fails delays no other for good.
    tried_at: Now,
    note: String,
}

impl Healer {
    /// `silence` must span several rounds of introductions.
    pub const fn new(silence: Duration) -> Self {
        Self { silence, term: None, answered_at: BTreeMap::new(), applicants: BTreeMap::new() }
    }

    /// Takes in an introduction or an answer.
    pub fn hear(&mut self, now: Now, theirs: &Introduction) {
        let Some(node) = theirs.node else { return };
        for node in theirs.connected.iter().chain([&node]) {
            self.answered_at.entry(*node).and_modify(|at| *at = now);
        }
        let has_room =
            self.applicants.len() < 2 * MEMBERS_MAX || self.applicants.contains_key(&node);
        if theirs.address().is_some() && has_room {
            let applicant = self.applicants.entry(node).or_default();
            (applicant.heard_at, applicant.last) = (now, theirs.clone());
        }
    }

    /// Returns the next change, and the node that it is for. `connected` has the local node, too.
    pub fn plan(
        &mut self,
        now: Now,
        groups: &[GroupStatus],
        connected: &BTreeSet<NodeId>,
        book: &AddressBook,
    ) -> Option<(NodeId, MemberChange)> {
        self.applicants.retain(|_, it| now.saturating_sub(it.heard_at) < self.silence);
        let first = groups.first()?;
        let term = (first.role == Role::Leader).then_some(first.term);
        if std::mem::replace(&mut self.term, term) != term {
            self.answered_at.clear();
            self.applicants.values_mut().for_each(|applicant| applicant.note.clear());
        }
        term?;
        let members = members(groups);
        self.answered_at.retain(|node, _| members.contains(node));
        for node in &members {
            let at = self.answered_at.entry(*node).or_insert(now);
            if connected.contains(node) {
                *at = now;
            }
        }
        let view = View { now, groups, connected, book, healer: self };
        let steps = self.applicants.iter().map(|(node, it)| (*node, view.step(*node, &it.last)));
        let steps: Vec<_> = steps.collect();
        // A change reaches the first group first, so this member is left from an interrupted one.
        let left = members.into_iter().find(|it| !has(first, *it) && view.is_silent(*it));
        let mut changes = Vec::new();
        for (node, step) in steps {
            let applicant = self.applicants.get_mut(&node)?;
            match step {
                Ok(Some(change)) => changes.push((applicant.tried_at, node, change)),
                Ok(None) => applicant.note.clear(),
                Err(obstacle) => applicant.note = obstacle.to_string(),
            }
        }
        let Some((_, node, change)) = changes.into_iter().min_by_key(|(tried_at, ..)| *tried_at)
        else {
            return left.map(|node| (node, MemberChange::Remove { node }));
        };
        self.applicants.get_mut(&node)?.tried_at = now;
        Some((node, change))
    }

    /// Returns whether one of `learners` is asking to become a voter.
    pub fn has_applicant_among(&self, learners: &[NodeId]) -> bool {
        let mut applicants = learners.iter().filter_map(|node| self.applicants.get(node));
        applicants.any(|it| it.last.role == RequestedRole::Voter)
    }

    /// On the leader, returns for how long no node has reached a member.
    pub fn silent_for(&self, now: Now, node: NodeId) -> Duration {
        self.answered_at.get(&node).map_or(Duration::ZERO, |at| now.saturating_sub(*at))
    }

    /// Records why the change for `node` has failed.
    pub fn failed(&mut self, node: NodeId, note: String) {
        self.applicants.entry(node).and_modify(|applicant| applicant.note = note);
    }

    /// Returns the nodes that do not get their role, each with the reason.
    pub fn notes(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let notes = self.applicants.iter().map(|(node, it)| (*node, it.note.as_str()));
        notes.filter(|(_, note)| !note.is_empty())
    }
}

/// Why a node does not have the role that it asked for yet. The leader sends this message to that
/// node.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    /// The voter `old` has the node's address, and has not been silent for long enough.
    #[error("{old} has the same address, {address}, and is replaced only if it stays silent")]
    SameAddress { old: NodeId, address: String },
    /// The node cannot reach the voter `missed`, and is configured to replace such a voter.
    #[error(
        "it waits for {missed} to answer, and replaces it after {after:?} of silence; if {missed} \
         is gone, `quorate member remove {missed}` ends the wait"
    )]
    VoterMissed { missed: NodeId, after: Duration },
    #[error("most voters cannot dial it at {address}; check --advertise")]
    Unreached { address: String },
}

/// What the leader knows at one moment.
struct View<'a> {
    now: Now,
    groups: &'a [GroupStatus],
    connected: &'a BTreeSet<NodeId>,
    book: &'a AddressBook,
    healer: &'a Healer,
}

impl View<'_> {
    fn silent_for(&self, node: NodeId) -> Duration {
        planted!(ReplacesAnswering, return Duration::MAX);
        self.healer.silent_for(self.now, node)
    }

    fn is_silent(&self, node: NodeId) -> bool {
        self.silent_for(node) >= self.healer.silence
    }

    /// Returns the next membership change that brings `node` closer to the role that it asks for,
    /// or the obstacle. A node first becomes a learner of all groups. It then gets a vote in the
    /// first group, and after that in the others.
    ///
    /// `applicant` is the node's latest introduction: the message with its address, the role that
    /// it asks for, and the peers that it reaches. A member is *silent* if no node has reached it
    /// for some time.
    fn step(
        &self,
        node: NodeId,
        applicant: &Introduction,
    ) -> Result<Option<MemberChange>, Obstacle> {
        let (first, address) = (&self.groups[0], applicant.address().unwrap_or_default());
        let votes = |node| self.groups.iter().any(|group| group.members.contains(&node));
        let votes_first = |node| first.members.contains(&node);
        // Find the other members with the applicant's address. The applicant is probably their
        // successor, with a new disk and so a new id.
        let at_address = self.healer.answered_at.keys().copied();
        let at_address = at_address.filter(|it| *it != node && self.book.get(*it) == Some(address));
        let (voters, learners): (Vec<_>, Vec<_>) = at_address.partition(|it| votes(*it));
        if self.groups.iter().all(|group| group.members.contains(&node)) {
            // The node votes already, but the member that it replaces may remain: that member may
            // have fallen silent, or turned out to share the address, only after the promotion.
            let old = voters
                .into_iter()
                .chain(learners)
                .find(|old| applicant.is_new && self.is_silent(*old));
            return Ok(old.map(|node| MemberChange::Remove { node }));
        }
        let is_member = self.groups.iter().all(|group| has(group, node));
        if !is_member && !applicant.is_waiting {
            // It was removed, and stays out until its directory is emptied.
            return Ok(None);
        }
        // Remove a silent learner with that address, and then add the node to all groups.
        if let Some(old) = learners.into_iter().find(|old| self.is_silent(*old)) {
            return Ok(Some(MemberChange::Remove { node: old }));
        }
        // The address to put in the change. It is empty if the first group already lists the node,
        // because that group refuses a second address for a member.
        let listed = if has(first, node) { String::new() } else { address.into() };
        if !is_member {
            let role = if votes_first(node) { MemberRole::Voter } else { MemberRole::Learner };
            return Ok(Some(MemberChange::Add { node, address: listed, role }));
        }
        // Only a node that asks for a vote, is connected and has caught up gets its first vote.
        let lag = first.peers.iter().find(|peer| peer.node == node).and_then(|peer| peer.lag);
        let is_ready = self.connected.contains(&node) && lag.is_some_and(|lag| lag <= LAG_MAX);
        if !votes_first(node) && (!is_ready || applicant.role == RequestedRole::Learner) {
            return Ok(None);
        }
        // Choose how the node gets its vote. `predecessor` is a voter with its address, `lost`
        // finds a voter that has been silent for `after`, and `missed` is one that it cannot reach.
        let replace = |old| MemberChange::Replace { old, new: node, address: listed };
        let predecessor = voters.into_iter().find(|old| !(votes_first(*old) && votes_first(node)));
        let lost = |after| {
            first
                .members
                .iter()
                .copied()
                .find(|it| self.is_silent(*it) && self.silent_for(*it) >= after)
        };
        let missed = first.members.iter().find(|voter| !reaches(applicant, **voter));
        let change = match (predecessor, applicant.role, applicant.replace_after.zip(missed)) {
            (Some(old), ..) if self.is_silent(old) => Some(replace(old)),
            (Some(old), ..) => {
                return Err(Obstacle::SameAddress { old, address: address.into() });
            }
            // It votes in the first group already, so the other groups follow.
            _ if votes_first(node) => Some(MemberChange::Promote { node }),
            // A spare gets a vote only in place of a lost voter.
            (_, RequestedRole::Spare(after), _) => lost(after).map(replace),
            // The node is configured to replace a lost voter, and cannot reach one. It waits until
            // a voter has been silent for long enough.
            (.., Some((after, &missed))) => {
                Some(lost(after).map(replace).ok_or(Obstacle::VoterMissed { missed, after })?)
            }
            _ => Some(MemberChange::Promote { node }),
        };
        // A new voter must be reachable from a majority of the current voters.
        let voters = first.members.iter().filter_map(|voter| self.healer.applicants.get(voter));
        let is_reached =
            2 * voters.filter(|it| reaches(&it.last, node)).count() > first.members.len();
        if change.is_some() && !votes_first(node) && !is_reached {
            return Err(Obstacle::Unreached { address: address.into() });
        }
        Ok(change)
    }
}

/// Returns whether the node that sent this introduction reached `node` when it last dialled it.
fn reaches(sender: &Introduction, node: NodeId) -> bool {
    sender.dialled.as_ref().is_some_and(|nodes| nodes.contains(&node))
}

fn has(group: &GroupStatus, node: NodeId) -> bool {
    group.members.contains(&node) || group.learners.contains(&node)
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{GroupId, PeerStatus};

    use super::*;
    use crate::core::fixture::node;

    const SILENCE: u64 = 5;

    /// n1 leads. Node 9 introduces itself each second, and n3 had the address `c:1`.
    struct Leader {
        healer: Healer,
        now: u64,
        groups: Vec<GroupStatus>,
        connected: Vec<u64>,
        nine: Introduction,
        /// The voters that can dial node 9.
        diallers: Vec<u64>,
    }

    impl Leader {
        /// Each group has its voters and its learners.
        fn new(groups: &[(&[u64], &[u64])], address: &str, role: RequestedRole) -> Self {
            let group = |(voters, learners): &(&[u64], &[u64])| {
                let mut group = GroupStatus::new(GroupId::new(0), Role::Leader);
                group.members = voters.iter().copied().map(node).collect();
                group.learners = learners.iter().copied().map(node).collect();
                group.peers = vec![PeerStatus::new(node(9))];
                group.peers[0].lag = Some(0);
                group
            };
            let addresses = AddressBook::parse(&format!("n9 1 {address}"));
            let nine = Introduction { node: Some(node(9)), role, addresses, ..Default::default() };
            let (healer, groups) =
                (Healer::new(Duration::from_secs(SILENCE)), groups.iter().map(group).collect());
            Self { healer, now: 0, groups, connected: vec![1, 2, 9], nine, diallers: vec![1, 2] }
        }

        /// Returns the first change within `seconds`.
        fn run(&mut self, seconds: u64) -> Option<String> {
            let book = AddressBook::parse("n3 0 c:1\nn8 1 c:1");
            (0..seconds).find_map(|_| {
                self.now += 1;
                let now = Duration::from_secs(self.now);
                self.healer.hear(now, &self.nine);
                for voter in &self.diallers {
                    let addresses = AddressBook::parse(&format!("n{voter} 0 m{voter}:1"));
                    let (node, dialled) = (Some(node(*voter)), Some([node(9)].into()));
                    self.healer.hear(
                        now,
                        &Introduction { node, dialled, addresses, ..Default::default() },
                    );
                }
                let connected = self.connected.iter().copied().map(node).collect();
                Some(self.healer.plan(now, &self.groups, &connected, &book)?.1.to_string())
            })
        }
    }

    const WITH_LEARNER: (&[u64], &[u64]) = (&[1, 2, 3], &[9]);

    #[test]
    fn a_node_is_added_as_a_learner_and_votes_when_it_has_caught_up() {
        let mut leader = Leader::new(&[(&[1, 2, 3], &[])], "d:1", RequestedRole::Voter);
        assert_eq!(leader.run(99), None, "a removed node does not wait");
        leader.nine.is_waiting = true;
        assert_eq!(leader.run(1).unwrap(), "add n9 as a learner");
        let mut leader = Leader::new(&[WITH_LEARNER], "d:1", RequestedRole::Voter);
        leader.groups[0].peers[0].lag = Some(LAG_MAX + 1);
        assert_eq!(leader.run(99), None);
        leader.groups[0].peers[0].lag = Some(LAG_MAX);
        assert_eq!(leader.run(1).unwrap(), "promote n9");
        assert_eq!(Leader::new(&[WITH_LEARNER], "c:1", RequestedRole::Learner).run(99), None);
    }

    #[test]
    fn a_member_that_any_node_reaches_is_never_replaced() {
        for (address, role) in
            [("c:1", RequestedRole::Voter), ("d:1", RequestedRole::Spare(Duration::ZERO))]
        {
            let mut leader = Leader::new(&[WITH_LEARNER], address, role);
            leader.connected.push(3);
            assert_eq!(leader.run(99), None);
            leader.connected.pop();
            leader.nine.connected.insert(node(3));
            assert_eq!(leader.run(99), None);
            leader.nine.connected.clear();
            assert_eq!(leader.run(SILENCE - 1), None);
            assert_eq!(leader.run(1).unwrap(), "replace n3 by n9");
        }
    }

    #[test]
    fn a_spare_waits_for_its_time_within_one_term() {
        let spare = RequestedRole::Spare(Duration::from_secs(60));
        let mut leader = Leader::new(&[WITH_LEARNER], "d:1", spare);
        assert_eq!(leader.run(59), None);
        leader.groups[0].term += 1;
        assert_eq!(leader.run(60), None);
        assert_eq!(leader.run(1).unwrap(), "replace n3 by n9");
    }

    #[test]
    fn a_node_that_most_voters_cannot_dial_gets_no_vote() {
        for address in ["c:1", "d:1"] {
            let mut leader = Leader::new(&[WITH_LEARNER], address, RequestedRole::Voter);
            leader.diallers.pop();
            assert_eq!(leader.run(99), None);
            assert!(leader.healer.notes().any(|(_, note)| note.contains("cannot dial")));
        }
    }

    #[test]
    fn a_newcomer_may_replace_a_silent_voter_instead_of_adding_a_vote() {
        let mut leader = Leader::new(&[WITH_LEARNER], "d:1", RequestedRole::Voter);
        leader.nine.replace_after = Some(Duration::from_secs(60));
        leader.nine.dialled = Some([1, 2].map(node).into());
        assert_eq!(leader.run(60), None);
        assert_eq!(leader.run(1).unwrap(), "replace n3 by n9");
        leader.nine.dialled = Some([1, 2, 3].map(node).into());
        assert_eq!(leader.run(1).unwrap(), "promote n9");
    }

    #[test]
    fn only_a_new_voter_displaces_the_one_whose_address_it_gets() {
        let mut leader = Leader::new(&[(&[1, 2, 3, 9], &[])], "c:1", RequestedRole::Voter);
        assert_eq!(leader.run(99), None);
        leader.nine.is_new = true;
        assert_eq!(leader.run(1).unwrap(), "remove n3");
        leader.groups[0].members.remove(2);
        leader.groups[0].learners.push(node(8));
        assert_eq!(leader.run(99).unwrap(), "remove n8");
    }

    #[test]
    fn interrupted_changes_are_completed() {
        let (replaced, spare): ((&[u64], &[u64]), _) =
            ((&[1, 2, 9], &[]), RequestedRole::Spare(Duration::MAX));
        let next =
            |groups: &[_], address, role| Leader::new(groups, address, role).run(99).unwrap();
        assert_eq!(
            next(&[replaced, WITH_LEARNER], "c:1", RequestedRole::Voter),
            "replace n3 by n9"
        );
        assert_eq!(next(&[replaced, WITH_LEARNER], "d:1", spare), "promote n9");
        assert_eq!(next(&[replaced, (&[1, 2, 3, 9], &[])], "d:1", spare), "remove n3");
        // The disk was lost again before n8 could replace n3.
        assert_eq!(next(&[(&[1, 2, 3], &[8, 9])], "c:1", RequestedRole::Voter), "remove n8");
    }
}
