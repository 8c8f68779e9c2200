//! `quorate dev`: a cluster of processes on this machine, for experiments.
//!
//! ```text
//! dev --+-- pipe --> quorate serve (n1)     Each node is a process, restarted when it exits.
//!       +-- pipe --> quorate serve (n2)     A node shuts down when its pipe closes, so killing
//!       +-- pipe --> quorate serve (n3)     `dev` leaves no process behind.
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use quorate::NodeId;
use quorate::access::ROOT;
use quorate::setup::files::{CLIENT_FILE, NODE_FILE};
use quorate::setup::{Address, Cluster};
use quorate_replicator::support::Backoff;
use quorate_storage::shell_word;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};
use tokio::signal::unix::SignalKind;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::cli::{DevArgs, Global};
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::address::NodeAt;
use crate::process::signals::signal;
use crate::program;
use crate::setup::cluster::{self, creation};
use crate::setup::founding;
use crate::terminal::stderr::eprint_dated;

/// Locked by the `quorate dev` that runs in a directory.
const LOCK_FILE: &str = "dev.lock";

/// The file in a node's directory that holds its process id while it runs.
const PROCESS_FILE: &str = "process";

/// Name of the only client.
const CLIENT: &str = Cluster::FIRST_CLIENT;

/// The etcd API of a node listens this far above its UDP port.
const ETCD_OFFSET: u16 = 100;

/// The delays before restarting a node that keeps exiting early.
const RESTART_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A node that runs for this long resets its restart delay.
const STABLE_UPTIME: Duration = Duration::from_secs(10);

/// How long a node may take to shut down gracefully.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(global: &Global, arguments: &DevArgs) -> Result<Exit, Failure> {
    let failed = |error: io::Error| Failure::service(error);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let program = std::env::current_exe().map_err(failed)?;
    let dir = &arguments.dir;
    let cluster = cluster(global, arguments)?;
    let _lock = lock(dir)?;
    renew_permits(&cluster, dir)?;
    let has_etcd = cfg!(feature = "etcd") && matches!(global.machine, Machine::Shards(_));
    // Keep all sockets open, so that the ports are distinct.
    let mut sockets = Vec::new();
    let mut ports = |is_wanted: bool, offset| match is_wanted {
        true => tcp_ports(&cluster, offset, &mut sockets).map_err(failed),
        false => Ok(BTreeMap::new()),
    };
    let (http_ports, etcd_ports) =
        (ports(cfg!(feature = "http"), 0)?, ports(has_etcd, ETCD_OFFSET)?);
    drop(sockets);
    announce(&cluster, dir, &http_ports, &etcd_ports);

    let mut nodes = Vec::new();
    let mut supervisors = JoinSet::new();
    for node in cluster.nodes.keys() {
        let supervised = Supervised {
            node: *node,
            program: program.clone(),
            directory: dir.join(node.to_string()),
            durability: global.durability.clone(),
            no_create: global.no_create,
            http_port: http_ports.get(node).copied(),
            etcd_variables: etcd_variables(*node, &etcd_ports),
        };
        let (end, ends) = oneshot::channel();
        nodes.push(end);
        supervisors.spawn(supervised.run(ends));
    }
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        // A supervisor returns early only if it cannot run its node.
        Some(ended) = supervisors.join_next() => return ended.map_err(Failure::service)?,
    }
    log("stops its nodes; another signal kills them immediately");
    let end = async {
        // Stop one node at a time, so that a leader can hand over to another node.
        for end in nodes {
            // An error means that the supervisor has already returned.
            let _ = end.send(());
            if let Some(ended) = supervisors.join_next().await {
                ended.map_err(Failure::service)??;
            }
        }
        Ok(Exit::Done)
    };
    tokio::select! {
        exit = end => exit,
        // Dropping the supervisor tasks kills their processes.
        _ = terminate.recv() => Ok(Exit::Service),
        _ = interrupt.recv() => Ok(Exit::Service),
    }
}

