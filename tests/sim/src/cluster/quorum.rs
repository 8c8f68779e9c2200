//! Simulation of the quorum driver: per-seed configuration and Byzantine scenarios.

pub(super) mod byzantine;
mod counterfeit;
mod forgery;
mod genesis;
mod keyring;
mod scenario;
pub(super) mod votes;

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use quorate_certificate::{FaultModel, Scheme};
use quorate_driver_quorum::simulation::Signatures;
use quorate_driver_quorum::{QuorumConfig, QuorumDriver};
use quorate_replicator::NodeId;

use super::subject::{Crash, Group, Subject};
use super::swarm::{Kind, MS, Swarm};
use super::watched::Opener;
use byzantine::ByzantineConfig;
pub(super) use genesis::DRIFT_MS;
use genesis::genesis;
pub(super) use keyring::Keyring;
pub use scenario::{Control, Scenario};
use votes::Votes;
use votes::VotesConfig;

/// The maximum number of nodes in a run that changes validators.
const NODES_MAX: u64 = 8;

/// The fault phase ends after this many messages.
const MESSAGES_MAX: u64 = 3_000;

/// The maximum number of frames in a list.
const LIST_MAX: usize = 128;

/// The production quorum driver, simulated alongside Byzantine validators.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumSubject {
    scenario: Option<Scenario>,
    control: Control,
    crash: Option<Crash>,
    /// Whether to use as few nodes and signatures as will do.
    is_small: bool,
}

impl QuorumSubject {
    /// Creates a subject that runs `scenario`, or lets the seed pick one if it is `None`.
    pub const fn new(scenario: Option<Scenario>) -> Self {
        Self { scenario, control: Control::None, crash: None, is_small: false }
    }

    /// Creates a subject with a negative control.
    pub const fn broken(scenario: Scenario, control: Control) -> Self {
        Self { scenario: Some(scenario), control, crash: None, is_small: false }
    }

    /// Creates a short run of four honest validators. The only fault is a power cut of the
    /// validator at `machine_index` after `at` effects.
    pub const fn crashing(machine_index: usize, at: u64) -> Self {
        let (scenario, crash) = (Some(Scenario::Blackouts), Some(Crash { machine_index, at }));
        Self { scenario, control: Control::None, crash, is_small: false }
    }

    /// Creates a subject with few validators, which are all honest.
    pub(super) const fn small() -> Self {
        Self { is_small: true, ..Self::new(Some(Scenario::Swarm)) }
    }
}

