//! Runs a single node under each driver, and switches its data directory between them.

use std::sync::Arc;
use std::time::Duration;

use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate_driver_local::{Local, LocalConfig};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_host::{HostConfig, Hosted, SwitchError, SwitchOptions, SwitchReport};
use quorate_replicator::{
    ClusterId, Durability, Env, GroupId, MonotonicClock, NodeId, OpenError, StateMachine,
};
use quorate_storage::{DataDir, SimDisk};

use crate::checker::Checker;
use crate::node::{CLUSTER, Node, Settings, StartParams, machine};

/// The only node.
pub(crate) const NODE: NodeId = NodeId::new(1);

/// The driver that owns the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Local,
    Raft,
    Quorum,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Local, Self::Raft, Self::Quorum];

    const fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Raft => "raft",
            Self::Quorum => "quorum",
        }
    }
}

/// Returns the driver named in the MANIFEST, or `None` if that file is missing or unreadable.
pub(crate) fn active_driver(disk: &SimDisk) -> Option<Kind> {
    let identity = DataDir::peek(disk).ok().flatten()?;
    Kind::ALL.into_iter().find(|kind| kind.name() == identity.driver)
}

/// Evaluates an expression with the driver and configuration selected by `$kind`.
macro_rules! with_driver {
    ($drivers:expr, $kind:expr, |$driver:ident, $config:ident| $done:expr) => {
        match $kind {
            Kind::Local => {
                let ($driver, $config) = (Local, &$drivers.local);
                $done
            }
            Kind::Raft => {
                let ($driver, $config) = (RaftDriver, &$drivers.raft);
                $done
            }
            Kind::Quorum => {
                let ($driver, $config) = ($drivers.quorum.clone(), &$drivers.validating);
                $done
            }
        }
    };
}

/// All drivers, configured for a single node.
#[derive(Debug)]
pub(crate) struct Drivers {
    local: LocalConfig,
    raft: RaftConfig,
    quorum: QuorumDriver,
    validating: QuorumConfig,
}

impl Drivers {
    pub(crate) fn new(local: LocalConfig) -> Self {
        let mut raft = RaftConfig::default();
        raft.election_timeout = Duration::from_millis(100);
        raft.heartbeat_interval = Duration::from_millis(20);
        // A key is encoded as the scheme number followed by the secret.
        let key = SigningKey::from_bytes(&[vec![1], vec![7; 32]].concat())
            .expect("the key encoding is valid");
        let validator = Validator { node: NODE.number(), power: 1, key: key.public().clone() };
        let (model, scheme) = (FaultModel::Byzantine, Scheme::Ed25519);
        let genesis = Genesis::new(CLUSTER, model, scheme, 500, vec![validator]);
        let setup = Setup::new(genesis.expect("the genesis is valid"), Arc::new(key));
        let quorum = QuorumDriver::with_setups([(NODE, setup)]);
        Self { local, raft, quorum, validating: QuorumConfig::default() }
    }

    pub(crate) fn open(
        &self,
        kind: Kind,
        start_params: StartParams<'_>,
        now: Duration,
    ) -> Result<Node, OpenError> {
        with_driver!(self, kind, |driver, config| Node::open(&driver, config, start_params, now))
    }

    /// Switches a stopped node to another driver, as the operator command does. The backup goes to
    /// a temporary directory on the real file system, which is then deleted.
    pub(crate) fn switch(
        &self,
        (from, to): (Kind, Kind),
        disk: &SimDisk,
        settings: &Settings,
        checker: &Checker,
    ) -> Result<SwitchReport, SwitchError> {
        let backup = tempfile::tempdir().expect("a temporary directory can be created");
        let mut host = HostConfig::default();
        host.cluster = Some(ClusterId::new(CLUSTER));
        host.log = settings.log.clone();
        host.disk = Some(Arc::new(disk.clone()));
        let mut env = Env::new(NODE, "sim", Arc::new(MonotonicClock::new()), 1);
        (env.members, env.durability) = (vec![NODE], Durability::Disk);
        let mut options = SwitchOptions::default();
        options.backup = Some(backup.path().to_owned());
        let make =
            |_: GroupId| -> Box<dyn StateMachine> { machine(settings.register, Some(checker)).0 };
        let leaving = with_driver!(self, from, |driver, config| {
            Hosted::new(driver, host.clone()).leave(config, &env, &make, &options)
        })?;
        with_driver!(self, to, |driver, config| {
            Hosted::new(driver, host).take_over(config, &env, &make, leaving, &|| Ok(()))
        })
    }
}
