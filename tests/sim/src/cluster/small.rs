//! Small clusters with frequent faults, for the [short runs](crate::short_run) of an application.

use super::quorum::QuorumSubject;
use super::subject::{Group, RaftSubject, Subject};
use super::swarm::{Kind, MS, Swarm};
use crate::short_run::{LIST_MAX, ShortRun};

/// The faults that decide which commands a node applies again, and from which state.
const KINDS: [Kind; 10] = [
    Kind::Kill,
    Kind::Close,
    Kind::PowerCut,
    Kind::PowerCut,
    Kind::ArmedPowerCut,
    Kind::Blackout,
    Kind::Partition,
    Kind::Isolation,
    Kind::Storm,
    Kind::Pause,
];

/// Ends the fault phase of a run in which the faults let too few commands through.
const TIMEOUTS_MAX: u32 = 20;

/// Three Raft nodes, and a spare one if the members change.
#[derive(Debug)]
pub(crate) struct SmallRaft;

impl Subject for SmallRaft {
    fn draw(&self, rng: &mut fastrand::Rng) -> Group {
        let mut group = RaftSubject.draw(rng);
        let swarm = &mut group.swarm;
        swarm.operator_interval = rng.bool().then(|| swarm.timeout / 3);
        (swarm.founders, swarm.nodes) = (3, 3 + usize::from(swarm.operator_interval.is_some()));
        shorten(swarm);
        group
    }
}

/// Honest validators, and a spare one if the members change.
#[derive(Debug)]
pub(crate) struct SmallQuorum;

impl Subject for SmallQuorum {
    fn draw(&self, rng: &mut fastrand::Rng) -> Group {
        let mut group = QuorumSubject::small().draw(rng);
        shorten(&mut group.swarm);
        group
    }
}

fn shorten(swarm: &mut Swarm) {
    ShortRun::tune(&mut swarm.settings);
    swarm.settings.forward = true;
    (swarm.clients, swarm.list_max, swarm.registers) = (2, LIST_MAX, false);
    swarm.think = swarm.timeout / 5;
    (swarm.kinds, swarm.fault_interval) = (KINDS.into(), swarm.timeout);
    swarm.fault_phase = swarm.timeout * TIMEOUTS_MAX;
    // Over a pause of days, drift would set the clocks further apart than validators tolerate.
    (swarm.clock_ppm, swarm.sync_max) = (0, MS * 3);
    (swarm.heals_majority_only, swarm.last_blackout) = (false, false);
}
