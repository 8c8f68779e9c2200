//! Starts a node: its stores, its cores and its threads.
//!
//! A *core* is one consensus group without I/O: its protocol and its state machine. A *round* is
//! one pass of the event loop that drives all cores, usually on the *engine thread*. In *lockstep*,
//! a mode for repeatable tests, a node has no threads and does all its work on the async runtime. A
//! *database* is a state machine that keeps its state in its own files.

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
///
/// `machine` is the state machine of the first group, and creates those of the other groups.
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
    // A code change can alter what old log entries do, unless the state machine has no state.
    let may_be_outdated = name != Stateless.name();
    let mut machines = machines(machine, config.all_groups())?;
    let has_databases = machines[0].own_disk().is_some();
    // Whether the state has replicated types: Rust types of the application that the cluster
    // stores.
    let has_types = !has_databases && machines[0].application().is_some();
    // Open the files. A durable database is opened with them, by the state machine that owns it. A
    // node in memory gets temporary databases later.
    let are_durable = has_databases && env.durability == Durability::Disk;
    let owners = if are_durable { &mut machines[..] } else { &mut [] };
    // If peers can send snapshots, opening may repair a corrupt checkpoint by discarding it.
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

    // Recover the groups. A note records a group's earlier panics and state differences. `Edits`
    // checks that this build of the program loses no stored value of a replicated type.
    let notes = Notes::of(&opened.directory);
    let noted = notes.for_start(config.all_groups())?;
    let edits = has_types.then(|| Edits::of(&opened.directory, config)).transpose()?;
    let stored = opened.groups.into_iter().zip(machines);
    let mut cores =
        startup.open_cores(&opened.directory, stored, databases, noted, &notes, edits.as_ref())?;
    // For each group: how this build differs from the stored data, and the file in which a node
    // without peers records the results of its commands.
    let (found, results): (Vec<_>, Vec<_>) = cores.prepared.drain(..).unzip();
    let is_alone = cores.slots.iter().all(|slot| slot.core.is_alone());
    let mut groups = startup.publish(cores);

    // Divide the disk space between the log and the checkpoints. `room` repeats that while the node
    // runs, and `survey` measures the free space for it. Then refuse to start if this build would
    // lose stored data. If the operator has overridden that refusal, `check_start` first tries to
    // copy the data directory. `place` gives it the directory, and the bytes that the copy must
    // leave free.
    let (disk, identity) = (opened.directory.disk(), opened.directory.identity().clone());
    let (room, survey) = startup.plan_room(&disk, &opened.log, &mut groups).unzip();
    if let Some(edits) = &edits {
        let on_real_disk = room.as_ref().filter(|_| config.disk.is_none());
        let place = on_real_disk
            .map(|room| (&opened.directory, &*startup.env.data_dir, room.needed_free_bytes()));
        edits.check_start(&found, is_alone, place)?;
    }

    // Start the threads. The scrub rereads all files in the background to find corruption.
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
    /// The queue of commands for the event loop. It also picks the thread that runs each round.
    inbox: Arc<Inbox<Command>>,
    /// Whether a caller or an async task may run a round itself, which saves a switch to the engine
    /// thread.
    inline: bool,
    seed: u64,
}