impl Subject for QuorumSubject {
    fn draw(&self, rng: &mut fastrand::Rng) -> Group {
        let any = Scenario::ALL[rng.usize(..Scenario::ALL.len())];
        let asked = self.scenario.unwrap_or(any);
        let changes = asked == Scenario::Changes
            || (self.scenario.is_none() || self.is_small) && rng.u8(..4) == 0;
        let scenario = match asked {
            Scenario::Changes => Scenario::ALL[rng.usize(..Scenario::ALL.len() - 1)],
            asked => asked,
        };
        let (mut swarm, _) = Swarm::draw(rng);
        let model = match rng.u8(..4) {
            0 if !scenario.has_byzantine_nodes()
                && self.control == Control::None
                && self.crash.is_none() =>
            {
                FaultModel::Crash
            }
            _ => FaultModel::Byzantine,
        };
        let nodes = match (scenario, model) {
            _ if self.crash.is_some() => 4,
            (_, FaultModel::Crash) if self.is_small => 3,
            _ if self.is_small => 4,
            (Scenario::Swarm | Scenario::Blackouts, _) => [1, 2, 3, 4, 4, 5, 7][rng.usize(..7)],
            // Start with few founders, which lose their disks after other nodes have joined.
            (Scenario::LostDisks, FaultModel::Byzantine) if changes => {
                [1, 1, 2, 3, 4][rng.usize(..5)]
            }
            (_, FaultModel::Crash) => [3, 3, 5, 7][rng.usize(..4)],
            _ => [4, 4, 4, 5, 7][rng.usize(..5)],
        };
        let tolerated = model.tolerates(nodes) as usize;
        let byzantine_nodes = match self.control {
            _ if !scenario.has_byzantine_nodes() => 0,
            Control::TooManyLiars => tolerated + 1,
            _ => 1 + rng.usize(..tolerated),
        };
        let mut all: Vec<_> = (1..=nodes).map(NodeId::new).collect();
        let founders = all.clone();
        rng.shuffle(&mut all);
        let mut byzantine_nodes: BTreeSet<_> = all.into_iter().take(byzantine_nodes).collect();
        // A lost disk counts as one of the tolerated faults. The crash model allows at most one.
        let losses = match model {
            FaultModel::Crash => tolerated.min(1),
            FaultModel::Byzantine if scenario == Scenario::LostDisks => tolerated.max(1),
            FaultModel::Byzantine => tolerated.saturating_sub(byzantine_nodes.len()),
        };
        tune(scenario, rng, &mut swarm, nodes as usize, losses);
        let twins = if scenario == Scenario::Twins { byzantine_nodes.len() } else { 0 };
        let mut all = nodes;
        if changes {
            all = (nodes + if self.is_small { 1 } else { rng.u64(1..=3) }).min(NODES_MAX);
            swarm.operator_interval = Some(swarm.timeout / [2, 4, 8][rng.usize(..3)]);
            // `LyingPeer` runs are already extended for snapshots, which is enough for changes.
            if scenario != Scenario::LyingPeer {
                swarm.fault_phase *= 3;
                swarm.messages_max *= 2;
            }
            // Nodes that join later can be Byzantine too, except as twins: those need their second
            // machine from the start.
            let comes = (nodes + 1..=all).map(NodeId::new);
            let lies = comes.filter(|_| scenario.has_byzantine_nodes() && rng.u8(..4) == 0);
            byzantine_nodes.extend(lies.filter(|_| scenario != Scenario::Twins));
        }
        let ids: Vec<_> = (1..=all).map(NodeId::new).collect();
        swarm.nodes = ids.len() + twins;
        if self.crash.is_some() {
            swarm.kinds.clear();
            (swarm.fault_phase, swarm.think, swarm.last_blackout) = (MS * 400, MS * 40, false);
        }
        swarm.stays_broken =
            tolerated.saturating_sub(byzantine_nodes.len()).min(if losses > 0 { 0 } else { 3 });
        swarm.heals_majority_only &= swarm.stays_broken > 0;

        let schemes = changes && !self.is_small && rng.u8(..4) == 0;
        let scheme = match rng.u8(..32) {
            // These runs put signatures into decided batches, so replay needs deterministic ones.
            _ if changes || self.is_small || scenario == Scenario::Invent => Scheme::Ed25519,
            0 => Scheme::Hybrid,
            1 => Scheme::MlDsa65,
            _ => Scheme::Ed25519,
        };
        // Validators log more per height than just the batch. Without a lower bound they would
        // checkpoint at every height, which would dominate the run time.
        let least = if scheme == Scheme::Ed25519 && !schemes { 16 << 10 } else { 256 << 10 };
        swarm.settings.checkpoint_bytes = match scenario {
            // Aim for several checkpoints while a node is absent.
            Scenario::LyingPeer => least / 8,
            _ => swarm.settings.checkpoint_bytes.max(least),
        };
        let keys: Vec<_> = (1..=all).map(|number| keyring::key(scheme, number)).collect();
        let (first, _) = keys.split_at(founders.len());
        // Signature verification dominates short runs, so the nodes usually share its results.
        let is_thorough = !self.is_small && rng.u8(..16) == 0;
        let signatures = (!is_thorough).then(Signatures::default);
        let mut config = QuorumConfig::default();
        let timeout = swarm.timeout;
        config.propose_timeout = timeout / [5, 10][rng.usize(..2)];
        config.prevote_timeout = timeout / [10, 20][rng.usize(..2)];
        config.precommit_timeout = config.prevote_timeout;
        config.timeout_delta = timeout / [10, 20][rng.usize(..2)];
        config.timeout_max = timeout;
        config.rebroadcast_interval = timeout / [3, 6][rng.usize(..2)];
        let rotate_every = [1, 3, 20, 1000][rng.usize(..4)];
        let mut genesis = genesis(7, model, scheme, first);
        genesis = genesis.with_rotate_every(NonZeroU64::new(rotate_every).expect("it is nonzero"));
        if scenario == Scenario::Invent && self.control != Control::NoSignatures {
            genesis = genesis.with_signed_frames();
        }
        let own = ids.iter().copied().zip(keys.clone());
        let keyring = Keyring::new(genesis.clone(), own, signatures);
        let lies = ByzantineConfig {
            scenario,
            chain: genesis.chain(0),
            foreign: self::genesis(8, model, scheme, first).chain(0),
            keyring: keyring.clone(),
            founders: genesis.validators().clone(),
            nodes: ids.clone(),
            colludes: self.control == Control::TooManyLiars,
        };
        let votes = Votes::new(VotesConfig {
            scenario,
            control: self.control,
            genesis,
            nodes: ids,
            founders,
            byzantine_nodes,
            losses,
            keyring: keyring.clone(),
            schemes,
            audits_all: is_thorough || changes || scenario == Scenario::LyingPeer,
        });
        let driver =
            move |node| QuorumDriver::with_setups(keyring.setup(node).map(|setup| (node, setup)));
        let opener = Opener::of_votes(driver, config, lies);
        Group {
            opens: Box::new(opener),
            swarm,
            term_of: None,
            votes: Some(votes),
            crash: self.crash,
        }
    }
}

