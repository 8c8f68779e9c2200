//! Starts a node: its stores, its cores and its threads.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::{Arc, Weak};

use quorate_driver_api::{DecodedBatch, RetainedLog};
use quorate_host_core::{Backlog, RecoveredCheckpoint, SharedLinks, Stamp, Start};
use quorate_replicator::{
    Backend, Capability, Durability, Env, Frame, GroupId, GroupStatus, OpenError, StateMachine,
    Stateless, Timeline, Transport,
};
use quorate_storage::{Body, Entry, Index, Scrubber};
use tokio::runtime::Handle;

use crate::HostConfig;
use crate::calls::backup::Backups;
use crate::calls::node::HostNode;
use crate::calls::routing::Routing;
use crate::disk::damage::marker;
use crate::disk::damage::quorum_query::Answerer;
use crate::disk::damage::scrub::{Scrub, Scrubbing, Sources};
use crate::disk::databases::open_copy;
use crate::disk::edits::{Edits, replayed};
use crate::disk::files::{self, Files, Purpose};
use crate::disk::founding::Founding;
use crate::disk::notes::Notes;
use crate::disk::room::Room;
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
use crate::threads::watchdog::Watchdog;
use crate::threads::workers::CloseDeadline;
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
    // A node in memory also needs checkpoints if it may have to send a snapshot, or keeps frames.
    let keeps_frames = machine.keeps_frames();
    let keeps_checkpoints =
        env.durability == Durability::Disk || env.transport.is_some() || keeps_frames;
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
    let offers_repair = driver.capabilities().offers(Capability::Repair);
    let gets_snapshots = offers_repair && env.transport.is_some();
    let may_lie = driver.capabilities().members_may_lie();
    let purpose = Purpose::Start(gets_snapshots.then_some(driver));
    let (opened, databases) = files::open(driver.name(), config, &env, name, owners, purpose)?;
    let (mut databases, reader) = (databases.into_iter(), opened.log.reader());
    let stamp = Stamp::new(&opened.directory, reader.durable_lsn());
    let may_inline = config.inline_rounds && !machines.iter().any(|machine| machine.may_block());
    // A database on a simulated disk has nothing to wait for.
    let never_blocks =
        may_inline || config.inline_rounds && are_durable && config.is_disk_simulated;
    let lockstep_seed = lockstep::seed(config, &env, &runtime).filter(|_| never_blocks);
    // A program may pass the same seed at each start. Peers could then answer a new request with
    // their reply to one from before the restart.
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
    let notes = Notes::of(&opened.directory);
    let mut noted = notes.for_start(config.all_groups())?;
    let edits = has_types.then(|| Edits::of(&opened.directory, config)).transpose()?;
    let (mut slots, mut stores, mut prepared) = (vec![], vec![], vec![]);
    let mut founding = Founding::new(config, &env, opened.directory.store());
    for ((number, mut stored), mut machine) in (0..).zip(opened.groups).zip(machines) {
        let group = GroupId::new(u32::try_from(number).expect("a group index fits in u32"));
        let mut note = noted.remove(&group).unwrap_or_default();
        if !has_databases && stored.checkpoints.latest().is_some_and(|it| it.position.is_empty()) {
            note = note.without_state();
        }
        let mut checkpoint = match databases.next() {
            _ if note.is_state_lost => Some(RecoveredCheckpoint::lost(stored.checkpoints.latest())),
            Some(database) => database.resume(
                &mut *machine,
                &stored.checkpoints,
                stored.recovered.first,
                stamp,
            )?,
            None => open_copy(group, &mut *machine, stored.checkpoint()?)?,
        };
        let log = replayed(&stored);
        if let Some(on_unapplied) = &env.on_unapplied {
            frames_after(log.start() - 1, &stored.recovered.entries)
                .for_each(|it| on_unapplied(&it));
        }
        let may_found = match slots.first().filter(|_| group.number() >= config.groups) {
            None => founding.allows_home(&stored)?,
            Some(GroupSlot { core, .. }) => founding.allows_added(&stored, core.is_alone()),
        };
        let start = Start {
            members: if may_found { env.members.clone() } else { Vec::new() },
            incarnation: opened.directory.store(),
            seed: seed.wrapping_add(number),
            machine,
            checkpoint: checkpoint.as_mut().map(RecoveredCheckpoint::stored),
            log: stored.recovered,
        };
        let mut core = config.core(group, env.node, env.durability == Durability::Memory);
        core.checkpoint.stored = keeps_checkpoints;
        let core = driver.open(core, start, env.clock.now());
        drop(checkpoint);
        // Only now have the pairs been compared with their digests.
        if matches!(core, Err(OpenError::Restore(_))) && stored.checkpoints.verify().is_err() {
            marker::write(&*opened.directory.root(), &[]);
        }
        let mut core = core?;
        if let Some(edits) = edits.as_ref().filter(|_| env.durability == Durability::Disk) {
            prepared.extend(edits.prepare(&mut core, log)?);
        }
        let tag_at = &|index| reader.tag(group, index);
        core.set_retained_log(RetainedLog { tag_at, may_be_outdated });
        core.enable_jobs();
        if !inbox.is_lockstep() {
            core.set_build(*crate::disk::build_id::BUILD);
            core.run_reads_with(crate::threads::read_threads::run);
        }
        core.set_approval(note.panic.as_ref().and_then(|_| notes.approval(group)));
        core.enable_notes(note);
        slots.push(GroupSlot::new(core));
        stores.push(Arc::new(stored.checkpoints));
    }
    let (found, results): (Vec<_>, Vec<_>) = prepared.into_iter().unzip();
    let is_alone = slots.iter().all(|slot| slot.core.is_alone());
    let now = env.clock.now();
    let statuses: Vec<_> = slots.iter().map(|slot| slot.core.status()).collect();
    if let Some(transport) = &env.transport {
        forget_former_peers(&**transport, &statuses);
    }
    let shared = Arc::new(Shared::new(Arc::clone(&inbox), statuses, config.groups));
    shared.status_cache().founding_refusal = founding.refusal;
    let thread_failed = |error: io::Error| OpenError::Driver {
        driver: driver.name().into(),
        problem: format!("a thread could not be started: {error}"),
    };
    let snapshots = env.transport.as_ref().map(|transport| {
        let snapshots = snapshots(transport, &runtime, config, has_databases, &inbox);
        for ((group, store), slot) in (0..).map(GroupId::new).zip(&stores).zip(&slots) {
            snapshots.serve(group, store, reader.clone());
            if slot.core.awaits_snapshot() {
                snapshots.lose_state(group);
            }
        }
        Arc::new(snapshots)
    });
    let (disk, identity) = (opened.directory.disk(), opened.directory.identity().clone());
    let (mut room, survey) = (env.durability == Durability::Disk)
        .then(|| {
            let lacking = snapshots.as_ref().map(|it| it.lacking_bytes()).unwrap_or_default();
            Room::new(
                config,
                Arc::clone(&disk),
                opened.log.space(),
                &stores,
                has_databases,
                lacking,
            )
        })
        .unzip();
    if let Some(room) = &mut room {
        // The log must know its limit before it makes a spare.
        let demands = slots.iter_mut().map(|slot| slot.core.space_demand(now));
        let space = room.decide(now, demands, &BTreeSet::new(), false);
        shared.status_cache().metrics.space = space;
        room.expire();
    }
    if let Some(edits) = &edits {
        let on_real_disk = room.as_ref().filter(|_| config.disk.is_none());
        let place =
            on_real_disk.map(|it| (&opened.directory, &*env.data_dir, it.needed_free_bytes()));
        edits.check_start(&found, is_alone, place)?;
    }
    let scrub = survey.map(|survey| {
        let (directory, shared) = (&opened.directory, Arc::clone(&shared));
        let scrubber = Scrubber::new(directory, reader.clone(), stores.clone());
        let sources = Sources {
            has_database: has_databases,
            gets_snapshots,
            may_peers_lie: may_lie,
            free_bytes_min: config.snapshots.free_bytes_min,
            lacks_room: snapshots.as_ref().map(|it| it.lacks_room()).unwrap_or_default(),
        };
        let (transport, interval) = (env.transport.clone(), config.scrub_interval);
        let scrub = Scrub::new(scrubber, directory, shared, transport, sources, survey, interval);
        Scrubbing::start(runtime.clone(), scrub, now)
    });
    let scrub = scrub.transpose().map_err(thread_failed)?;
    let files = Files::start(opened.directory, opened.log, scrub, env.durability, config, &shared)
        .map_err(thread_failed)?;
    let weak_stores = stores.iter().map(Arc::downgrade).collect();
    let fetches = workers::fetches(reader.clone(), weak_stores, Arc::clone(&inbox));
    let fetches = fetches.map_err(thread_failed)?;
    let watchdog =
        Watchdog::start(Arc::clone(&inbox), Arc::clone(&env.clock)).map_err(thread_failed)?;
    let is_inline = inbox.is_lockstep() || env.clock.follows_runtime();
    let results = (!results.is_empty())
        .then(|| ResultsWriter::start(results, Arc::clone(&watchdog.held), is_inline));
    let results = results.transpose().map_err(thread_failed)?;
    let close_deadline = CloseDeadline::default();
    let proofs = reader.clone();
    let mut checkpoints = Vec::new();
    let mut writer = None;
    if keeps_checkpoints {
        checkpoints.extend(stores.iter().map(Arc::downgrade));
        let (shared, deadline) = (Arc::clone(&shared), close_deadline.clone());
        let snapshots = snapshots.clone();
        let started =
            workers::checkpoints(stores, has_databases, snapshots, reader, shared, deadline);
        let started = started.map_err(thread_failed)?;
        writer = Some(match config.disk.clone().filter(|_| inbox.is_lockstep()) {
            Some(disk) => lockstep::delay_checkpoints(started, disk, runtime.clone()),
            None => started,
        });
    }
    let inspectors: Vec<_> = slots.iter().map(|slot| slot.core.inspector()).collect();
    let network = env.transport.clone().zip(snapshots.clone()).map(|(transport, snapshots)| {
        let (shared, clock) = (Arc::clone(&shared), Arc::clone(&env.clock));
        let answerer = Answerer { shared, clock, transport: Arc::downgrade(&transport) };
        let (inspectors, runtime) = (inspectors.clone(), runtime.clone());
        Network::start(transport, snapshots, answerer, inspectors, may_lie, runtime, now)
    });
    if network.is_some() {
        shared.watch_runtime(&runtime);
    }
    let runtime_time = env
        .clock
        .follows_runtime()
        .then(|| RuntimeTime::start(&runtime, &env, &inbox, slots.len()));
    let rounds = Rounds {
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
        checkpoints: writer,
        close_deadline,
        fetches,
        postponed: VecDeque::new(),
        appliers: Appliers::new(Arc::clone(&inbox), proofs.clone(), stamp, seed),
        held: HeldCalls::new(config.requests_max),
        parked: Parked::default(),
        watchdog: Arc::clone(&watchdog),
        network,
        peer_reports: PeerReports::default(),
        has_new_members: false,
        leaders: config.leaders_together.then(|| Leaders::new(env.node)),
        links: SharedLinks::default(),
        unfit_to_lead: BTreeSet::new(),
        room,
        evidence: EvidenceLog::default(),
        meter: Meter::new(Arc::clone(&shared), Arc::clone(&env.clock)),
        closing_jobs: BTreeSet::new(),
        ended: None,
    };
    if inbox.is_lockstep() {
        inbox.begin(Box::new(rounds));
    } else {
        let served = Arc::clone(&inbox);
        std::thread::Builder::new()
            .name("quorate-engine".into())
            .spawn(move || served.run_thread(Box::new(rounds)))
            .map_err(thread_failed)?;
    }
    // A node without a transport must keep working when its runtime is idle or gone.
    if inbox.is_lockstep() || inline && env.transport.is_some() {
        runtime.spawn(async move { inbox.run_task().await });
    }
    Ok(Arc::new_cyclic(|this| HostNode {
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
            proofs.clone(),
            &checkpoints,
            has_databases,
            routing.router.clone(),
            env.clock,
        ),
        groups: config.all_groups(),
        routing,
        shared,
        // The pairs of an export mean nothing to a reader.
        checkpoints: if has_databases { Vec::new() } else { checkpoints },
        transport: env.transport,
        snapshots,
        reader: proofs,
        segment_bytes: config.log.segment_bytes,
        disk,
        inspectors,
        runtime,
        watchdog,
        failed_subscriptions: Arc::default(),
    }))
}

/// Returns the frames of the entries after `index`. No node applies a batch that it cannot decode.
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
    config: &HostConfig,
    has_databases: bool,
    inbox: &Arc<Inbox<Command>>,
) -> Snapshots {
    let is_lockstep = inbox.is_lockstep();
    let config = SnapshotsConfig { is_lockstep, has_databases, ..config.snapshots.clone() };
    let inbox = Arc::clone(inbox);
    let on_snapshot: OnSnapshot = Arc::new(move |group, report| {
        let report = Command::Group(group.number() as usize, ForGroup::Snapshot(report));
        inbox.report_to_thread(report);
    });
    Snapshots::new(Arc::clone(transport), runtime.clone(), config, on_snapshot)
}