impl Execution {
    /// Chooses which threads run the *rounds*, the passes of the event loop.
    ///
    /// By default, that is the node's *engine thread*. With *inline* rounds, a caller or an async
    /// task may also run one, which saves a thread switch. In *lockstep*, the mode for repeatable
    /// tests, there is no engine thread, and all work runs on the thread of the async runtime.
    fn choose(
        config: &HostConfig,
        env: &Env,
        runtime: &Handle,
        machines: &[Box<dyn StateMachine>],
        has_durable_databases: bool,
    ) -> Self {
        // A state machine that may block must not run on a caller's thread or in an async task.
        let may_inline =
            config.inline_rounds && !machines.iter().any(|machine| machine.may_block());
        // Lockstep also needs state machines that never block. A database normally may, but on a
        // simulated disk it has nothing to wait for.
        let never_blocks =
            may_inline || config.inline_rounds && has_durable_databases && config.is_disk_simulated;
        let lockstep_seed = lockstep::seed(config, env, runtime).filter(|_| never_blocks);
        // Randomise the seed of a node with peers, except in lockstep. A program may pass the same
        // seed at each start, and the node would then repeat its request ids. It could mistake a
        // reply from before the restart for the answer to a new request.
        let seed = lockstep_seed.unwrap_or_else(|| match env.transport {
            Some(_) => RandomState::new().hash_one(env.seed),
            None => env.seed,
        });
        // A test runtime with paused time advances its clock when all work is idle. It must
        // therefore know whether the node is busy, which only the engine thread tracks.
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
    /// Reads the log of all groups.
    reader: LogReader,
    /// Identifies this node's log. A database stores it with each commit.
    stamp: Stamp,
    execution: Execution,
    /// Whether the node keeps applied frames until their subscribers release them.
    keeps_frames: bool,
    /// Whether a code change may have altered what old log entries do. A peer without state should
    /// then get a snapshot instead of replaying them.
    may_be_outdated: bool,
    /// Whether the state machines keep their state in their own files.
    has_databases: bool,
    /// Whether the node can replace corrupt state with a snapshot from a peer.
    gets_snapshots: bool,
}

/// The recovered cores, and their checkpoint stores, by group.
#[derive(Default)]
struct Cores {
    /// One pair for each group with replicated types. `Found` says how the types in this build
    /// differ from the stored ones. `ResultsFile` is where a node without peers records the values
    /// that its commands have changed, so that a new build can take them over.
    prepared: Vec<(Found, ResultsFile)>,
    stores: Vec<Arc<CheckpointStore>>,
    /// Each core, with the event loop's data about it.
    slots: Vec<GroupSlot>,
    /// Why a group without data has not created a new cluster, and waits to be added to one.
    founding_refusal: Option<String>,
}

/// The groups, once other threads can see their status.
struct Groups {
    /// Sends and receives snapshots. `None` without a transport.
    snapshots: Option<Arc<Snapshots>>,
    /// The status and the command queue, which other threads use.
    shared: Arc<Shared>,
    /// The checkpoint store of each group. Empty once the checkpoint thread owns the stores.
    stores: Vec<Arc<CheckpointStore>>,
    /// Each core, with the event loop's data about it.
    slots: Vec<GroupSlot>,
    /// When the recovery ended. All timers of the node start from this time.
    now: Duration,
}

/// The parts of the data directory that the event loop owns.
struct Storage {
    /// The open directory, its log, and the background check for corruption.
    files: Files,
    /// The files that record each group's panics and state differences.
    notes: Notes,
    /// Checks that a code change loses no stored value. `None` without replicated types.
    edits: Option<Edits>,
    /// Divides the disk space between the log and the checkpoints. `None` for a node in memory.
    room: Option<Room>,
}

/// The background threads that do blocking work for the event loop.
struct Workers {
    /// Reads old log entries for lagging peers and subscribers.
    fetches: Worker<FetchJob>,
    /// Times calls out while a round blocks.
    watchdog: Arc<Watchdog>,
    /// Records the results of commands while the node has no peers. `None` unless the node has
    /// replicated types and a disk.
    results: Option<ResultsWriter>,
    /// Stores checkpoints and installs snapshots. `None` if the node keeps no checkpoints.
    checkpoints: Option<Worker<CheckpointWork>>,
    /// Set at shutdown to the time at which the checkpoint thread abandons its work.
    close_deadline: CloseDeadline,
}

/// The shared references through which API calls reach the running node.
struct Handles {
    shared: Arc<Shared>,
    snapshots: Option<Arc<Snapshots>>,
    /// Times calls out while a round blocks.
    watchdog: Arc<Watchdog>,
    /// The checkpoint store of each group, or empty if the node keeps none. The references are
    /// weak, so that a handle does not keep the files of a closed node open.
    checkpoints: Vec<Weak<CheckpointStore>>,
    /// For each group, the driver's checks that can run outside the event loop, such as of
    /// signatures.
    inspectors: Vec<Option<Arc<dyn Inspector>>>,
    disk: Arc<dyn Disk>,
    /// Says to which cluster and node the data directory belongs.
    identity: Identity,
}

impl Startup<'_> {
    /// Returns whether the node stores checkpoints. Even a node in memory does if it may have to
    /// send a snapshot, or keeps frames for subscribers.
    fn keeps_checkpoints(&self) -> bool {
        self.env.durability == Durability::Disk || self.env.transport.is_some() || self.keeps_frames
    }

