//! Runs programs on the nodes of a cluster, or on one node with a real or a simulated disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate::status::MemberRole;
use quorate::testing::{Cluster, TokioClock};
use quorate::{Config, Health, MemberChange, Node, NodeBuilder, NodeId, builtin};

use super::super::results::Machine;
use super::programs::Program;
use crate::cluster::{MINUTE, start};

/// The program and the consent of each node's next start.
type Plans = Arc<Mutex<BTreeMap<NodeId, (Program, String)>>>;

pub(super) struct Site {
    plans: Plans,
    nodes: Nodes,
}

enum Nodes {
    Simulated(Box<Cluster>),
    Single(Box<Machine>, Option<Arc<Node>>),
    Real(Box<Config>, Option<Arc<Node>>, #[allow(dead_code, reason = "a guard")] tempfile::TempDir),
}

impl Site {
    pub(super) async fn simulated(driver: &str, size: u64, program: Program) -> Self {
        let plans = (1..=size).map(|id| (NodeId::new(id), (program, String::new())));
        let plans: Plans = Arc::new(Mutex::new(plans.collect()));
        let [programs, consents] = [(); 2].map(|()| Arc::clone(&plans));
        let builder = Cluster::builder(driver, size)
            .shards(move |id, shards| (programs.lock().unwrap()[&id].0.register)(shards))
            .configure(move |config| {
                let id = NodeId::new(config.node.id);
                config.node.consent.clone_from(&consents.lock().unwrap()[&id].1);
            });
        Self { plans, nodes: Nodes::Simulated(Box::new(start(builder).await)) }
    }

    /// Returns a single node whose stops lose nothing that it has written, like kills.
    pub(super) async fn on_simulated_disk(program: Program) -> Self {
        let nodes = Nodes::Single(Box::new(Machine::new("local")), None);
        let mut site = Self { plans: Plans::default(), nodes };
        site.start(NodeId::new(1), program, "").await.unwrap();
        site
    }

    pub(super) async fn real(driver: &str, program: Program) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::in_dir(folder.path());
        (config.driver.kind, config.log.segment_bytes) = (driver.into(), 8 << 20);
        // With this interval, only `Node::close` makes a last checkpoint.
        (config.log.spares, config.checkpoint.interval) = (1, 60 * MINUTE);
        let nodes = Nodes::Real(Box::new(config), None, folder);
        let mut site = Self { plans: Plans::default(), nodes };
        site.start(NodeId::new(1), program, "").await.unwrap();
        site
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.plans.lock().unwrap().keys().copied().collect()
    }

    pub(super) fn program(&self, id: NodeId) -> Program {
        self.plans.lock().unwrap()[&id].0
    }

    pub(super) fn node(&self, id: NodeId) -> Arc<Node> {
        match &self.nodes {
            Nodes::Simulated(cluster) => cluster.shared_node(id),
            Nodes::Single(_, node) | Nodes::Real(_, node, _) => node.clone().expect("it runs"),
        }
    }

    /// Starts a node after a crash, unless it is closed. Returns the refusal.
    pub(super) async fn start(
        &mut self,
        id: NodeId,
        program: Program,
        consent: &str,
    ) -> Result<(), String> {
        self.plans.lock().unwrap().insert(id, (program, consent.into()));
        match &mut self.nodes {
            Nodes::Simulated(cluster) => cluster.restart(id).await.map_err(|it| it.to_string())?,
            Nodes::Single(machine, node) => {
                machine.kill();
                machine.consent = consent.into();
                *node = Some(Arc::new(machine.open(program.register).await?));
            }
            Nodes::Real(config, node, _) => {
                if let Some(node) = node.take() {
                    node.backend().close().await.unwrap();
                }
                let data = &config.node.data_dir;
                if !consent.is_empty() {
                    std::fs::write(data.join("CONSENT"), format!("{consent}\n")).unwrap();
                }
                let builder =
                    NodeBuilder::new((**config).clone()).clock(Arc::new(TokioClock::new()));
                let opened = builder.shards((program.register)(builtin::shards())).open().await;
                *node = Some(Arc::new(opened.map_err(|it| it.to_string())?));
            }
        }
        self.until_ready(id).await
    }

    /// Stops a node with a real directory, and returns whether a rehearsal of `program` passes.
    pub(super) async fn rehearse(&mut self, program: Program) -> Option<bool> {
        let Nodes::Real(config, node, _) = &mut self.nodes else { return None };
        node.take()?.backend().close().await.unwrap();
        let machine = |_| (program.register)(builtin::shards()).build().0.into();
        let reports = quorate_host::Rehearsal::new(&config.node.data_dir, &machine).run();
        Some(reports.is_ok_and(|reports| reports[0].difference.is_none()))
    }

    /// Adds a learner. Returns its id, and its refusal.
    pub(super) async fn join(&mut self, program: Program) -> (NodeId, Result<(), String>) {
        let id = NodeId::new(self.ids().len() as u64 + 1);
        self.plans.lock().unwrap().insert(id, (program, String::new()));
        let Nodes::Simulated(cluster) = &mut self.nodes else { panic!("it has no transport") };
        cluster.join().await.unwrap();
        let change =
            MemberChange::Add { node: id, address: "memory:1".into(), role: MemberRole::Learner };
        let first = cluster.node(NodeId::new(1)).backend();
        first.admin().change_members(change, MINUTE).await.unwrap();
        (id, self.until_ready(id).await)
    }

    async fn until_ready(&self, id: NodeId) -> Result<(), String> {
        let node = self.node(id);
        match (node.ready(MINUTE).await, node.status().health) {
            (Err(_), Health::Faulted { cause }) => Err(cause),
            (Err(error), health) => panic!("{id}: {error}; {health}"),
            (Ok(()), _) => Ok(()),
        }
    }

    /// Returns the number of copies in a real directory.
    pub(super) fn copies(&self) -> usize {
        let Nodes::Real(config, ..) = &self.nodes else { return 0 };
        let names =
            std::fs::read_dir(&config.node.data_dir).unwrap().map(|it| it.unwrap().file_name());
        names.filter(|name| name.to_str().unwrap().starts_with("kept-")).count()
    }
}