/// Permits the Raft nodes in `dir` to create their cluster again, if none of them has data.
///
/// A Raft node without data creates a cluster only if it has a permit file, so that lost disks do
/// not silently lead to an empty cluster. New permits let a user start over by deleting the nodes'
/// `data` directories.
fn renew_permits(cluster: &Cluster, dir: &Path) -> Result<(), Failure> {
    let directories = || cluster.nodes.keys().map(|node| (*node, dir.join(node.to_string())));
    // Every initialised data directory has a `MANIFEST`.
    if cluster.driver != "raft" || directories().any(|(_, it)| it.join("data/MANIFEST").exists()) {
        return Ok(());
    }
    for (node, directory) in directories() {
        cluster.permit_founding(&directory, node)?;
    }
    Ok(())
}

/// Loads the cluster from its directory, or creates a new one.
fn cluster(global: &Global, arguments: &DevArgs) -> Result<Cluster, Failure> {
    let DevArgs { dir, nodes, base_port, .. } = arguments;
    let driver = global.driver.as_deref();
    if cluster::is_in(dir) {
        let cluster = cluster::load(dir)?;
        let other = |what: String| {
            Err(Failure::usage(format!(
                "{} already has {what}; omit the option to keep using this cluster, remove the \
                 directory to start over, or name another one with --dir",
                dir.display()
            )))
        };
        let has_ports_from = |base: u16| {
            cluster.nodes.values().zip(u32::from(base)..).all(|(at, it)| u32::from(at.port()) == it)
        };
        return match (nodes, driver) {
            (Some(wanted), _) if usize::from(*wanted) != cluster.nodes.len() => {
                other(count(&cluster))
            }
            (_, Some(wanted)) if wanted != cluster.driver => {
                other(format!("driver {}", cluster.driver))
            }
            _ if !base_port.is_none_or(has_ports_from) => other("other ports".into()),
            _ => Ok(cluster),
        };
    }
    if global.no_create {
        return Err(Failure::data(format!(
            "{} holds no cluster, and --no-create forbids creating one; check --dir",
            dir.display()
        )));
    }
    let count = nodes.unwrap_or(1);
    let driver = driver.unwrap_or(if count == 1 { "local" } else { "raft" });
    let at = |(number, address)| NodeAt { node: NodeId::new(number), address };
    let named: Vec<_> = (1..).zip(addresses(count, *base_port)?).map(at).collect();
    let cluster = creation::describe(&named, driver, founding::default_options())?;
    creation::create(&cluster, dir, &[CLIENT.to_owned()], Cluster::CERTIFICATE_DAYS, &[], None)?;
    Ok(cluster)
}

/// Returns one address per node: with consecutive ports from `base`, or else currently free ones.
fn addresses(count: u8, base: Option<u16>) -> Result<Vec<Address>, Failure> {
    let mut texts = Vec::new();
    for offset in 0..count {
        let port = base.map_or(Ok(0), |base| {
            base.checked_add(offset.into()).ok_or_else(|| {
                Failure::usage(format!(
                    "--base-port {base} is too high for {count} ports; the highest port is 65535"
                ))
            })
        });
        texts.push(format!("127.0.0.1:{}", port?));
    }
    Ok(Address::choose_ports(&Vec::from_iter(texts.iter().map(String::as_str)))?)
}

/// Returns a TCP port for each node: its UDP port plus `offset`, which stays the same at each
/// start, or a free port if that one is taken. Adds the sockets that hold the ports to `sockets`.
fn tcp_ports(
    cluster: &Cluster,
    offset: u16,
    sockets: &mut Vec<TcpListener>,
) -> io::Result<BTreeMap<NodeId, u16>> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let mut ports = BTreeMap::new();
    for (node, address) in &cluster.nodes {
        let socket = bind(address.port().checked_add(offset).unwrap_or(0)).or_else(|_| bind(0))?;
        ports.insert(*node, socket.local_addr()?.port());
        sockets.push(socket);
    }
    Ok(ports)
}

