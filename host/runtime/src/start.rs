//! Starts a node: its stores, its cores and its threads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_driver_api::{DecodedBatch, Inspector, RetainedLog};
use quorate_host_core::{
    Backlog, GroupStores, HostCore, Note, OpenDatabase, RecoveredCheckpoint, SharedLinks, Stamp,
    Start,
};
use quorate_replicator::{
    Backend, Capability, Durability, Env, Frame, GroupId, GroupStatus, OpenError, StateMachine,
    Stateless, Timeline, Transport,
};
use quorate_storage::{
    Body, CheckpointStore, DataDir, Disk, Entry, Identity, Index, Log, LogReader, Scrubber,
};
use tokio::runtime::Handle;

use crate::HostConfig;
use crate::calls::backup::Backups;
use crate::calls::node::HostNode;
use crate::calls::routing::Routing;
use crate::disk::damage::marker;
use crate::disk::damage::quorum_query::Answerer;
use crate::disk::damage::scrub::{Scrub, Scrubbing, Sources};
use crate::disk::databases::open_copy;
use crate::disk::edits::{Edits, Found, ResultsFile, replayed};
use crate::disk::files::{self, Files, Purpose};
use crate::disk::founding::Founding;
use crate::disk::notes::Notes;
use crate::disk::room::{Room, Survey};
use crate::driver::ConfiguredDriver;
use crate::fitness::Fitness;
use crate::offline::siblings::machines;
use crate::peers::network::Network;
use crate::peers::snapshots::{OnSnapshot, Snapshots, SnapshotsConfig};
use crate::rounds::Rounds;
use crate::rounds::added_groups::AddedGroups;
use crate::rounds::evidence::EvidenceLog;
use crate::rounds::group_slot::GroupSlot;
use crate::rounds::held_calls::HeldCalls;
use crate::rounds::leaders::Leaders;
use crate::rounds::meter::Meter;
use crate::rounds::peer_reports::PeerReports;
use crate::rounds::schedule::Schedule;
use crate::threads::appliers::Appliers;
use crate::threads::command::{Command, ForGroup};
use crate::threads::inbox::Inbox;
use crate::threads::parked::Parked;
use crate::threads::placement::Placement;
use crate::threads::results_writer::ResultsWriter;
use crate::threads::runtime_time::RuntimeTime;
use crate::threads::shared::Shared;
use crate::threads::waiters::Waiters;
use crate::threads::watchdog::Watchdog;
use crate::threads::workers::{CheckpointWork, CloseDeadline, FetchJob, Worker};
use crate::threads::{lockstep, workers};

/// Opens the data directory, recovers its state, and starts the threads.
pub(crate) fn start(
    driver: &dyn ConfiguredDriver,
    config: &HostConfig,
    env: Env,
    machine: Box<dyn StateMachine>,
) -> Result<Arc<dyn Backend>, OpenError> {
    let runtime = Handle::try_current().map_err(|_| OpenError::NoRuntime)?;
    check_transport(&env)?;
    check_added_groups(driver, config)?;
    let keeps_frames = machine.keeps_frames();
    let routing = Routing::new(machine.router(), config)?;
    files::check(config)?;
    let name = machine.name();
    let may_be_outdated = name != Stateless.name();
    let mut machines = machines(machine, config.all_groups())?;
    let has_databases = machines[0].own_disk().is_some();
    let has_types = !has_databases && machines[0].application().is_some();
    // The databases of a node in memory are temporary.
    let are_durable = has_databases && env.durability == Durability::Disk;
    let owners = if are_durable { &mut machines[..] } else { &mut [] };
    let gets_snapshots =
        driver.capabilities().offers(Capability::Repair) && env.transport.is_some();
    let purpose = Purpose::Start(gets_snapshots.then_some(driver));
    let (opened, databases) = files::open(driver.name(), config, &env, name, owners, purpose)?;
    let reader = opened.log.reader();
    let stamp = Stamp::new(&opened.directory, reader.durable_lsn());
    let execution = Execution::choose(config, &env, &runtime, &machines, are_durable);
    let startup = Startup {
        driver,
        config,
        env,
        runtime,
        reader,
        stamp,
        execution,
        keeps_frames,
        may_be_outdated,
        has_databases,
        gets_snapshots,
    };

    let notes = Notes::of(&opened.directory);
    let noted = notes.for_start(config.all_groups())?;
    let edits = has_types.then(|| Edits::of(&opened.directory, config)).transpose()?;
    let stored = opened.groups.into_iter().zip(machines);
    let mut cores =
        startup.open_cores(&opened.directory, stored, databases, noted, &notes, edits.as_ref())?;
    let (found, results): (Vec<_>, Vec<_>) = cores.prepared.drain(..).unzip();
    let is_alone = cores.slots.iter().all(|slot| slot.core.is_alone());
    let mut groups = startup.publish(cores);

    let (disk, identity) = (opened.directory.disk(), opened.directory.identity().clone());
    let (room, survey) = startup.plan_room(&disk, &opened.log, &mut groups).unzip();
    if let Some(edits) = &edits {
        let on_real_disk = room.as_ref().filter(|_| config.disk.is_none());
        let place = on_real_disk
            .map(|room| (&opened.directory, &*startup.env.data_dir, room.needed_free_bytes()));
        edits.check_start(&found, is_alone, place)?;
    }

    let thread_failed = |error: io::Error| OpenError::Driver {
        driver: driver.name().into(),
        problem: format!("a thread could not be started: {error}"),
    };
    let scrub = survey.map(|survey| startup.start_scrub(&opened.directory, &groups, survey));
    let scrub = scrub.transpose().map_err(thread_failed)?;
    let files = Files::start(
        opened.directory,
        opened.log,
        scrub,
        startup.env.durability,
        config,
        &groups.shared,
    )
    .map_err(thread_failed)?;
    let storage = Storage { files, notes, edits, room };
    startup.launch(groups, storage, results, routing, disk, identity).map_err(thread_failed)
}

