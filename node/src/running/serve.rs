//! `quorate serve`: runs a node until it receives a shutdown signal.
//!
//! ```text
//! open --> serve --+-- on an event, and every second: log changes
//!                  +-- SIGHUP: reload the TLS certificates and the tokens
//!   ^------------- +-- a corrupt checkpoint: hand over the leadership --> close
//!                  +-- SIGTERM, SIGINT: hand over the leadership --> close --> exit
//!                                       +-- a second signal: exit immediately
//! ```
//!
//! The node logs one line to standard error for each change.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::Read as _;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, SystemTime};

use quorate::config::BackupConfig;
use quorate::plugin::PeerState;
use quorate::status::{EventStream, Problem, ProblemKind};
use quorate::tls::CertificateInfo;
use quorate::{Config, Health, NetworkConfig, NodeId, Status, builtin};
use quorate_backup::Schedule;
use tokio::signal::unix::{Signal, SignalKind};
use tokio::sync::oneshot;

use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::open::{self, AnyNode, Opened};
use crate::process::signals::signal;
use crate::running::serve_args::ServeArgs;
use crate::running::{etcd, http, startup, supervisor};
use crate::setup::certs;
use crate::stored_data::backup;
use crate::tasks::{Task, Tasks};
use crate::terminal::stderr::eprint_dated;

/// How often to poll for changes that have no event, such as the reason why the node waits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The deadline of a whole shutdown. The shipped deployment files allow 90 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(85);

/// How often to check the expiry of the TLS certificates.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);

pub(crate) async fn run(
    config: Config,
    machine: &Machine,
    mut tasks: Vec<Task>,
    arguments: &ServeArgs,
) -> Result<Exit, Failure> {
    let mut shutdown = ShutdownTrigger::new(arguments.until_stdin_ends)?;
    loop {
        let served = serve(config.clone(), machine, &mut tasks, arguments, &mut shutdown);
        if let Some(exit) = served.await? {
            return Ok(exit);
        }
    }
}

/// Opens the node, runs it, and closes it.
///
/// Returns the exit status, or `None` if the node must be reopened to repair corrupt files. `tasks`
/// are the application's background tasks; they are taken once the node runs. The *supervisor* is
/// the service manager, such as systemd.
async fn serve(
    mut config: Config,
    machine: &Machine,
    tasks: &mut Vec<Task>,
    arguments: &ServeArgs,
    shutdown: &mut ShutdownTrigger,
) -> Result<Option<Exit>, Failure> {
    let mut reload = signal(SignalKind::hangup()).map_err(Failure::service)?;
    let network_config = certificate_files(&config)?;
    // Accept connections during replay. A log line reports when the node is ready.
    config.node.open_within = Duration::ZERO;
    let backups = config.backup.clone();
    // A malformed backup path must not keep the node from starting. The backup schedule gets the
    // original value, and reports it as a problem.
    if backups.unusual_path().is_some() {
        config.backup.url.clear();
    }
    startup::check(&config, machine)?;
    // Bind the ports of HTTP and of the etcd API (`gateway`) before the slow opening.
    let (mut listener, mut probes) = (http::bind(&config, arguments.dev_http_port)?, None);
    let gateway = etcd::bind(&config)?;
    let has_secret = config.cluster.has_secret();
    let stored = || builtin::data_dir_info(&config.node.data_dir);
    let is_damaged = || matches!(stored(), Ok(Some(it)) if it.is_damaged);
    let was_damaged = is_damaged();
    // A node with the cluster's shared secret, but without data, must first find its cluster. So
    // must a node that replaces its corrupt data by joining again.
    let is_new = has_secret && matches!(stored(), Ok(None));
    if is_new || (was_damaged && config.node.rejoin_if_damaged) {
        // Report the start before opening the node. Opening waits for other nodes, which the
        // supervisor may start only after this one.
        supervisor::started();
        supervisor::status("looks for its cluster");
        // Meanwhile, give the HTTP port to a small server that answers only health probes.
        if has_secret && listener.take().is_some() {
            probes = Some(http::serve_probes(&config)?);
        }
    }
    let opened = tokio::select! {
        opened = Opened::new(config.clone(), machine) => opened,
        _ = shutdown.next() => return Ok(Some(Exit::Done)),
    };
    let opened = match opened {
        // This attempt has found corruption, and marked the directory. The next may repair it.
        Err(_) if !was_damaged && probes.is_none() && is_damaged() => return Ok(None),
        opened => opened.map_err(open::failure)?,
    };
    // The same node, without the type of its state machine.
    let node = opened.any();
    // Take the HTTP port back from the server of the health probes.
    if let Some(probes) = probes {
        probes.close().await;
        listener = match http::bind(&config, arguments.dev_http_port) {
            Ok(listener) => listener,
            Err(failure) => return Err(abandon(&node, failure).await),
        };
    }
    let ports = Ports { listener, gateway };
    let mut service = Service::start(&opened, &node, ports, &config, &backups).await?;
    let tasks = std::mem::take(tasks);
    let ending =
        service.watch(&opened, tasks, &mut reload, shutdown, network_config.as_ref()).await;
    service.end(ending, shutdown).await
}