/// Adapts the run parameters to the quorum driver.
fn tune(
    scenario: Scenario,
    rng: &mut fastrand::Rng,
    swarm: &mut Swarm,
    nodes: usize,
    losses: usize,
) {
    (swarm.founders, swarm.operator_interval) = (nodes, None);
    swarm.timeout = MS * [500, 1000][rng.usize(..2)];
    swarm.fault_phase = swarm.timeout * (3 + rng.u32(..5));
    swarm.messages_max = MESSAGES_MAX;
    swarm.list_max = swarm.list_max.min(LIST_MAX);
    swarm.fault_interval = swarm.timeout / [1, 2, 4][rng.usize(..3)];
    swarm.think = MS * [10, 30, 60][rng.usize(..3)];
    swarm.settings.forward = true;
    // The journals of a few rounds with long signatures must fit into the first half of a segment.
    swarm.settings.log.segment_bytes = 1 << 20;
    swarm.settings.log.pinned_bytes_max = 8 << 20;
    // A frame forwarded to a Byzantine node may be duplicated.
    swarm.keeps_contract &= !scenario.has_byzantine_nodes();
    swarm.heals_majority_only = rng.u8(..3) == 0;
    let is_lost = |kind: &Kind| matches!(kind, Kind::Wipe | Kind::Corruption);
    swarm.kinds.retain(|kind| *kind != Kind::Duel && (losses > 0 || !is_lost(kind)));
    match scenario {
        Scenario::Blackouts => {
            swarm.kinds = vec![Kind::Blackout, Kind::Blackout, Kind::PowerCut, Kind::ArmedPowerCut];
            swarm.fault_interval = swarm.timeout / 3;
            swarm.last_blackout = true;
        }
        Scenario::LostDisks if losses > 0 => {
            swarm.kinds.extend([Kind::Wipe; 12]);
            swarm.heals_majority_only = false;
        }
        Scenario::LyingPeer => {
            // Half of all faults keep a node down until the others have trimmed the log it needs.
            swarm.kinds.extend(vec![Kind::Absence; swarm.kinds.len().max(1)]);
            swarm.settings.retain_bytes = 0;
            swarm.think = swarm.timeout / 10;
            swarm.fault_phase *= 3;
            swarm.messages_max *= 3;
        }
        _ => {}
    }
}
