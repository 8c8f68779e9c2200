//! Simulates whole nodes on volumes of a fixed size. All sizes are 1/512 of the defaults.
//!
//! 1. No acknowledged write is lost, and retained log stays unless it may be trimmed.
//! 2. A node refuses writes before its state outgrows the volumes of a quorum, and still takes
//!    deletes, which free it.
//! 3. Without other writers, no write to the disk fails for lack of space.
//! 4. No peer and no backup makes a node refuse a write.
//! 5. With ample space, the checkpoints have the same indexes as on a disk of unknown size.
//! 6. When space returns, writes resume without a restart, and every node catches up.

pub(crate) mod writer;

use std::time::Duration;

use quorate_host::Retain;
use quorate_replicator::{BackupRequest, Consistency, NodeId};
use quorate_storage::{Disk as _, OpenMode, SimDisk};

use self::writer::Writer;
use crate::coverage::Coverage;
use crate::hosts::Hosts;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, PATIENCE};

const SEGMENT_BYTES: u64 = 32 << 10;

/// The pages of a small checkpoint do not scale down.
const GROUP_BYTES: u64 = 256 << 10;

/// The file of another program on the volume.
const OTHER_FILE: &str = "other";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// Lone small writes, whose log is much larger than their weight.
    SmallWrites,
    /// A peer needs a snapshot, and has no room for it.
    StuckPeer,
    /// A peer receives its snapshot slowly.
    SlowPeer,
    /// A backup begins, and never reads.
    StuckBackup,
    /// The clients add keys until they are refused.
    GrowingState,
    /// The configuration retains the whole log.
    EndlessRetention,
    /// Another program fills the volumes.
    OtherProgram,
    /// Another program fills the volumes for good, when the logs have their least size.
    LeastLog,
    AmpleSpace,
}

impl Case {
    fn of(driver: Driver, seed: u64) -> Self {
        use Case::*;
        let alone = [
            SmallWrites,
            StuckBackup,
            GrowingState,
            EndlessRetention,
            OtherProgram,
            LeastLog,
            AmpleSpace,
        ];
        let peers: &[_] = if driver == Driver::Local { &[] } else { &[StuckPeer, SlowPeer] };
        let cases = [&alone, peers].concat();
        cases[seed as usize % cases.len()]
    }

    const fn name(self) -> &'static str {
        match self {
            Self::SmallWrites => "runs with small writes",
            Self::StuckPeer => "stuck peers",
            Self::SlowPeer => "slow peers",
            Self::StuckBackup => "stuck backups",
            Self::GrowingState => "growing states",
            Self::EndlessRetention => "runs that retain everything",
            Self::OtherProgram => "volumes that another program fills",
            Self::LeastLog => "full volumes with the least log",
            Self::AmpleSpace => "runs with ample space",
        }
    }
}

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_volumes(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    let (cases, indexes) = run(driver, seed, true, trace)?;
    if Case::of(driver, seed) == Case::AmpleSpace {
        let (_, expected) = run(driver, seed, false, trace)?;
        if indexes != expected {
            return violation(format!("the checkpoints are at {indexes:?}, not at {expected:?}"));
        }
    }
    Ok(cases)
}

/// Also returns the indexes of the checkpoints that the writer has seen.
fn run(
    driver: Driver,
    seed: u64,
    is_size_known: bool,
    trace: &mut dyn FnMut(&str),
) -> Checked<(Coverage, Vec<u64>)> {
    in_paused_time(async {
        let sizes: &[_] = if driver == Driver::Raft { &[3] } else { &[4] };
        let mut cluster = Cluster::draw_among(driver, sizes, &[1, 1, 2, 3], seed, trace);
        let case = Case::of(driver, seed);
        let state_bytes = cluster.rng.u64(48 << 10..192 << 10);
        let volume = configure(&mut cluster, case, state_bytes);
        for id in &cluster.ids {
            let disk = cluster.hosts.disks.entry(*id).insert_entry(SimDisk::new(seed));
            match is_size_known {
                true => disk.get().set_volume(volume),
                false => disk.get().set_capacity(Some(u64::MAX / 2)),
            }
        }
        if case == Case::GrowingState && cluster.ids.len() > 1 && seed / 8 % 2 == 1 {
            cluster.record("single volumes that are enlarged");
            cluster.hosts.disks[&cluster.ids[0]].set_volume(1 << 30);
        }
        cluster.record(case.name());
        cluster.log(&format!("the state has {state_bytes} bytes, and each volume {volume}"));
        let sizes: &[_] =
            if case == Case::SmallWrites { &[400] } else { &[1000, 2100, 3000, 4200] };
        let mut writer = Writer::new(&mut cluster, sizes);
        let outcome = episode(&mut writer, case, state_bytes, volume).await;
        let indexes = writer.checkpoints;
        Ok((cluster.end(outcome).await?, indexes))
    })
}

