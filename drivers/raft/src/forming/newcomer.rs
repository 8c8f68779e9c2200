//! Decides the id of a node whose data directory is empty.
//!
//! The node takes a founder's id only if the permit to found a cluster is valid, the node has that
//! founder's address, all founders answer, and it has heard of no existing cluster. Otherwise it
//! can only join, under a new id. The engine founds the cluster only together with all founders.
//!
//! To *found* a cluster is to create it; the *founders* are the nodes configured to do so.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use quorate_replicator::{NodeId, planted};

use super::addresses::AddressBook;
use super::introduction::Introduction;

/// The ids of nodes that join. Random ids need no agreement. If two nodes draw the same one, the
/// engine admits only the directory that it has asked first.
const JOINING_IDS: Range<u64> = 10_000..100_000;

/// A node with an empty data directory.
#[derive(Debug)]
pub struct Newcomer {
    /// What this process says about itself.
    own: Introduction,
    /// The addresses of the founders, in the order of their ids.
    founders: Vec<String>,
    /// The last introduction of a member.
    member: Option<Introduction>,
    /// A node that joins a cluster, and so proves that there is one.
    joining: Option<NodeId>,
    /// Whether a node of a founded cluster has probed this address.
    is_probed: bool,
    /// The address that its operator has named, and whether another process has dialled it.
    advertised: Option<String>,
    is_dialled: bool,
}

/// How a newcomer begins.
#[derive(Debug, PartialEq, Eq)]
pub struct Enrolment {
    /// Its id.
    pub node: NodeId,
    /// The founders for its engine. It is one of them, or waits to be added.
    pub founders: Vec<NodeId>,
    /// The addresses of its peers.
    pub addresses: AddressBook,
    /// The founding that it joins, if it is known.
    pub founding: Option<u64>,
}

/// Why a node with an empty data directory can neither join nor found a cluster yet. The message
/// says what the node waits for.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct EnrolmentError(Delay);

/// The causes of an [`EnrolmentError`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Delay {
    /// The members at these two addresses belong to different clusters.
    #[error(
        "the cluster is split: {one} and {other} continue different histories; stop the wrong one, \
         or name the right one with --join"
    )]
    Split { one: String, other: String },
    /// Another node has different group settings. Each pair is
    /// `(shard.groups, shard.added_groups)`.
    #[error(
        "another node has shard.groups = {} and shard.added_groups = {}, and this one {} and {}; \
         give all nodes the same settings",
        .theirs.0, .theirs.1, .own.0, .own.1
    )]
    OtherGroups { theirs: (u32, u32), own: (u32, u32) },
    /// The node finds no cluster, and may not found one. `failures` has the error message of each
    /// failed attempt to introduce itself to another node.
    #[error(
        "this node has no data and finds no cluster to join, and {obstacle}{}",
        .failures.iter().flat_map(|failure| ["; ", failure.as_str()]).collect::<String>()
    )]
    NoCluster { obstacle: Obstacle, failures: Vec<String> },
}

/// Why a newcomer does not found a cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    /// Another node is joining a cluster, which proves that one exists.
    #[error("{node} is joining one, so it founds none")]
    Joining { node: NodeId },
    /// A node of an existing cluster has contacted this address.
    #[error(
        "a restored or recovered one runs elsewhere, so it founds none; to join that, name it with \
         --join"
    )]
    Probed,
    /// The permit, which is the deadline for creating the cluster, is missing or has expired.
    #[error(
        "its secret does not permit a founding, or no longer; for a new cluster, run `quorate \
         init-cluster` again"
    )]
    NoPermit,
    /// This node has none of the founders' addresses.
    #[error("no address of a founder leads to it (behind NAT, set --advertise)")]
    NoFounder,
    /// Some founder has not answered.
    #[error("all founders are needed to found one")]
    FoundersMissing,
    /// This node has two of the founders' addresses, so its id is ambiguous.
    #[error("both {one} and {other} lead to it")]
    TwoAddresses { one: String, other: String },
}

/// Returns the ids of this many founders. There is at least one, because a node without any
/// founds a cluster alone.
pub fn founder_ids(count: usize) -> Vec<NodeId> {
    (1..=count.max(1) as u64).map(NodeId::new).collect()
}

