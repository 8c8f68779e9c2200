//! The driver under test and its per-seed configuration.

use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_storage::Tag;

use super::quorum::votes::Votes;
use super::swarm::Swarm;
use super::watched::{Opener, Opens};

/// The setup drawn from a seed: driver configuration, nodes, workload and faults.
#[derive(Debug)]
pub struct Group {
    pub(super) opens: Box<dyn Opens>,
    pub(super) swarm: Swarm,
    /// The vote checker, for the quorum driver only.
    pub(super) votes: Option<Votes>,
    /// A planned power cut at a specific effect of one node.
    pub(super) crash: Option<Crash>,
    /// Maps a tag to the entry's original term, if leaders count replicas only in their own term.
    pub(super) term_of: Option<fn(Tag) -> Option<u64>>,
}

/// A power cut after a node's effect number `at`. An effect is a send, a log write or a log sync.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crash {
    pub(super) machine_index: usize,
    pub(super) at: u64,
}

/// A driver to be simulated.
pub trait Subject {
    /// Draws the setup of one run from `rng`.
    fn draw(&self, rng: &mut fastrand::Rng) -> Group;
}

/// The production Raft driver.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftSubject;

impl Subject for RaftSubject {
    fn draw(&self, rng: &mut fastrand::Rng) -> Group {
        let (swarm, tuning) = Swarm::draw(rng);
        let mut config = RaftConfig::default();
        config.election_timeout = swarm.timeout;
        config.heartbeat_interval = swarm.timeout / 5;
        config.batches_in_flight = tuning.batches_in_flight;
        config.catch_up_bytes = tuning.catch_up_bytes;
        config.cache_bytes = 16 << 10;
        Group {
            opens: Box::new(Opener::of_terms(|_| RaftDriver, config)),
            swarm,
            votes: None,
            crash: None,
            term_of: Some(|tag| tag.0.first_chunk().map(|term| u64::from_be_bytes(*term))),
        }
    }
}