/// Returns the settings that name the TLS files of the node, for reloads and expiry checks.
///
/// Returns `None` if the node has no such files. Fails if it has no transport at all.
fn certificate_files(config: &Config) -> Result<Option<NetworkConfig>, Failure> {
    let network_config = match config.transport.kind.as_str() {
        "quic" | "tcp" => Some(builtin::network(config).map_err(Failure::usage)?),
        "none" => {
            return Err(Failure::usage(
                "transport.kind is none, so no client could reach the node; `quorate \
                 init-cluster` writes a secret or a configuration for `quorate serve`, or set \
                 transport.kind to \"quic\" or \"tcp\"",
            ));
        }
        _ => None,
    };
    // A node with the cluster's secret has no certificate files: it issues and renews its own
    // certificate.
    Ok(network_config.filter(|_| !config.cluster.has_secret()))
}

/// The ports that are bound, but not served yet. Each is `None` if it is not configured.
struct Ports {
    /// The port of the HTTP API.
    listener: Option<http::Listener>,
    /// The port of the etcd API.
    gateway: Option<etcd::Gateway>,
}

/// An open node with its servers, its backup schedule and the application's tasks.
struct Service<'a> {
    node: &'a AnyNode,
    servers: Vec<http::Server>,
    schedule: Option<Schedule>,
    tasks: Tasks,
    status_log: StatusLog,
}