impl Newcomer {
    /// `own` is this node's introduction, which has no node id yet.
    pub const fn new(own: Introduction, founders: Vec<String>) -> Self {
        Self {
            own,
            founders,
            member: None,
            joining: None,
            is_probed: false,
            advertised: None,
            is_dialled: false,
        }
    }

    /// Sets the address at which others reach this node. Behind a NAT, the node may be unable to
    /// dial that address itself.
    pub fn advertise(&mut self, address: String) {
        self.advertised = Some(address);
    }

    /// Takes in the introduction of a process that has dialled this one.
    pub fn hear_dialler(&mut self, theirs: &Introduction) {
        self.is_dialled |= theirs.process != self.own.process;
        self.hear(theirs);
    }

    /// Takes in an introduction or an answer.
    pub fn hear(&mut self, theirs: &Introduction) {
        if !theirs.members.is_empty() {
            self.member = Some(theirs.clone());
        }
        self.is_probed |= theirs.founding.is_some();
        let is_joining = |node: &NodeId| node.number() > self.founders.len() as u64;
        self.joining = theirs.node.filter(is_joining).or(self.joining);
    }

    /// Decides whether this node joins or founds a cluster, and under which id.
    ///
    /// `answers` has the result of dialling each address: an introduction, in which the other node
    /// describes itself and its cluster. Pass each to [`hear`](Self::hear) first. `may_found` says
    /// whether the permit to create a cluster is valid.
    ///
    /// # Errors
    ///
    /// What the node waits for.
    pub fn decide(
        &self,
        answers: &BTreeMap<String, Result<Introduction, impl Display>>,
        may_found: bool,
        random: &mut fastrand::Rng,
    ) -> Result<Enrolment, EnrolmentError> {
        let founders = founder_ids(self.founders.len());
        // Among the answers from members of a cluster, prefer the one with the newest member list.
        // All of them must belong to the same cluster.
        let members = answers.iter().filter_map(|(at, answer)| Some((at, answer.as_ref().ok()?)));
        let mut members = members.filter(|(_, it)| !it.members.is_empty());
        let asked = members.clone().max_by_key(|(_, it)| (it.founding.is_some(), it.listed_at));
        if let Some((one, member)) = asked
            && let Some((other, _)) = members.find(|(_, it)| it.is_foreign_to(member))
        {
            return Err(EnrolmentError(Delay::Split { one: one.clone(), other: other.clone() }));
        }
        // A cluster exists, so join it under a random id that no member has.
        if let Some(member) = asked.map(|(_, member)| member).or(self.member.as_ref()) {
            self.check_groups(member)?;
            let mut ids = std::iter::repeat_with(|| NodeId::new(random.u64(JOINING_IDS)));
            let node = ids.find(|id| !member.members.contains(id)).expect("the ids never end");
            return Ok(Enrolment {
                node,
                founders,
                addresses: member.addresses.clone(),
                founding: member.founding,
            });
        }
        // No member has answered. Find out which of the founders' addresses lead to this process.
        let answer = |address: &String| answers.get(address)?.as_ref().ok();
        // Trust the advertised address once another process has dialled this one, because founders
        // dial only the founders' addresses. A single founder cannot wait for that.
        let advertised =
            self.advertised.as_ref().filter(|_| self.is_dialled || founders.len() == 1);
        let is_own = |address: &&String| match answer(address) {
            Some(answer) => answer.process == self.own.process,
            None => advertised == Some(address),
        };
        let listed = || founders.iter().copied().zip(&self.founders);
        let own: Vec<_> = listed().filter(|(_, address)| is_own(address)).collect();
        let obstacle = match (&own[..], self.joining) {
            (_, Some(node)) => Obstacle::Joining { node },
            _ if self.is_probed => Obstacle::Probed,
            _ if !may_found => Obstacle::NoPermit,
            ([], _) => Obstacle::NoFounder,
            ([(node, _)], _) => {
                let founders = listed().filter(|(_, it)| answer(it).is_some() || is_own(it));
                let founders: Vec<_> = founders.map(|(node, _)| node).collect();
                let are_all = founders.len() == self.founders.len();
                // A deliberate bug that tests can switch on, to check that they detect it.
                planted!(FoundsWithSome, are_all = true);
                if are_all {
                    answers.values().flatten().try_for_each(|theirs| self.check_groups(theirs))?;
                    let addresses = AddressBook::of_founders(&self.founders);
                    return Ok(Enrolment { node: *node, founders, addresses, founding: None });
                }
                Obstacle::FoundersMissing
            }
            ([(_, one), (_, other), ..], _) => {
                Obstacle::TwoAddresses { one: (*one).clone(), other: (*other).clone() }
            }
        };
        let errors = answers.values().filter_map(|answer| answer.as_ref().err());
        let failures = errors.map(ToString::to_string).collect();
        Err(EnrolmentError(Delay::NoCluster { obstacle, failures }))
    }

