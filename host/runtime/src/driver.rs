//! An engine driver with its type erased, so that the host is compiled once for all drivers.

use std::time::Duration;

use quorate_driver_api::{Checkpointed, Engine, EngineDriver, Opening, Output};
use quorate_host_core::{CheckpointJob, CoreConfig, HandOver, HostCore, Start};
use quorate_replicator::{Capabilities, Env, GroupId, NodeId, OpenError};
use quorate_storage::{CheckpointMeta, Record, Recovered};

use crate::threads::waiters::{NoResponders, Waiters};

/// A driver together with its settings. The host calls it only to open a group.
pub(crate) trait ConfiguredDriver {
    /// See [`EngineDriver::NAME`].
    fn name(&self) -> &'static str;

    /// See [`EngineDriver::CAPABILITIES`].
    fn capabilities(&self) -> Capabilities;

    /// Opens an engine only to ask it something. Its output is discarded.
    fn probe(
        &self,
        env: &Env,
        group: GroupId,
        incarnation: [u8; 16],
        checkpoint: Option<CheckpointMeta>,
        log: Recovered,
    ) -> Result<Box<dyn Engine>, String>;

    /// Opens a core that serves requests.
    fn open(
        &self,
        config: CoreConfig,
        start: Start<'_>,
        now: Duration,
    ) -> Result<HostCore<Waiters>, OpenError>;

    /// Opens a core that only replays stored data. Its time starts at zero.
    fn replay(
        &self,
        config: CoreConfig,
        start: Start<'_>,
    ) -> Result<HostCore<NoResponders>, OpenError>;

    /// See [`EngineDriver::take_for_decided`].
    fn take_for_decided(&self, node: NodeId, log: &mut Recovered) -> Result<(), String>;

    /// See [`HandOver::found`].
    fn found(
        &self,
        left: HandOver,
        incarnation: [u8; 16],
    ) -> Result<(CheckpointJob, Vec<Record>), OpenError>;
}

/// The only implementation of [`ConfiguredDriver`].
pub(crate) struct Configured<'a, D: EngineDriver> {
    pub(crate) driver: &'a D,
    pub(crate) config: &'a D::Config,
}

impl<D: EngineDriver> ConfiguredDriver for Configured<'_, D> {
    fn name(&self) -> &'static str {
        D::NAME
    }

    fn capabilities(&self) -> Capabilities {
        D::CAPABILITIES
    }

    fn probe(
        &self,
        env: &Env,
        group: GroupId,
        incarnation: [u8; 16],
        checkpoint: Option<CheckpointMeta>,
        log: Recovered,
    ) -> Result<Box<dyn Engine>, String> {
        let checkpoint =
            checkpoint.map(|it| Checkpointed { index: it.index, mark: it.mark, state: it.state });
        let (node, members, seed) = (env.node, env.members.clone(), env.seed);
        let opening = Opening { group, node, members, incarnation, seed, checkpoint, log };
        self.driver.open(self.config, opening, &mut Output::default())
    }

    fn open(
        &self,
        config: CoreConfig,
        start: Start<'_>,
        now: Duration,
    ) -> Result<HostCore<Waiters>, OpenError> {
        HostCore::open(config, self.driver, self.config, start, now)
    }

    fn replay(
        &self,
        config: CoreConfig,
        start: Start<'_>,
    ) -> Result<HostCore<NoResponders>, OpenError> {
        HostCore::open(config, self.driver, self.config, start, Duration::ZERO)
    }

    fn take_for_decided(&self, node: NodeId, log: &mut Recovered) -> Result<(), String> {
        self.driver.take_for_decided(node, log)
    }

    fn found(
        &self,
        left: HandOver,
        incarnation: [u8; 16],
    ) -> Result<(CheckpointJob, Vec<Record>), OpenError> {
        left.found(self.driver, self.config, incarnation)
    }
}