/// Why the main loop of `serve` has ended, which determines how the node is closed.
enum Ending {
    /// A fatal error has stopped the node, so it cannot hand over its leadership.
    Fault(Failure),
    /// An orderly shutdown. `why` is the cause, for the log. [`serve`] returns `result` unless
    /// closing the node fails; `Ok(None)` asks to reopen the node.
    Shutdown { why: &'static str, result: Result<Option<Exit>, Failure> },
}

impl<'a> Service<'a> {
    /// Starts serving clients, HTTP and the etcd API, starts the backup schedule, and logs each.
    /// Closes the node if a server or the schedule fails to start.
    ///
    /// `opened` and `node` are the same node, with and without the type of its state machine.
    /// `backups` holds the original backup settings; `config` lacks their URL if it is malformed.
    async fn start(
        opened: &Opened,
        node: &'a AnyNode,
        Ports { listener, gateway }: Ports,
        config: &Config,
        backups: &BackupConfig,
    ) -> Result<Self, Failure> {
        // Accept remote clients. A custom transport cannot serve them, which is not an error.
        let listens = match node.serve_clients().and_then(|()| node.network_status()) {
            Ok(network) => format!("listens on {}", network.listens_on),
            Err(_) => {
                format!("has transport {}, which `--connect` cannot use", config.transport.kind)
            }
        };
        let server = listener.map(|listener| match opened {
            Opened::Standard(node) => listener.serve(Arc::clone(node)),
            Opened::Custom(node) => listener.serve(Arc::clone(node)),
        });
        let server = match server.transpose() {
            Ok(server) => server,
            Err(error) => return Err(abandon(node, Failure::usage(error)).await),
        };
        let gateway = match gateway.map(|gateway| etcd::serve(gateway, opened)).transpose() {
            Ok(gateway) => gateway,
            Err(failure) => return Err(abandon(node, failure).await),
        };
        let schedule = match opened {
            Opened::Standard(node) => Schedule::start(Arc::clone(node), backups),
            Opened::Custom(node) => Schedule::start(Arc::clone(node), backups),
        };
        let schedule = match schedule {
            Ok(schedule) => schedule,
            Err(error) => return Err(abandon(node, backup::failure(error)).await),
        };
        let about = format!(
            "driver {}, durability {}, data in {}",
            config.driver.kind,
            config.node.durability,
            config.node.data_dir.display()
        );
        let status_log = StatusLog::new(node.status().node);
        status_log.log(&format!("{listens}, {about}"));
        if let Some(server) = &server {
            status_log.log(&format!("serves {}", server.url()));
        }
        if let Some(gateway) = &gateway {
            status_log.log(&format!("has the etcd API at {}", gateway.url()));
        }
        let servers: Vec<_> = server.into_iter().chain(gateway).collect();
        if schedule.is_some() {
            let interval = humantime::format_duration(backups.interval);
            status_log.log(&format!("backs up to {} every {interval}", backups.url));
        }
        Ok(Self { node, servers, schedule, tasks: Tasks::new(Vec::new()), status_log })
    }

    /// The main loop: runs the application's `tasks`, logs changes of the node's status, and
    /// reloads certificates and tokens on the signal `reload`, until the node must stop or reopen.
    ///
    /// `network_config` names the node's TLS files, if it has any.
    async fn watch(
        &mut self,
        opened: &Opened,
        tasks: Vec<Task>,
        reload: &mut Signal,
        shutdown: &mut ShutdownTrigger,
        network_config: Option<&NetworkConfig>,
    ) -> Ending {
        let Self { node, ref servers, ref mut status_log, .. } = *self;
        // The stage is the node's phase, such as catching up, serving or removed.
        let mut stage = node.life_cycle().stage();
        status_log.changed(node);
        check_certificates(status_log, network_config);
        supervisor::started();

        let mut events = Some(node.events());
        // The loop reads the node's status after each event, and on a timer. A read costs more with
        // more groups, so `pause` grows with their number. An event causes a read no sooner than
        // `pause` after the last one. The timer is at least 20 times slower.
        let pause = node.status().poll_pause();
        let mut tick = tokio::time::interval(POLL_INTERVAL.max(20 * pause));
        let mut certificates_checked_at = Instant::now();
        // Decide now what to return if a checkpoint turns out to be corrupt. `Ok(None)` reopens the
        // node. The application's tasks can start only once per process, so with tasks, exit
        // instead and let the service manager restart the program.
        let result_if_corrupt = match tasks.is_empty() {
            true => Ok(None),
            false => {
                Err(Failure::data("a checkpoint is corrupt; start the node again to replace it"))
            }
        };
        self.tasks = Tasks::new(tasks);
        let mut status_read_at = Instant::now();
        let (why, result) = loop {
            tokio::select! {
                why = shutdown.next() => break (why, Ok(Some(Exit::Done))),
                cause = self.tasks.failure() => {
                    let failure = Failure::service(format!("a task failed: {cause}"));
                    break ("a failed task", Err(failure));
                }
                _ = reload.recv() => {
                    if node.network_status().is_ok() {
                        reload_certificates(node, status_log, network_config);
                    }
                    if !servers.is_empty() {
                        reload_http(node, servers, status_log);
                    }
                }
                // The remaining branches only wake the loop to read the status again.
                () = next_events(&mut events, pause.saturating_sub(status_read_at.elapsed())) => {}
                () = node.life_cycle().until(move |now| *now != stage) => {}
                _ = tick.tick() => {}
            }
            (stage, status_read_at) = (node.life_cycle().stage(), Instant::now());
            let status = status_log.changed(node);
            match status.health {
                Health::Faulted { cause } => return Ending::Fault(Failure::service(cause)),
                Health::Waiting { .. } => {}
                // Start the application's tasks once the node has replayed its log, knows a leader,
                // and has no stalled disk. Later calls do nothing.
                _ => self.tasks.start(opened),
            }
            // Corruption always shows as a problem, so collect the metrics only if there is one.
            if !status.problems.is_empty() && node.metrics().damage.needs_restart {
                break ("a corrupt checkpoint, which the next start replaces", result_if_corrupt);
            }
            if certificates_checked_at.elapsed() >= CERTIFICATE_CHECK_INTERVAL {
                certificates_checked_at = Instant::now();
                check_certificates(status_log, network_config);
            }
        };
        Ending::Shutdown { why, result }
    }