/// Where the rounds of a node run, and the seed of their random choices.
struct Execution {
    inbox: Arc<Inbox<Command>>,
    /// Whether rounds may run outside of the engine thread.
    inline: bool,
    seed: u64,
}

impl Execution {
    fn choose(
        config: &HostConfig,
        env: &Env,
        runtime: &Handle,
        machines: &[Box<dyn StateMachine>],
        has_durable_databases: bool,
    ) -> Self {
        let may_inline =
            config.inline_rounds && !machines.iter().any(|machine| machine.may_block());
        // A database on a simulated disk has nothing to wait for.
        let never_blocks =
            may_inline || config.inline_rounds && has_durable_databases && config.is_disk_simulated;
        let lockstep_seed = lockstep::seed(config, env, runtime).filter(|_| never_blocks);
        // A program may pass the same seed at each start. Peers could then answer a new request
        // with their reply to one from before the restart.
        let seed = lockstep_seed.unwrap_or_else(|| match env.transport {
            Some(_) => RandomState::new().hash_one(env.seed),
            None => env.seed,
        });
        // A paused runtime must see the node as busy or idle, which only the engine thread tracks.
        let inline = may_inline && !env.clock.follows_runtime();
        let inbox = Arc::new(match lockstep_seed {
            Some(_) => Inbox::lockstep(config.requests_max),
            None => Inbox::new(config.requests_max, Placement::new(inline)),
        });
        Self { inbox, inline, seed }
    }
}

/// The values that all startup steps share once the files are open.
struct Startup<'a> {
    driver: &'a dyn ConfiguredDriver,
    config: &'a HostConfig,
    env: Env,
    runtime: Handle,
    reader: LogReader,
    stamp: Stamp,
    execution: Execution,
    keeps_frames: bool,
    may_be_outdated: bool,
    has_databases: bool,
    gets_snapshots: bool,
}

/// The recovered cores, and their checkpoint stores, by group.
#[derive(Default)]
struct Cores {
    /// The results of [`Edits::prepare`], for each group with replicated types.
    prepared: Vec<(Found, ResultsFile)>,
    stores: Vec<Arc<CheckpointStore>>,
    slots: Vec<GroupSlot>,
    founding_refusal: Option<String>,
}

/// The groups, once other threads can see their status.
struct Groups {
    snapshots: Option<Arc<Snapshots>>,
    shared: Arc<Shared>,
    /// Empty once the checkpoint thread owns the stores.
    stores: Vec<Arc<CheckpointStore>>,
    slots: Vec<GroupSlot>,
    /// When the recovery ended. All timers of the node start from this time.
    now: Duration,
}

/// The parts of the data directory that the event loop owns.
struct Storage {
    files: Files,
    notes: Notes,
    edits: Option<Edits>,
    room: Option<Room>,
}

