//! The state of the machines of a cluster that forms and heals itself.

use std::collections::{BTreeMap, BTreeSet};

use quorate_driver_raft::forming::{AddressBook, Healer, Introduction, Newcomer, RequestedRole};
use quorate_replicator::NodeId;

use super::swarm::{Kind, Swarm};

/// What the simulator adds to the machines of such a cluster.
#[derive(Debug)]
pub(super) struct Forming {
    pub(super) sites: Vec<Site>,
    /// The machine of each id that was ever taken.
    pub(super) machines: BTreeMap<NodeId, usize>,
    /// The members that a spare was asked to replace.
    pub(super) given_up: BTreeSet<NodeId>,
    /// Whether a founder has lost its disk during the founding, which can take an operator.
    pub(super) was_wiped_early: bool,
}

/// One machine.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) role: RequestedRole,
    /// Lost with the disk.
    pub(super) book: AddressBook,
    /// Whether the next start follows an enrolment.
    pub(super) is_enrolled: bool,
    pub(super) process: Option<Process>,
}

#[derive(Debug)]
pub(super) struct Process {
    /// That of its machine.
    pub(super) incarnation: u32,
    pub(super) own: Introduction,
    pub(super) newcomer: Option<Newcomer>,
    pub(super) healer: Healer,
    pub(super) answers: BTreeMap<String, Result<Introduction, String>>,
    /// Its membership change in flight.
    pub(super) call: u64,
}

impl Forming {
    /// Adapts `swarm`, and draws the roles of the further machines.
    pub(super) fn draw(swarm: &mut Swarm, rng: &mut fastrand::Rng) -> Self {
        swarm.founders = [3, 3, 3, 5][rng.usize(..4)];
        swarm.nodes = swarm.founders + rng.usize(..3);
        swarm.operator_interval = Some(swarm.timeout * 4);
        swarm.heals_majority_only = false;
        swarm.fault_phase *= 2;
        swarm.messages_max *= 2;
        let wipes = 1 + swarm.kinds.len() / 6;
        swarm.kinds.extend(std::iter::repeat_n(Kind::Wipe, wipes));
        swarm.kinds.push(Kind::Absence);
        let spare = RequestedRole::Spare(swarm.timeout * 3);
        let site = |index| Site {
            role: match index < swarm.founders {
                true => RequestedRole::Voter,
                false => {
                    [RequestedRole::Voter, RequestedRole::Voter, spare, RequestedRole::Learner]
                        [rng.usize(..4)]
                }
            },
            book: AddressBook::default(),
            is_enrolled: false,
            process: None,
        };
        let sites = (0..swarm.nodes).map(site).collect();
        Self { sites, machines: BTreeMap::new(), given_up: BTreeSet::new(), was_wiped_early: false }
    }

    pub(super) fn machine_of(&self, node: NodeId) -> Option<usize> {
        self.machines.get(&node).copied()
    }
}