    /// Stops the tasks, the backups and the servers, and closes the node. A further signal or
    /// `CLOSE_TIMEOUT` cuts an orderly shutdown short.
    ///
    /// Returns the exit status, or `None` if the node must be reopened.
    async fn end(
        self,
        ending: Ending,
        shutdown: &mut ShutdownTrigger,
    ) -> Result<Option<Exit>, Failure> {
        let Self { node, servers, schedule, tasks, status_log } = self;
        let (why, result) = match ending {
            Ending::Shutdown { why, result } => (why, result),
            Ending::Fault(failure) => {
                tasks.stop().await;
                stop_backups(schedule).await;
                close_http(servers).await;
                return Err(abandon(node, failure).await);
            }
        };
        // Notify the service manager only if the process exits, not if it reopens the node.
        if !matches!(result, Ok(None)) {
            supervisor::stopping();
        }
        status_log
            .log(&format!("shuts down because of {why}; another signal stops it immediately"));
        tokio::select! {
            ended = close(node, tasks, servers, schedule, &status_log) => {
                match (result, ended) {
                    // The node is about to be reopened because of a corrupt checkpoint, which can
                    // also make closing fail. Log that failure, and reopen anyway.
                    (Ok(None), Err(failure)) => {
                        status_log.log(&failure.message);
                        Ok(None)
                    }
                    (result, ended) => result.and_then(|exit| ended.map(|()| exit)),
                }
            }
            why = shutdown.next() => Err(Failure::service(format!(
                "stopped immediately because of {why}; no accepted frame is lost"
            ))),
            () = tokio::time::sleep(CLOSE_TIMEOUT) => Err(Failure::service(format!(
                "stopped without closing after {CLOSE_TIMEOUT:?}; no accepted frame is lost; check \
                 whether the disk or a task hangs"
            ))),
        }
    }
}

/// Closes the node after `failure`, and returns `failure`.
async fn abandon(node: &AnyNode, failure: Failure) -> Failure {
    // Ignore an error from closing: the original failure is more useful.
    let _ = node.close().await;
    failure
}

fn reload_certificates(node: &AnyNode, status_log: &StatusLog, network: Option<&NetworkConfig>) {
    match node.reload_certificates() {
        Ok(()) => {
            status_log.log("reloaded its certificates; new connections use them");
            check_certificates(status_log, network);
        }
        Err(problem) => status_log
            .log(&format!("failed to reload its certificates, and keeps the old ones: {problem}")),
    }
}

fn reload_http(node: &AnyNode, servers: &[http::Server], status_log: &StatusLog) {
    let failures: Vec<_> = servers.iter().filter_map(|server| server.reload().err()).collect();
    let Some(problem) = failures.first() else {
        return status_log.log("reloaded the credentials of its HTTP server");
    };
    // Each server reports its own outcome, so the success of one may have hidden this failure.
    let message = format!("the HTTP server cannot reload: {problem}");
    node.report_problem(ProblemKind::HttpReloadFailed, Some(message));
    status_log.log(&format!("failed to reload a file of its HTTP server: {problem}"));
}

async fn close_http(servers: Vec<http::Server>) {
    for server in servers {
        server.close().await;
    }
}

async fn stop_backups(schedule: Option<Schedule>) {
    if let Some(schedule) = schedule {
        schedule.stop().await;
    }
}

/// Closes the node, and logs which nodes took over its leadership.
async fn close(
    node: &AnyNode,
    tasks: Tasks,
    servers: Vec<http::Server>,
    schedule: Option<Schedule>,
    status_log: &StatusLog,
) -> Result<(), Failure> {
    tasks.stop().await;
    stop_backups(schedule).await;
    // Requests in flight need the node.
    close_http(servers).await;
    let report = node.close_with_report().await.map_err(Failure::service)?;
    let successors: Result<Vec<_>, _> = report.transfers.into_values().collect();
    match successors.as_deref() {
        Ok([]) => {}
        Ok([to]) => status_log.log(&format!("handed over to {to}")),
        Ok(all) => status_log.log(&format!("handed over {} groups", all.len())),
        Err(error) => status_log
            .log(&format!("could not hand over, so the other nodes elect a leader: {error}")),
    }
    status_log.log("is closed");
    Ok(())
}

/// Logs each change of the node's status once.
#[derive(Debug)]
struct StatusLog {
    node: NodeId,
    health: Option<String>,
    leaders: Option<String>,
    /// The last logged reason for each unreachable peer.
    unreached: BTreeMap<NodeId, String>,
    /// The advice for each kind of problem that was logged, and has not ended.
    problems: BTreeMap<String, String>,
}

impl StatusLog {
    fn new(node: NodeId) -> Self {
        let (unreached, problems) = Default::default();
        Self { node, health: None, leaders: None, unreached, problems }
    }