/// The background threads that do blocking work for the event loop.
struct Workers {
    fetches: Worker<FetchJob>,
    watchdog: Arc<Watchdog>,
    results: Option<ResultsWriter>,
    checkpoints: Option<Worker<CheckpointWork>>,
    close_deadline: CloseDeadline,
}

/// The shared references through which API calls reach the running node.
struct Handles {
    shared: Arc<Shared>,
    snapshots: Option<Arc<Snapshots>>,
    watchdog: Arc<Watchdog>,
    checkpoints: Vec<Weak<CheckpointStore>>,
    inspectors: Vec<Option<Arc<dyn Inspector>>>,
    disk: Arc<dyn Disk>,
    identity: Identity,
}

impl Startup<'_> {
    /// Returns whether the node stores checkpoints. Even a node in memory does if it may have to
    /// send a snapshot, or keeps frames for subscribers.
    fn keeps_checkpoints(&self) -> bool {
        self.env.durability == Durability::Disk || self.env.transport.is_some() || self.keeps_frames
    }

    /// Recovers the core of each group from its checkpoint and its log.
    fn open_cores(
        &self,
        directory: &DataDir,
        groups: impl Iterator<Item = (GroupStores, Box<dyn StateMachine>)>,
        databases: Vec<OpenDatabase>,
        mut noted: BTreeMap<GroupId, Note>,
        notes: &Notes,
        edits: Option<&Edits>,
    ) -> Result<Cores, OpenError> {
        let Self { driver, config, env, execution, .. } = self;
        let (mut cores, mut databases) = (Cores::default(), databases.into_iter());
        let mut founding = Founding::new(config, env, directory.store());
        for (number, (mut stored, mut machine)) in (0..).zip(groups) {
            let group = GroupId::new(u32::try_from(number).expect("a group index fits in u32"));
            let mut note = noted.remove(&group).unwrap_or_default();
            if !self.has_databases
                && stored.checkpoints.latest().is_some_and(|meta| meta.position.is_empty())
            {
                note = note.without_state();
            }
            let mut checkpoint = match databases.next() {
                _ if note.is_state_lost => {
                    Some(RecoveredCheckpoint::lost(stored.checkpoints.latest()))
                }
                Some(database) => database.resume(
                    &mut *machine,
                    &stored.checkpoints,
                    stored.recovered.first,
                    self.stamp,
                )?,
                None => open_copy(group, &mut *machine, stored.checkpoint()?)?,
            };
            let log = replayed(&stored);
            if let Some(on_unapplied) = &env.on_unapplied {
                frames_after(log.start() - 1, &stored.recovered.entries)
                    .for_each(|frame| on_unapplied(&frame));
            }
            let may_found = match cores.slots.first().filter(|_| group.number() >= config.groups) {
                None => founding.allows_home(&stored)?,
                Some(GroupSlot { core, .. }) => founding.allows_added(&stored, core.is_alone()),
            };
            let start = Start {
                members: if may_found { env.members.clone() } else { Vec::new() },
                incarnation: directory.store(),
                seed: execution.seed.wrapping_add(number),
                machine,
                checkpoint: checkpoint.as_mut().map(RecoveredCheckpoint::stored),
                log: stored.recovered,
            };
            let mut core = config.core(group, env.node, env.durability == Durability::Memory);
            core.checkpoint.stored = self.keeps_checkpoints();
            let core = driver.open(core, start, env.clock.now());
            drop(checkpoint);
            // Restoring is the first step that checks the checkpoint against its digests. If it is
            // corrupt, mark the directory, so that the next start examines all files.
            if matches!(core, Err(OpenError::Restore(_))) && stored.checkpoints.verify().is_err() {
                marker::write(&*directory.root(), &[]);
            }
            let mut core = core?;
            if let Some(edits) = edits.filter(|_| env.durability == Durability::Disk) {
                cores.prepared.extend(edits.prepare(&mut core, log)?);
            }
            self.enable(&mut core, group, note, notes);
            cores.slots.push(GroupSlot::new(core));
            cores.stores.push(Arc::new(stored.checkpoints));
        }
        cores.founding_refusal = founding.refusal;
        Ok(cores)
    }

    /// Enables the features that a running node needs and offline work does not, such as jobs.
    fn enable(&self, core: &mut HostCore<Waiters>, group: GroupId, note: Note, notes: &Notes) {
        let tag_at = &|index| self.reader.tag(group, index);
        core.set_retained_log(RetainedLog { tag_at, may_be_outdated: self.may_be_outdated });
        core.enable_jobs();
        if !self.execution.inbox.is_lockstep() {
            core.set_build(*crate::disk::build_id::BUILD);
            core.run_reads_with(crate::threads::read_threads::run);
        }
        core.set_approval(note.panic.as_ref().and_then(|_| notes.approval(group)));
        core.enable_notes(note);
    }

    /// Publishes the first status of each group, and offers its checkpoints to the peers.
    fn publish(&self, cores: Cores) -> Groups {
        let Self { config, env, runtime, execution: Execution { inbox, .. }, .. } = self;
        let Cores { slots, stores, founding_refusal, .. } = cores;
        let now = env.clock.now();
        let statuses: Vec<_> = slots.iter().map(|slot| slot.core.status()).collect();
        if let Some(transport) = &env.transport {
            forget_former_peers(&**transport, &statuses);
        }
        let shared = Arc::new(Shared::new(Arc::clone(inbox), statuses, config.groups));
        shared.status_cache().founding_refusal = founding_refusal;
        let snapshots = env.transport.as_ref().map(|transport| {
            let config = SnapshotsConfig {
                is_lockstep: inbox.is_lockstep(),
                has_databases: self.has_databases,
                needs_seals: slots[0].core.compares_snapshots(),
                ..config.snapshots.clone()
            };
            let snapshots = snapshots(transport, runtime, config, inbox);
            for ((group, store), slot) in (0..).map(GroupId::new).zip(&stores).zip(&slots) {
                snapshots.serve(group, store, self.reader.clone());
                if slot.core.awaits_snapshot() {
                    snapshots.lose_state(group);
                }
            }
            Arc::new(snapshots)
        });
        Groups { snapshots, shared, stores, slots, now }
    }

    /// Divides the disk space for the first time. Returns `None` for a node in memory.
    fn plan_room(
        &self,
        disk: &Arc<dyn Disk>,
        log: &Log,
        groups: &mut Groups,
    ) -> Option<(Room, Survey)> {
        if self.env.durability != Durability::Disk {
            return None;
        }
        let Groups { snapshots, shared, stores, slots, now } = groups;
        let lacking = snapshots.as_deref().map(Snapshots::lacking_bytes).unwrap_or_default();
        let (mut room, survey) = Room::new(
            self.config,
            Arc::clone(disk),
            log.space(),
            stores,
            self.has_databases,
            lacking,
        );
        // The log must know its size limit before it preallocates a spare segment.
        let demands = slots.iter_mut().map(|slot| slot.core.space_demand(*now));
        let space = room.decide(*now, demands, &BTreeSet::new(), false);
        shared.status_cache().metrics.space = space;
        room.expire();
        Some((room, survey))
    }

    fn start_scrub(
        &self,
        directory: &DataDir,
        groups: &Groups,
        survey: Survey,
    ) -> io::Result<Scrubbing> {
        let shared = Arc::clone(&groups.shared);
        let scrubber = Scrubber::new(directory, self.reader.clone(), groups.stores.clone());
        let sources = Sources {
            has_database: self.has_databases,
            gets_snapshots: self.gets_snapshots,
            may_peers_lie: self.driver.capabilities().members_may_lie(),
            free_bytes_min: self.config.snapshots.free_bytes_min,
            lacks_room: groups.snapshots.as_deref().map(Snapshots::lacks_room).unwrap_or_default(),
        };
        let (transport, interval) = (self.env.transport.clone(), self.config.scrub_interval);
        let scrub = Scrub::new(scrubber, directory, shared, transport, sources, survey, interval);
        Scrubbing::start(self.runtime.clone(), scrub, groups.now)
    }

    /// Starts the workers, the network and the event loop, and returns the node's API handle.
    fn launch(
        self,
        mut groups: Groups,
        storage: Storage,
        results: Vec<ResultsFile>,
        routing: Routing,
        disk: Arc<dyn Disk>,
        identity: Identity,
    ) -> io::Result<Arc<dyn Backend>> {
        let mut checkpoints = Vec::new();
        if self.keeps_checkpoints() {
            checkpoints.extend(groups.stores.iter().map(Arc::downgrade));
        }
        let workers = self.start_workers(&mut groups, results)?;
        let inspectors: Vec<_> = groups.slots.iter().map(|slot| slot.core.inspector()).collect();
        let network = self.start_network(&groups, &inspectors);
        let handles = Handles {
            shared: Arc::clone(&groups.shared),
            snapshots: groups.snapshots.clone(),
            watchdog: Arc::clone(&workers.watchdog),
            checkpoints,
            inspectors,
            disk,
            identity,
        };
        let rounds = self.rounds(groups, storage, workers, network);
        self.run(rounds)?;
        Ok(self.into_node(routing, handles))
    }

    /// Starts the workers. The checkpoint thread takes the stores of `groups`.
    fn start_workers(&self, groups: &mut Groups, results: Vec<ResultsFile>) -> io::Result<Workers> {
        let Self { config, env, reader, execution: Execution { inbox, .. }, .. } = self;
        let weak_stores = groups.stores.iter().map(Arc::downgrade).collect();
        let fetches = workers::fetches(reader.clone(), weak_stores, Arc::clone(inbox))?;
        let watchdog = Watchdog::start(Arc::clone(inbox), Arc::clone(&env.clock))?;
        let is_inline = inbox.is_lockstep() || env.clock.follows_runtime();
        let results = (!results.is_empty())
            .then(|| ResultsWriter::start(results, Arc::clone(&watchdog.held), is_inline))
            .transpose()?;
        let close_deadline = CloseDeadline::default();
        let mut checkpoints = None;
        if self.keeps_checkpoints() {
            let started = workers::checkpoints(
                std::mem::take(&mut groups.stores),
                self.has_databases,
                groups.snapshots.clone(),
                reader.clone(),
                Arc::clone(&groups.shared),
                close_deadline.clone(),
            )?;
            checkpoints = Some(match config.disk.clone().filter(|_| inbox.is_lockstep()) {
                Some(disk) => lockstep::delay_checkpoints(started, disk, self.runtime.clone()),
                None => started,
            });
        }
        Ok(Workers { fetches, watchdog, results, checkpoints, close_deadline })
    }

    /// Begins to receive from the peers. Returns `None` without a transport.
    fn start_network(
        &self,
        groups: &Groups,
        inspectors: &[Option<Arc<dyn Inspector>>],
    ) -> Option<Network> {
        let (transport, snapshots) = self.env.transport.clone().zip(groups.snapshots.clone())?;
        let (shared, clock) = (Arc::clone(&groups.shared), Arc::clone(&self.env.clock));
        let answerer = Answerer { shared, clock, transport: Arc::downgrade(&transport) };
        let (inspectors, runtime) = (inspectors.to_vec(), self.runtime.clone());
        let may_lie = self.driver.capabilities().members_may_lie();
        let network = Network::start(
            transport, snapshots, answerer, inspectors, may_lie, runtime, groups.now,
        );
        groups.shared.watch_runtime(&self.runtime);
        Some(network)
    }

    fn rounds(
        &self,
        groups: Groups,
        storage: Storage,
        workers: Workers,
        network: Option<Network>,
    ) -> Rounds {
        let Self { config, env, execution: Execution { inbox, seed, .. }, .. } = self;
        let Groups { shared, slots, now, .. } = groups;
        let Storage { files, notes, edits, room } = storage;
        let Workers { fetches, watchdog, results, checkpoints, close_deadline } = workers;
        let runtime_time = env
            .clock
            .follows_runtime()
            .then(|| RuntimeTime::start(&self.runtime, env, inbox, slots.len()));
        Rounds {
            node: env.node,
            backlog: Backlog::new(slots.len()),
            schedule: Schedule::new(slots.len()),
            fitness: Fitness::new(env.node, config.log.stall_timeout, slots.len(), now),
            groups: slots,
            added_groups: AddedGroups::new(config.groups),
            shared: Arc::clone(&shared),
            clock: Arc::clone(&env.clock),
            runtime_time,
            files,
            notes,
            edits,
            results,
            checkpoints,
            close_deadline,
            fetches,
            postponed: VecDeque::new(),
            appliers: Appliers::new(Arc::clone(inbox), self.reader.clone(), self.stamp, *seed),
            held: HeldCalls::new(config.requests_max),
            parked: Parked::default(),
            watchdog,
            network,
            peer_reports: PeerReports::default(),
            has_new_members: false,
            leaders: config.leaders_together.then(|| Leaders::new(env.node)),
            links: SharedLinks::default(),
            unfit_to_lead: BTreeSet::new(),
            room,
            evidence: EvidenceLog::default(),
            meter: Meter::new(shared, Arc::clone(&env.clock)),
            closing_jobs: BTreeSet::new(),
            ended: None,
        }
    }

    /// Hands the rounds to the engine thread, or to the callers of a node in lockstep.
    fn run(&self, rounds: Rounds) -> io::Result<()> {
        let Execution { inbox, inline, .. } = &self.execution;
        if inbox.is_lockstep() {
            inbox.begin(Box::new(rounds));
        } else {
            let served = Arc::clone(inbox);
            std::thread::Builder::new()
                .name("quorate-engine".into())
                .spawn(move || served.run_thread(Box::new(rounds)))?;
        }
        // A node without a transport must keep working when its runtime is idle or gone.
        if inbox.is_lockstep() || *inline && self.env.transport.is_some() {
            let inbox = Arc::clone(inbox);
            self.runtime.spawn(async move { inbox.run_task().await });
        }
        Ok(())
    }

    fn into_node(self, routing: Routing, handles: Handles) -> Arc<HostNode> {
        let Self { driver, config, env, runtime, reader, keeps_frames, has_databases, .. } = self;
        let Handles { shared, snapshots, watchdog, checkpoints, inspectors, disk, identity } =
            handles;
        Arc::new_cyclic(|this| HostNode {
            this: Weak::clone(this),
            keeps_frames,
            node: env.node,
            driver: driver.name(),
            capabilities: driver.capabilities(),
            durability: env.durability,
            clock: Arc::clone(&env.clock),
            requests_max: config.requests_max,
            backups: Backups::new(
                identity,
                Arc::clone(&shared),
                reader.clone(),
                &checkpoints,
                has_databases,
                routing.router.clone(),
                env.clock,
            ),
            groups: config.all_groups(),
            routing,
            shared,
            // A database's checkpoint holds an opaque export, so readers cannot pin it.
            checkpoints: if has_databases { Vec::new() } else { checkpoints },
            transport: env.transport,
            snapshots,
            reader,
            segment_bytes: config.log.segment_bytes,
            disk,
            inspectors,
            runtime,
            watchdog,
            failed_subscriptions: Arc::default(),
        })
    }
}