/// Scales the settings of a cluster down to segments of this size.
pub(crate) fn scale_down(cluster: &mut Cluster<'_>, segment_bytes: u64) {
    (cluster.has_databases, cluster.is_idle) = (false, true);
    let divisor = ((16 << 20) / segment_bytes) as usize;
    cluster.hosts.raft.append_bytes_max /= divisor;
    cluster.hosts.raft.inflight_bytes /= divisor;
    cluster.limits.changes_bytes_max /= divisor as u64;
    let Cluster { hosts: Hosts { config: host, .. }, rng, ids, .. } = cluster;
    // The largest batch is no setting. What all nodes have in flight must fit into one record,
    // which has half a segment, less its headers.
    host.bytes_in_flight_max = (segment_bytes as usize / 2 - (3 << 10)) / ids.len();
    (host.log.segment_bytes, host.log.pinned_bytes_max) = (segment_bytes, 64 * segment_bytes);
    host.checkpoint.log_bytes = 4 * segment_bytes;
    host.checkpoint_log_bytes_max = 32 * segment_bytes;
    // A large state leaves out the timed checkpoints.
    host.checkpoint.interval = Duration::from_secs(if rng.bool() { 1 << 20 } else { 8 });
    host.snapshots.free_bytes_min = segment_bytes;
    host.retain = Retain { bytes: 4 * segment_bytes, age: Duration::ZERO };
}

/// Returns the size of a volume by the manual's rule, with `factor` times the state.
pub(crate) fn volume_bytes(cluster: &Cluster<'_>, factor: u64, state_bytes: u64) -> u64 {
    let base = 25 * cluster.hosts.config.log.segment_bytes / 2;
    base + u64::from(cluster.hosts.config.groups) * GROUP_BYTES + factor * state_bytes
}

/// Returns the size of each volume.
fn configure(cluster: &mut Cluster<'_>, case: Case, state_bytes: u64) -> u64 {
    scale_down(cluster, SEGMENT_BYTES);
    // The rule of earlier releases allowed five times the state.
    let factor = if cluster.rng.bool() { 8 } else { 5 };
    let mut volume = volume_bytes(cluster, factor, state_bytes);
    let Cluster { hosts: Hosts { config: host, .. }, rng, .. } = cluster;
    match case {
        Case::StuckPeer | Case::SlowPeer | Case::StuckBackup if rng.bool() => {
            host.trim_on_low_space = false;
            // The pieces in which a group counts its retained log do not scale down.
            host.retain.bytes = 0;
        }
        Case::EndlessRetention => {
            (host.trim_on_low_space, host.retain.bytes) = (false, u64::MAX);
            // The log of the first writes must fit, too.
            volume += state_bytes;
        }
        // A checkpoint must fit into the room of a spare, and its pages do not scale down.
        Case::LeastLog => {
            host.log.segment_bytes *= 32;
            volume += 4 * host.log.segment_bytes;
        }
        Case::AmpleSpace => volume = 1 << 30,
        _ => {}
    }
    if case == Case::SlowPeer {
        host.snapshots.bytes_per_second = Some(state_bytes / 30);
    }
    volume
}