    /// A data directory keeps its number of groups, so a wrong one must not be stored.
    fn check_groups(&self, theirs: &Introduction) -> Result<(), EnrolmentError> {
        let ((home, added), (own_home, own_added)) = (theirs.groups, self.own.groups);
        if own_home == home && own_added >= added {
            return Ok(());
        }
        Err(EnrolmentError(Delay::OtherGroups { theirs: theirs.groups, own: self.own.groups }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::node;

    fn empty(process: u64) -> Introduction {
        Introduction { process, groups: (1, 0), ..Introduction::default() }
    }

    /// Decides for process 2, given the answers at the three founders' addresses.
    fn decide(
        answers: [Option<Introduction>; 3],
        may_found: bool,
    ) -> Result<NodeId, EnrolmentError> {
        let founders = ["a:1", "b:1", "c:1"].map(String::from);
        let mut newcomer = Newcomer::new(empty(2), founders.to_vec());
        answers.iter().flatten().for_each(|answer| newcomer.hear(answer));
        let answers = founders.into_iter().zip(answers.map(|answer| answer.ok_or("down")));
        let decided = newcomer.decide(&answers.collect(), may_found, &mut fastrand::Rng::new());
        decided.map(|enrolment| enrolment.node)
    }

    #[test]
    fn founding_needs_all_founders_the_permit_and_a_founders_address() {
        let all = || [1, 2, 3].map(|process| Some(empty(process)));
        assert_eq!(decide(all(), true), Ok(node(2)));
        let refusal = |answers, may_found| decide(answers, may_found).unwrap_err().to_string();
        assert!(refusal(all(), false).contains("does not permit"));
        assert!(refusal([Some(empty(1)), Some(empty(2)), None], true).ends_with("found one; down"));
        assert!(refusal([1, 4, 3].map(|it| Some(empty(it))), true).contains("no address"));
        assert!(refusal([1, 2, 2].map(|it| Some(empty(it))), true).contains("both b:1 and c:1"));
        let other = Introduction { groups: (4, 0), ..empty(1) };
        assert!(
            refusal([Some(other), Some(empty(2)), Some(empty(3))], true).contains("groups = 4")
        );
    }

    #[test]
    fn an_empty_founder_never_takes_its_place_in_an_existing_cluster() {
        let members = [1, 2, 3].map(node).into();
        let member = Introduction { node: Some(node(1)), members, ..empty(1) };
        let joined = decide([Some(member), Some(empty(2)), Some(empty(3))], true).unwrap();
        assert!(JOINING_IDS.contains(&joined.number()));
        let joining = Introduction { node: Some(joined), ..empty(1) };
        let refusal =
            decide([Some(joining), Some(empty(2)), Some(empty(3))], true).unwrap_err().to_string();
        assert!(refusal.contains("founds none"), "{refusal}");
    }

    #[test]
    fn advertised_address_counts_once_the_node_is_dialled_unless_another_one_answers_there() {
        let founders = ["a:1", "b:1"].map(String::from);
        let mut newcomer = Newcomer::new(empty(2), founders.to_vec());
        newcomer.advertise("b:1".into());
        let decide = |newcomer: &Newcomer, at_own| {
            let answers = founders.clone().into_iter().zip([Ok(empty(1)), at_own]).collect();
            newcomer.decide(&answers, true, &mut fastrand::Rng::new()).ok().map(|it| it.node)
        };
        assert_eq!(decide(&newcomer, Err("down")), None);
        newcomer.hear_dialler(&empty(1));
        assert_eq!(decide(&newcomer, Err("down")), Some(node(2)));
        assert_eq!(decide(&newcomer, Ok(empty(3))), None);
    }
}