    fn log(&self, what: &str) {
        eprint_dated(&format!("{} {what}\n", self.node));
    }

    fn changed(&mut self, node: &AnyNode) -> Status {
        let status = node.status();
        let (health, leaders) = (format!("is {}", status.health), leaders(&status));
        if self.health.as_ref() != Some(&health) {
            self.log(&health);
            supervisor::status(&format!("{} {health}", self.node));
        }
        if let Some(leaders) = &leaders
            && self.leaders.as_ref() != Some(leaders)
        {
            self.log(leaders);
        }
        self.log_problems(&status.problems);
        self.health = Some(health);
        // Remember the last leader during an election, so that its re-election is not logged.
        self.leaders = leaders.or_else(|| self.leaders.take());
        match &status.health {
            Health::Waiting { .. } if !node.life_cycle().stage().has_ended() => {
                self.log_unreachable_peers(node)
            }
            // Unreachable peers matter only while the node waits.
            _ => self.unreached.clear(),
        }
        status
    }

    /// Logs when a problem begins, gets other advice, and ends. Its message may change often.
    fn log_problems(&mut self, problems: &[Problem]) {
        for Problem { kind, message, advice, .. } in problems {
            if self.problems.get(kind) != Some(advice) {
                self.log(&format!("has the problem {kind}: {message}. {advice}"));
            }
        }
        let kinds =
            BTreeMap::from_iter(problems.iter().map(|it| (it.kind.clone(), it.advice.clone())));
        for kind in self.problems.keys().filter(|it| !kinds.contains_key(*it)) {
            self.log(&format!("no longer has the problem {kind}"));
        }
        self.problems = kinds;
    }