async fn episode(writer: &mut Writer<'_, '_>, case: Case, state: u64, volume: u64) -> Checked {
    writer.cluster.start_all(Program::Usual).await?;
    writer.cluster.until_ready().await?;
    writer.load(state).await?;
    let mut disturbed = Vec::new();
    match case {
        Case::SmallWrites => writer.overwrite_with_power_cuts(3 * volume / 2).await?,
        Case::AmpleSpace => writer.overwrite(40 * SEGMENT_BYTES).await?,
        Case::StuckPeer | Case::SlowPeer => {
            let peer = writer.cluster.any_running();
            writer.cluster.crash(peer).await;
            writer.overwrite(volume).await?;
            if case == Case::StuckPeer {
                fill(&writer.cluster.hosts.disks[&peer], SEGMENT_BYTES);
                disturbed.push(peer);
            }
            writer.cluster.start(peer, Program::Usual).await?;
            writer.avoided = vec![peer];
            writer.overwrite(2 * volume).await?;
        }
        Case::StuckBackup => {
            let id = writer.cluster.any_running();
            let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
            let backup =
                writer.cluster.running[&id].backend.admin().backup(request, PATIENCE).await;
            let _backup = backup.or_else(|error| violation(format!("no backup: {error}")))?;
            writer.overwrite(2 * volume).await?;
        }
        Case::GrowingState => {
            writer.write_until_refused(volume, true).await?;
            let id = writer.cluster.any_running();
            writer.cluster.start(id, Program::Usual).await?;
            writer.delete(2).await?;
        }
        Case::EndlessRetention => {
            writer.write_until_refused(volume, false).await?;
            let nodes = writer.cluster.running.values();
            if nodes.flat_map(|it| it.backend.status().groups).any(|it| it.log_first > 1) {
                return violation("a node has trimmed the log that it must retain".to_owned());
            }
            writer.cluster.hosts.config.trim_on_low_space = true;
            writer.cluster.start_all(Program::Usual).await?;
        }
        Case::LeastLog => {
            disturbed.clone_from(&writer.cluster.ids);
            disturbed.iter().for_each(|id| fill(&writer.cluster.hosts.disks[id], 0));
            writer.cluster.run_for(2000).await?;
            writer.delete(20).await?;
            if !writer.try_to_overwrite(2 * writer.cluster.hosts.config.log.segment_bytes).await {
                return violation(format!("deletes free no space{}", writer.disks()));
            }
        }
        Case::OtherProgram => {
            disturbed.clone_from(&writer.cluster.ids);
            disturbed.iter().for_each(|id| fill(&writer.cluster.hosts.disks[id], 0));
            writer.try_to_overwrite(volume).await;
        }
    }
    recover(writer, &disturbed).await
}

/// Removes the files of the other program from the `disturbed` nodes, and checks all nodes.
async fn recover(writer: &mut Writer<'_, '_>, disturbed: &[NodeId]) -> Checked {
    for id in disturbed {
        let disk = &writer.cluster.hosts.disks[id];
        disk.remove(OTHER_FILE).and_then(|()| disk.sync_dir("")).expect("the file exists");
        // A group with types stops if it cannot store its note.
        if writer.cluster.running[id]
            .backend
            .admin()
            .metrics()
            .groups
            .iter()
            .any(|it| it.is_faulted)
        {
            writer.cluster.record("groups that a full disk stops");
            writer.cluster.start(*id, Program::Usual).await?;
        }
    }
    writer.cluster.until_ready().await?;
    writer.check().await?;
    // A node measures its disk once a second, and has just given back the file of its snapshot.
    writer.cluster.run_for(2000).await?;
    writer.avoided.clear();
    writer.overwrite_with_power_cuts(12 * SEGMENT_BYTES).await?;
    writer.check().await?;
    let mut disks = writer.cluster.hosts.disks.iter();
    match disks.find(|(id, disk)| !disturbed.contains(id) && disk.times_full() > 0) {
        Some((id, _)) => violation(format!("{id} has filled its own disk")),
        None => Ok(()),
    }
}

/// Lets another program take all but `left` bytes of the free space.
fn fill(disk: &SimDisk, left: u64) {
    let bytes = disk.free_bytes().expect("it is a volume").saturating_sub(left) / 4096 * 4096;
    let file = disk.open(OTHER_FILE, OpenMode::Create).expect("the disk works");
    let stored = file.write_at(0, &vec![0; bytes as usize]).and_then(|()| file.sync());
    stored.and_then(|()| disk.sync_dir("")).expect("the file fits");
}