    /// Recovers each consensus group from its checkpoint and its log, and builds its *core*: the
    /// group's logic without I/O.
    ///
    /// `databases` has the open database of each group, or is empty. `noted` has each group's note,
    /// the record of its earlier panics and state differences, as read from `notes`. `edits` checks
    /// replicated types against code changes.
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
            // When a corrupt checkpoint is set aside, a placeholder with an empty `position` takes
            // its place. If the newest checkpoint is such a placeholder, the group has lost its
            // state. A group with a database has not, because the database holds the state.
            if !self.has_databases
                && stored.checkpoints.latest().is_some_and(|meta| meta.position.is_empty())
            {
                note = note.without_state();
            }
            // Start from no state if it is lost, from the group's database if it has one, and
            // otherwise from the stored checkpoint. `open_copy` loads that checkpoint into a
            // temporary database if the state machine needs one.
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
            // Show the program the frames that the log has beyond the checkpoint, if it asks for
            // them.
            let replayed_indexes = replayed(&stored);
            if let Some(on_unapplied) = &env.on_unapplied {
                frames_after(replayed_indexes.start() - 1, &stored.recovered.entries)
                    .for_each(|frame| on_unapplied(&frame));
            }
            // A group without data either creates itself with the configured members (`may_found`),
            // or starts without members and waits to be added. The rules differ between the
            // cluster's original groups, which are the first `config.groups`, and those added
            // later.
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
            let is_in_memory = env.durability == Durability::Memory;
            let mut core_config = config.core(group, env.node, is_in_memory);
            core_config.checkpoint.stored = self.keeps_checkpoints();
            let core = driver.open(core_config, start, env.clock.now());
            drop(checkpoint);
            // Restoring is the first step that checks the checkpoint against its digests. If it is
            // corrupt, mark the directory, so that the next start examines all files.
            if matches!(core, Err(OpenError::Restore(_))) && stored.checkpoints.verify().is_err() {
                marker::write(&*directory.root(), &[]);
            }
            let mut core = core?;
            if let Some(edits) = edits.filter(|_| env.durability == Durability::Disk) {
                cores.prepared.extend(edits.prepare(&mut core, replayed_indexes)?);
            }
            self.enable(&mut core, group, note, notes);
            cores.slots.push(GroupSlot::new(core));
            cores.stores.push(Arc::new(stored.checkpoints));
        }
        cores.founding_refusal = founding.refusal;
        Ok(cores)
    }

    /// Turns on the features of a group's `core` that a running node needs, and that commands on a
    /// stopped node do not.
    ///
    /// `note` is the group's record of earlier panics and state differences.
    fn enable(&self, core: &mut HostCore<Waiters>, group: GroupId, note: Note, notes: &Notes) {
        // Let the driver look up the tags of the entries that the log still has, such as Raft
        // terms.
        let tag_at = &|index| self.reader.tag(group, index);
        core.set_retained_log(RetainedLog { tag_at, may_be_outdated: self.may_be_outdated });
        // Let other threads run the state machine's blocking work.
        core.enable_jobs();
        // Nodes compare their replicated values to detect divergence, but only if they run the same
        // executable, so give the core its id. Also let the application's queries run on separate
        // threads. Skip both in a repeatable test (lockstep), whose outcome must depend neither on
        // the executable nor on thread timing.
        if !self.execution.inbox.is_lockstep() {
            core.set_build(*crate::disk::build_id::BUILD);
            core.run_reads_with(crate::threads::read_threads::run);
        }
        // If the application has panicked on a command, the operator may have approved skipping it.
        core.set_approval(note.panic.as_ref().and_then(|_| notes.approval(group)));
        core.enable_notes(note);
    }

    /// Makes the recovered groups visible to other threads: stores the status of each, and
    /// registers its checkpoints with the service that sends and receives snapshots.
    fn publish(&self, cores: Cores) -> Groups {
        let Self { config, env, runtime, execution: Execution { inbox, .. }, .. } = self;
        let Cores { slots, stores, founding_refusal, .. } = cores;
        let now = env.clock.now();
        let statuses: Vec<_> = slots.iter().map(|slot| slot.core.status()).collect();
        if let Some(transport) = &env.transport {
            forget_former_peers(&**transport, &statuses);
        }
        let shared = Arc::new(Shared::new(Arc::clone(inbox), statuses, config.groups));
        // If a node without data has declined to create a new cluster, its status says why.
        shared.status_cache().founding_refusal = founding_refusal;
        let snapshots = env.transport.as_ref().map(|transport| {
            let config = SnapshotsConfig {
                is_lockstep: inbox.is_lockstep(),
                has_databases: self.has_databases,
                // A seal is a hash of a whole checkpoint, which validators compare.
                needs_seals: slots[0].core.compares_snapshots(),
                ..config.snapshots.clone()
            };
            let snapshots = snapshots(transport, runtime, config, inbox);
            for ((group, store), slot) in (0..).map(GroupId::new).zip(&stores).zip(&slots) {
                snapshots.serve(group, store, self.reader.clone());
                // Normally a snapshot must be newer than the group's checkpoint. But the checkpoint
                // of a group that has lost its state is only a placeholder: it has an index and no
                // content. Such a group needs a snapshot at that same index too.
                if slot.core.awaits_snapshot() {
                    snapshots.lose_state(group);
                }
            }
            Arc::new(snapshots)
        });
        Groups { snapshots, shared, stores, slots, now }
    }

    /// Divides the disk space between the log and the checkpoints for the first time.
    ///
    /// Returns the `Room`, which repeats that decision while the node runs, and the `Survey`, which
    /// measures the free space for it. Returns `None` for a node in memory.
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
        // A shared counter of the bytes that were missing when a snapshot was refused.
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
        let (corrupt_groups, is_backup_running) = (BTreeSet::new(), false);
        let space = room.decide(*now, demands, &corrupt_groups, is_backup_running);
        shared.status_cache().metrics.space = space;
        // `decide` has set the size limit of the log. The checkpoints and trims that it asks for
        // are started by the event loop, so make the loop decide again on its first pass.
        room.expire();
        Some((room, survey))
    }

    /// Starts the scrub, which slowly rereads all files to find corruption early. It also measures
    /// the free disk space, with `survey`.
    fn start_scrub(
        &self,
        directory: &DataDir,
        groups: &Groups,
        survey: Survey,
    ) -> io::Result<Scrubbing> {
        let shared = Arc::clone(&groups.shared);
        let scrubber = Scrubber::new(directory, self.reader.clone(), groups.stores.clone());
        // These facts determine from where the node can repair a corrupt file.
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

    /// Starts the background threads. The checkpoint thread takes the stores of `groups`.
    ///
    /// `results` has the files in which a node without peers records the results of its commands.
    fn start_workers(&self, groups: &mut Groups, results: Vec<ResultsFile>) -> io::Result<Workers> {
        let Self { config, env, reader, execution: Execution { inbox, .. }, .. } = self;
        let weak_stores = groups.stores.iter().map(Arc::downgrade).collect();
        let fetches = workers::fetches(reader.clone(), weak_stores, Arc::clone(inbox))?;
        let watchdog = Watchdog::start(Arc::clone(inbox), Arc::clone(&env.clock))?;
        // A test's paused clock jumps ahead whenever the async runtime is idle, even if another
        // thread is still writing. Under such a clock, write the results without a thread.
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
            // In lockstep, the mode for repeatable tests, delay each checkpoint by the time that
            // the simulated disk sets for it.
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
        // Before a peer repairs its corrupt data, it asks whether each group has a quorum without
        // it. `answerer` replies to that question.
        let answerer = Answerer { shared, clock, transport: Arc::downgrade(&transport) };
        let (inspectors, runtime) = (inspectors.to_vec(), self.runtime.clone());
        let may_lie = self.driver.capabilities().members_may_lie();
        let network = Network::start(
            transport, snapshots, answerer, inspectors, may_lie, runtime, groups.now,
        );
        // If the async runtime shuts down, the transport's tasks end with it. Make the health check
        // report that.
        groups.shared.watch_runtime(&self.runtime);
        Some(network)
    }

    /// Assembles the state of the event loop from the started parts. The loop does not run yet.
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
        // If the clock is the runtime's, which a test may pause, tell the runtime when the node is
        // busy.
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

    /// Starts the event loop, normally on a new *engine thread*. A *round* is one pass of the loop.
    ///
    /// In *lockstep*, the mode for repeatable tests, the node has no threads. Its callers and an
    /// async task then run the rounds.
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
        // An async task can run rounds too. In lockstep it replaces the engine thread. With
        // `inline`, it saves a switch to that thread. A node without a transport gets no task,
        // because it must keep working when its async runtime is idle or gone.
        if inbox.is_lockstep() || (*inline && self.env.transport.is_some()) {
            let inbox = Arc::clone(inbox);
            self.runtime.spawn(async move { inbox.run_task().await });
        }
        Ok(())
    }

    /// Builds the object that serves the node's API calls. `routing` maps namespaces to groups.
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
            // The node uses these stores to read single keys from a checkpoint. A database's
            // checkpoint is an opaque dump without such keys, so pass no stores in that case.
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

/// Refuses groups added after the cluster's creation if the driver tolerates malicious members. A
/// new group would start with the founders as its members, although some may have been removed.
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