/// Returns the settings that open the etcd API of `node` to every user of the machine.
fn etcd_variables(node: NodeId, ports: &BTreeMap<NodeId, u16>) -> Vec<(&'static str, String)> {
    let Some(port) = ports.get(&node) else { return Vec::new() };
    let urls = ports.iter().map(|(node, port)| format!("{node}=http://127.0.0.1:{port}"));
    vec![
        ("QUORATE_ETCD_LISTEN", format!("127.0.0.1:{port}")),
        ("QUORATE_ETCD_TLS", "off".into()),
        ("QUORATE_ETCD_ANONYMOUS_PRINCIPAL", ROOT.into()),
        ("QUORATE_ETCD_CLIENT_URLS", format!("{:?}", urls.collect::<Vec<_>>())),
    ]
}

/// Locks the directory against another `quorate dev` until the returned file is closed.
fn lock(dir: &Path) -> Result<File, Failure> {
    let path = dir.join(LOCK_FILE);
    let failed = |error: io::Error| Failure::data(format!("{}: {error}", path.display()));
    let file = File::options().append(true).create(true).open(&path).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::data(format!(
            "another `quorate dev` runs in {}; stop it first, or name another directory with --dir",
            dir.display()
        ))),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Returns the path of the client configuration of a running `quorate dev`.
///
/// # Errors
///
/// No `quorate dev` runs in this directory.
pub(crate) fn running(dir: &Path) -> Result<PathBuf, Failure> {
    let lock = File::open(dir.join(LOCK_FILE));
    let held = lock.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)));
    if !held {
        return Err(Failure::usage(format!(
            "no `quorate dev` runs in {}; start one with `quorate dev --nodes 3`, or name its \
             directory with --dir",
            dir.display()
        )));
    }
    Ok(client_file(dir))
}

fn client_file(dir: &Path) -> PathBuf {
    dir.join(CLIENT).join(CLIENT_FILE)
}

/// Sends SIGKILL to a node. To its peers, this looks like a power loss.
pub(crate) fn kill(dir: &Path, node: NodeId) -> Result<(), Failure> {
    let path = dir.join(node.to_string()).join(PROCESS_FILE);
    let failed = |problem: &dyn std::fmt::Display| {
        Failure::service(format!("{}: {problem}", path.display()))
    };
    let text = fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let id = text.trim().parse().ok().and_then(Pid::from_raw);
    let id = id.ok_or_else(|| failed(&"invalid process id"))?;
    kill_process(id, Signal::KILL).map_err(|error| failed(&error))
}

fn announce(
    cluster: &Cluster,
    dir: &Path,
    http_ports: &BTreeMap<NodeId, u16>,
    etcd_ports: &BTreeMap<NodeId, u16>,
) {
    let (nodes, program) = (count(cluster), program::name());
    let client = shell_word(client_file(dir));
    log(&format!(
        "{nodes}, driver {}; data and certificates in {}; ^C stops it, and the same command \
         restarts it with its data",
        cluster.driver,
        dir.display()
    ));
    log("talk to it from another terminal:");
    log(&format!("  {program} --connect {client} kv put app/greeting hello world"));
    log(&format!("  {program} --connect {client} status --watch"));
    if cluster.nodes.len() > 1 {
        log(&format!("  {program} dev kill-leader --dir {}", shell_word(dir)));
    }
    if !etcd_ports.is_empty() {
        let endpoints: Vec<_> =
            etcd_ports.values().map(|port| format!("127.0.0.1:{port}")).collect();
        log(&format!("  etcdctl --endpoints {} put hello world", endpoints.join(",")));
    }
    if let Some(port) = http_ports.values().next() {
        let url = format!("http://127.0.0.1:{port}/v1/ns/app/greeting/kv/hello");
        log(&format!("  curl -X PUT -d world {url}"));
        log(&format!("  curl {url}"));
        log("HTTP, open to every user of this machine:");
    }
    for (node, port) in http_ports {
        log(&format!("  {node} http://127.0.0.1:{port}/"));
    }
}