/// Returns the frames of the entries after `index`. Skips a batch that cannot be decoded, because
/// no node applies it.
fn frames_after(index: Index, entries: &[Entry]) -> impl Iterator<Item = Frame> {
    let decode = move |entry: &Entry| match &entry.body {
        Body::Frames(bytes) if entry.index > index => DecodedBatch::decode(bytes).ok(),
        _ => None,
    };
    entries.iter().filter_map(decode).flat_map(|batch| batch.frames)
}

/// Checks that a node with peers has a transport.
fn check_transport(env: &Env) -> Result<(), OpenError> {
    if env.members == [env.node] || env.transport.is_some() {
        return Ok(());
    }
    Err(OpenError::Config {
        problem: format!(
            "{} is configured for a cluster of {} nodes but has no transport; configure one",
            env.node,
            env.members.len()
        ),
    })
}

fn check_added_groups(driver: &dyn ConfiguredDriver, config: &HostConfig) -> Result<(), OpenError> {
    let name = driver.name();
    if config.added_groups == 0 || !driver.capabilities().members_may_lie() {
        return Ok(());
    }
    let problem = format!(
        "added_groups must be 0 with driver {name}: a new group would trust the founders again"
    );
    Err(OpenError::Config { problem })
}

/// Keeps a restored or recovered node from dialling the peers in its old settings. The restore may
/// be a test beside the live cluster, whose nodes would mistake this copy for the restarted
/// original.
fn forget_former_peers(transport: &dyn Transport, groups: &[GroupStatus]) {
    let is_alone =
        |group: &GroupStatus| group.members == [transport.local_id()] && group.learners.is_empty();
    if groups.iter().all(|group| group.timeline != Timeline::FIRST && is_alone(group)) {
        transport.members(&[]);
    }
}

/// Creates the snapshot service, which reports to the engine thread.
fn snapshots(
    transport: &Arc<dyn Transport>,
    runtime: &Handle,
    config: SnapshotsConfig,
    inbox: &Arc<Inbox<Command>>,
) -> Snapshots {
    let inbox = Arc::clone(inbox);
    let on_snapshot: OnSnapshot = Arc::new(move |group, report| {
        let report = Command::Group(group.number() as usize, ForGroup::Snapshot(report));
        inbox.report_to_thread(report);
    });
    Snapshots::new(Arc::clone(transport), runtime.clone(), config, on_snapshot)
}
