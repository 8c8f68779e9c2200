//! The processes of the cluster, and the operator's commands as the manual gives them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fmt, fs};

use quorate::Status;
use rustix::process::Signal;

use crate::common::process::{Cluster, Process, free_addresses};
use crate::common::writer::Observer;
use crate::common::{Ended, TestDir};

pub(super) const GROUPS: u32 = 2;
pub(super) const TENANT_NAME: &str = "tenant";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Driver {
    Local,
    Raft,
    Quorum,
}

impl Driver {
    fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Raft => "raft",
            Self::Quorum => "quorum",
        }
    }

    /// The number of nodes of a cluster that has grown.
    fn size(self) -> usize {
        match self {
            Self::Local => 1,
            Self::Raft => 3,
            Self::Quorum => 4,
        }
    }
}

pub(super) struct Deployment {
    running: BTreeMap<u64, Process>,
    /// The data directory of each member.
    members: BTreeMap<u64, PathBuf>,
    /// The nodes that have a configuration, but have not been added yet.
    spares: Vec<u64>,
    driver: Driver,
    /// The files of the last `init-cluster`.
    cluster: Cluster,
    /// The files of the earlier ones, which may hold the data directory of a member.
    retired: Vec<Cluster>,
    /// The backups, and the restored directories.
    store: TestDir,
    forks: u32,
}

impl Deployment {
    pub(super) fn found(driver: Driver) -> Self {
        let nodes: Vec<_> = (1..).take(driver.size()).collect();
        let cluster = init_cluster(&free_addresses(4), &nodes, driver, None).unwrap();
        let mut deployment = Self {
            running: BTreeMap::new(),
            members: nodes.iter().map(|node| (*node, data_dir(&cluster, *node))).collect(),
            spares: Vec::new(),
            driver,
            cluster,
            retired: Vec::new(),
            store: TestDir::new(),
            forks: 0,
        };
        deployment.start(&nodes);
        deployment
    }

    pub(super) fn driver(&self) -> Driver {
        self.driver
    }

    pub(super) fn members(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    /// Returns the configurations of the administrator and of the tenant.
    pub(super) fn client_files(&self) -> [PathBuf; 2] {
        let admin = self.cluster.client_of(&self.members());
        let tenant = format!("cluster/{TENANT_NAME}/members.toml");
        let tenant = self.cluster.place.write(&tenant, fs::read(&admin).unwrap());
        [admin, tenant]
    }

    /// Each timeline has a location of its own.
    pub(super) fn backup_location(&self) -> String {
        self.store.path(&format!("backups-{}", self.forks)).display().to_string()
    }

    pub(super) fn start(&mut self, nodes: &[u64]) {
        nodes.iter().for_each(|node| self.spawn(*node));
        for node in nodes {
            self.running.get_mut(node).unwrap().wait_for("is ready");
        }
    }

    pub(super) fn stop(&mut self, nodes: &[u64], signal: Signal) {
        let stopping: Vec<_> = nodes.iter().filter_map(|node| self.running.remove(node)).collect();
        stopping.iter().for_each(|process| process.signal(signal));
        for process in stopping {
            let (code, log) = process.end();
            assert_eq!(code, if signal == Signal::KILL { 137 } else { 0 }, "{log}");
        }
    }

    /// Waits until each member has applied all that is committed.
    pub(super) fn await_caught_up(&self) {
        let observer = Observer::new(&self.cluster.client_of(&self.members()));
        for group in 0..GROUPS as usize {
            observer.wait_for("caught up", |all| {
                let committed = all.iter().map(|status| status.groups[group].committed).max()?;
                let has_all = |status: &Status| status.groups[group].applied >= committed;
                (all.len() == self.members.len() && all.iter().all(has_all)).then_some(())
            });
        }
    }

    /// Backs up the state of `node`, and returns the id of the backup.
    pub(super) fn backup(&self, node: u64) -> String {
        let done = self.ask(&[node], &["backup", &self.backup_location(), "-o", "json"]);
        done.json()["id"].as_str().unwrap().into()
    }

    pub(super) fn restore(&mut self, arguments: &[String], driver: Driver) {
        super::trace(format_args!("restore {}", arguments.join(" ")));
        self.stop(&self.members(), Signal::KILL);
        self.forks += 1;
        let data = self.store.path(&format!("restored-{}", self.forks));
        let mut restore = command(&self.store);
        restore.args(["restore", "--driver", driver.name(), "--data-dir"]).arg(&data);
        restore.args(arguments);
        run(restore).unwrap();
        (self.driver, self.members) = (driver, [(1, data)].into());
        self.refound(driver).unwrap();
    }

    pub(super) fn recover(&mut self, survivor: u64) {
        self.stop(&self.members(), Signal::KILL);
        self.forks += 1;
        let arguments = ["recover", "--survivor", &format!("n{survivor}"), "--accept-data-loss"];
        run(at(&self.cluster, survivor, &arguments)).unwrap();
        self.members.retain(|node, _| *node == survivor);
        if self.driver == Driver::Quorum {
            self.driver = Driver::Local;
        }
        self.refound(self.driver).unwrap();
    }

    /// Removes all members but `node`, and switches its driver. After a refusal, the node runs
    /// with its old driver.
    pub(super) fn switch(&mut self, node: u64, to: Driver) -> Result<(), String> {
        let all = self.members();
        for other in all.iter().filter(|other| **other != node) {
            self.ask(&self.members(), &["member", "remove", &format!("n{other}")]);
            self.members.remove(other);
        }
        if all.len() > 1 {
            Observer::new(&self.cluster.client_of(&[node])).wait_for("alone", |all| {
                all.first()?.groups.iter().all(|group| group.members.len() == 1).then_some(())
            });
        }
        self.stop(&all, Signal::TERM);
        if self.driver == Driver::Quorum {
            run(at(&self.cluster, node, &["driver", "switch", "--to", "local"])).unwrap();
            self.driver = Driver::Local;
        }
        self.refound(to).inspect_err(|_| self.refound(self.driver).unwrap())
    }

    pub(super) fn grow(&mut self) {
        for node in std::mem::take(&mut self.spares) {
            self.spawn(node);
            self.running.get_mut(&node).unwrap().wait_for(&format!("n{node}"));
            let (verb, argument) = match self.driver {
                Driver::Quorum => ("approve", format!("cluster/n{node}/join.change")),
                _ => ("add", node_at(&self.cluster.addresses, node)),
            };
            self.ask(&self.members(), &["member", verb, &argument]);
            self.members.insert(node, data_dir(&self.cluster, node));
        }
        self.await_caught_up();
    }

    /// Stops the members, and verifies the data of one.
    pub(super) fn close(mut self) {
        let members = self.members();
        self.stop(&members, Signal::TERM);
        run(at(&self.cluster, members[0], &["verify"])).unwrap();
    }

    /// Starts a cluster with driver `to` from the data of the only member, which is stopped.
    fn refound(&mut self, to: Driver) -> Result<(), String> {
        let (&founder, data) = self.members.first_key_value().unwrap();
        let spares: Vec<_> = (1..).filter(|node| *node != founder).take(to.size() - 1).collect();
        let nodes = [&[founder], &spares[..]].concat();
        let cluster = init_cluster(&self.cluster.addresses, &nodes, to, Some(data))?;
        if to != self.driver {
            run(at(&cluster, founder, &["driver", "switch", "--to", to.name()]))?;
        }
        self.retired.push(std::mem::replace(&mut self.cluster, cluster));
        (self.driver, self.spares) = (to, spares);
        self.start(&[founder]);
        Ok(())
    }

    fn spawn(&mut self, node: u64) {
        let serve = at(&self.cluster, node, &["serve", "--threads", "1"]);
        self.running.insert(node, Process::spawn(serve));
    }

    /// Runs a command of the administrator, who knows only `nodes`.
    #[track_caller]
    fn ask(&self, nodes: &[u64], arguments: &[&str]) -> Ended {
        let mut command = command(&self.cluster.place);
        command.arg("--connect").arg(self.cluster.client_of(nodes)).args(arguments);
        run(command).unwrap()
    }
}

impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.driver.name(), self.members())
    }
}