fn count(cluster: &Cluster) -> String {
    match cluster.nodes.len() {
        1 => "1 node".into(),
        count => format!("{count} nodes"),
    }
}

fn log(line: &str) {
    eprint_dated(&format!("dev {line}\n"));
}

/// A node whose process is restarted when it exits.
#[derive(Debug)]
struct Supervised {
    node: NodeId,
    /// Resolved once: after a rebuild, the system reports the old file as deleted.
    program: PathBuf,
    directory: PathBuf,
    durability: Option<String>,
    no_create: bool,
    http_port: Option<u16>,
    etcd_variables: Vec<(&'static str, String)>,
}

impl Supervised {
    /// Runs the node until `ends` requests a shutdown.
    async fn run(self, mut ends: oneshot::Receiver<()>) -> Result<Exit, Failure> {
        let mut delays = RESTART_DELAYS;
        loop {
            let begun = Instant::now();
            let (mut child, pipe) = self.start().map_err(|error| {
                Failure::service(format!("{} cannot be started: {error}", self.node))
            })?;
            let ended = tokio::select! {
                ended = child.wait() => ended,
                _ = &mut ends => {
                    drop(pipe);
                    let ended = self.end(&mut child).await;
                    let _ = fs::remove_file(self.directory.join(PROCESS_FILE));
                    return ended;
                }
            };
            let _ = fs::remove_file(self.directory.join(PROCESS_FILE));
            let ended = ended.map_err(Failure::service)?;
            if begun.elapsed() >= STABLE_UPTIME {
                delays.reset();
            }
            let pause = delays.pause();
            log(&format!(
                "{} ended {}; restarting it in {pause:?}",
                self.node,
                describe_exit(ended)
            ));
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                _ = &mut ends => return Ok(Exit::Done),
            }
        }
    }

    /// Starts the process, and returns it with the pipe whose closing shuts it down.
    fn start(&self) -> io::Result<(Child, Option<ChildStdin>)> {
        let mut command = Command::new(&self.program);
        command.arg("serve").arg("--until-stdin-ends");
        command.arg("--config").arg(self.directory.join(NODE_FILE));
        if let Some(durability) = &self.durability {
            command.arg("--durability").arg(durability);
        }
        command.args(self.no_create.then_some("--no-create"));
        if let Some(port) = self.http_port {
            command.arg("--dev-http-port").arg(port.to_string());
        }
        // A variable meant for one node would apply to all of them.
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if ["QUORATE_NODE_", "QUORATE_DRIVER_", "QUORATE_TRANSPORT_", "QUORATE_CON"]
                .iter()
                .any(|prefix| name.starts_with(prefix))
            {
                command.env_remove(&*name);
            }
        }
        command.envs(self.etcd_variables.iter().cloned());
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        // Only this process gets ^C; it then shuts the nodes down gracefully.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn()?;
        if let Some(id) = child.id() {
            fs::write(self.directory.join(PROCESS_FILE), format!("{id}\n"))?;
        }
        // `Child::wait` would close the pipe.
        let pipe = child.stdin.take();
        Ok((child, pipe))
    }

    async fn end(&self, child: &mut Child) -> Result<Exit, Failure> {
        match tokio::time::timeout(SHUTDOWN_TIMEOUT, child.wait()).await {
            Ok(ended) => {
                let ended = ended.map_err(Failure::service)?;
                if !ended.success() {
                    log(&format!("{} ended {}", self.node, describe_exit(ended)));
                }
            }
            Err(_) => {
                log(&format!("{} did not stop within {SHUTDOWN_TIMEOUT:?}; killing it", self.node));
                child.kill().await.map_err(Failure::service)?;
            }
        }
        Ok(Exit::Done)
    }
}

fn describe_exit(ended: ExitStatus) -> String {
    match (ended.code(), ended.signal()) {
        (Some(code), _) => format!("with code {code}"),
        (_, Some(signal)) => format!("by signal {signal}"),
        _ => "for no known reason".into(),
    }
}