    /// Logs why peers are unreachable, because the node may be waiting for them.
    fn log_unreachable_peers(&mut self, node: &AnyNode) {
        for (peer, state) in node.transport().map(|network| network.peers()).unwrap_or_default() {
            match state {
                PeerState::Connecting { reason: Some(reason) }
                    if self.unreached.get(&peer) != Some(&reason) =>
                {
                    self.log(&format!("cannot reach {peer}: {reason}"));
                    self.unreached.insert(peer, reason);
                }
                PeerState::Connected => drop(self.unreached.remove(&peer)),
                _ => {}
            }
        }
    }
}

/// Describes the leaders that this node knows, if any.
fn leaders(status: &Status) -> Option<String> {
    let mut led = BTreeMap::new();
    for leader in status.groups.iter().filter_map(|group| group.leader) {
        *led.entry(leader).or_insert(0_usize) += 1;
    }
    match (led.first_key_value(), led.len(), status.groups.len()) {
        (None, ..) => None,
        (Some((leader, groups)), 1, all) if *groups == all => Some(match *leader == status.node {
            true => "leads".into(),
            false => format!("follows {leader}"),
        }),
        (Some(_), _, all) => {
            let counts = led.iter().map(|(leader, groups)| format!("{groups} by {leader}"));
            let counts = counts.collect::<Vec<_>>().join(", ");
            Some(format!("has {all} groups, led: {counts}"))
        }
    }
}

/// Warns when a certificate should be renewed.
fn check_certificates(status_log: &StatusLog, network: Option<&NetworkConfig>) {
    let (Some(network), now) = (network, SystemTime::now()) else { return };
    for file in [&network.certificate_file, &network.authority_file] {
        // The next reload reports unreadable files.
        for info in CertificateInfo::read(file).into_iter().flatten() {
            if info.needs_renewal(now) {
                status_log.log(&format!(
                    "warns: {} in {} has {}",
                    info.common_name,
                    file.display(),
                    certs::left(&info, now)
                ));
            }
        }
    }
}

/// The events that shut the node down.
#[derive(Debug)]
struct ShutdownTrigger {
    terminate: Signal,
    interrupt: Signal,
    stdin: Option<oneshot::Receiver<()>>,
}

impl ShutdownTrigger {
    fn new(until_stdin_ends: bool) -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(Failure::service);
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            stdin: until_stdin_ends.then(stdin_end).transpose().map_err(Failure::service)?,
        })
    }

    /// Waits for the next trigger, and returns its description.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            () = ended(&mut self.stdin) => "the end of its standard input",
        }
    }
}

/// Waits for the end of standard input, once.
async fn ended(stdin: &mut Option<oneshot::Receiver<()>>) {
    match stdin {
        None => std::future::pending().await,
        Some(end) => {
            // A dropped sender also means that the reader thread has ended.
            let _ = end.await;
            *stdin = None;
        }
    }
}

/// Reads standard input to its end on a detached thread.
fn stdin_end() -> std::io::Result<oneshot::Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        let mut input = std::io::stdin().lock();
        let mut bytes = [0; 512];
        while input.read(&mut bytes).is_ok_and(|read| read > 0) {}
        // The receiver is gone if the node has shut down for another reason.
        let _ = sender.send(());
    })?;
    Ok(receiver)
}

/// Waits for `pause`, and then for events of the node. Later calls never return once the stream has
/// ended.
async fn next_events(events: &mut Option<EventStream>, pause: Duration) {
    tokio::time::sleep(pause).await;
    match events {
        None => std::future::pending().await,
        Some(stream) => {
            if poll_fn(|context| stream.as_mut().poll_next(context)).await.is_none() {
                *events = None;
            } else {
                // One look at the status covers all events so far.
                let mut context = Context::from_waker(Waker::noop());
                while let Poll::Ready(Some(_)) = stream.as_mut().poll_next(&mut context) {}
            }
        }
    }
}