fn command(place: &TestDir) -> Command {
    let binary = env::var_os("QUORATE_TEST_BINARY");
    let mut command = binary.map_or_else(|| place.bare(), |binary| place.bare_of(binary));
    command.env("QUORATE_SHARD_GROUPS", GROUPS.to_string());
    command.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string()).env("QUORATE_LOG_SPARES", "1");
    // A restore to a moment needs the log since the backup before it.
    command.env("QUORATE_RETAIN_AGE", "1h");
    command
}

/// Returns a command that works on the files of a node.
fn at(cluster: &Cluster, node: u64, arguments: &[&str]) -> Command {
    let mut command = command(&cluster.place);
    command.arg("--config").arg(cluster.node_toml(node)).args(arguments);
    command
}

fn run(command: Command) -> Result<Ended, String> {
    let arguments = format!("{:?}", command.get_args().collect::<Vec<_>>());
    let ended = Ended::of(command);
    if ended.code == 0 { Ok(ended) } else { Err(format!("{arguments}: {ended:?}")) }
}

fn init_cluster(
    addresses: &[String],
    nodes: &[u64],
    driver: Driver,
    from: Option<&Path>,
) -> Result<Cluster, String> {
    let cluster = Cluster { place: TestDir::new(), addresses: addresses.into() };
    let nodes: Vec<_> = nodes.iter().map(|node| node_at(addresses, *node)).collect();
    let mut init = command(&cluster.place);
    init.args(["init-cluster", "--out", "cluster", "--driver", driver.name()]);
    init.args(["--nodes", &nodes.join(","), "--clients", &format!("client,{TENANT_NAME}")]);
    init.args(["--admin", "*"]);
    if let Some(data) = from {
        init.arg("--from").arg(data);
    }
    run(init)?;
    // Without this setting, a client asks the nodes for the number of groups.
    let client = fs::read_to_string(cluster.client_toml()).unwrap();
    fs::write(cluster.client_toml(), client.replace("\ngroups", "\n# groups")).unwrap();
    Ok(cluster.with_patient_client())
}

fn node_at(addresses: &[String], node: u64) -> String {
    format!("n{node}={}", addresses[node as usize - 1])
}

fn data_dir(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.node_toml(node).with_file_name("data")
}
