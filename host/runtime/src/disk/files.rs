//! The files of a node, on disk or in memory depending on its durability.

use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::{OpenDatabase, Stores, StoresConfig};
use quorate_replicator::{Durability, Env, GroupId, OpenError, SessionId, StateMachine, limits};
use quorate_storage::{
    DataDir, DataMode, Disk, Health, Identity, Log, LogError, LogThread, MemoryDisk, OnDurable,
    OnFlush, RealDisk, Record, Seq,
};

use crate::HostConfig;
use crate::disk::damage::opening::Mender;
use crate::disk::damage::scrub::Scrubbing;
use crate::driver::ConfiguredDriver;
use crate::threads::after_rounds;
use crate::threads::command::{Command, ForGroup};
use crate::threads::lockstep::SteppedLog;
use crate::threads::shared::Shared;
use crate::threads::shutdown_error::ShutdownError;

/// A record may fill at most half a segment. The largest record is a full batch plus one frame of
/// maximum size.
const SEGMENT_BYTES_MIN: u64 = 2 * (limits::MESSAGE_BYTES_MAX as u64 + (64 << 10));

/// A log in memory commits when this much is pending. No caller waits for its commits, and a block
/// for each round would cost more than the rest of a small round.
const MEMORY_BLOCK_BYTES: usize = 32 << 10;

/// The files of a running node.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) log: LogSide,
    /// `None` with durability in memory.
    pub(crate) scrub: Option<Scrubbing>,
    /// Holds the lock of the directory until everything else is closed.
    directory: DataDir,
}

/// The rounds' handle to the log.
#[derive(Debug)]
pub(crate) enum LogSide {
    /// Written and synced by a thread of its own.
    Thread(LogThread),
    /// A log in memory never blocks, so a round writes it directly.
    Inline(Box<Log>),
    /// Written by the rounds of a node in lockstep.
    Stepped(Box<SteppedLog>),
}

/// Checks the settings that shape the files.
pub(crate) fn check(config: &HostConfig) -> Result<(), OpenError> {
    if config.groups == 0 || config.all_groups() > limits::GROUPS_MAX {
        return Err(OpenError::Config {
            problem: format!(
                "groups = {} is out of range; use 1 to {}",
                config.all_groups(),
                limits::GROUPS_MAX
            ),
        });
    }
    let segment = config.log.segment_bytes;
    // A simulation keeps its batches small, so that it can rotate small segments.
    if segment < SEGMENT_BYTES_MIN && !config.is_disk_simulated {
        return Err(OpenError::Config {
            problem: format!(
                "log segments of {segment} bytes cannot hold the largest batch; use at least \
                 {SEGMENT_BYTES_MIN}"
            ),
        });
    }
    Ok(())
}

/// Why the stores are opened.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// The node starts, and repairs corrupt files. The driver is given if it can get snapshots.
    Start(Option<&'a dyn ConfiguredDriver>),
    /// A command works on the stopped node.
    Offline(DataMode),
    /// The stopped node continues in a new timeline, so its log may be incomplete.
    Recovery,
}

impl Purpose<'_> {
    pub(crate) const fn mode(self) -> DataMode {
        match self {
            Self::Start(_) => DataMode::Create,
            Self::Offline(mode) => mode,
            Self::Recovery => DataMode::Existing,
        }
    }
}

/// Opens the stores of the node that `env` describes, for the state machine with the name
/// `machine`. `owners` has the machine of each group if they own databases, and is empty otherwise.
pub(crate) fn open(
    driver: &str,
    config: &HostConfig,
    env: &Env,
    machine: String,
    owners: &mut [Box<dyn StateMachine>],
    purpose: Purpose<'_>,
) -> Result<(Stores, Vec<OpenDatabase>), OpenError> {
    let mode = purpose.mode();
    let disk: Arc<dyn Disk> = match (env.durability, &config.disk) {
        (Durability::Memory, _) => Arc::new(MemoryDisk::new()),
        (Durability::Disk, Some(disk)) => Arc::clone(disk),
        (Durability::Disk, None) => Arc::new(RealDisk::pinned(&env.data_dir)),
    };
    let directory = env.data_dir.display().to_string();
    let failed = |problem: String| OpenError::Directory { directory: directory.clone(), problem };
    let found = DataDir::peek(&*disk).map_err(|error| failed(error.to_string()))?;
    let is_new = found.is_none() && mode == DataMode::Create && env.durability == Durability::Disk;
    if is_new && !config.create_if_missing {
        return Err(failed(
            "it has no MANIFEST, and `node.create_if_missing = false` (`--no-create`) forbids \
             creating it; check the path and that its disk is mounted, or remove that setting to \
             start without data"
                .into(),
        ));
    }
    let random =
        || SessionId::random().map(SessionId::bytes).map_err(|error| failed(error.to_string()));
    let cluster = match (config.cluster, found) {
        (Some(cluster), _) => cluster.bytes(),
        (None, Some(found)) => found.cluster,
        (None, None) => random()?,
    };
    let groups = config.groups;
    let identity =
        Identity { cluster, node: env.node.number(), driver: driver.into(), groups, machine };
    let identity = identity.with_added_groups(config.added_groups);
    let mut log = config.log.clone();
    if env.durability == Durability::Memory {
        // The cache would be a second copy in memory.
        log.tail_cache_bytes = 0;
    }
    let stores = StoresConfig {
        store: random()?,
        mode,
        log,
        checkpoint_cache_bytes: config.checkpoint_cache_bytes,
    };
    let (identity, has_database) = (&identity, !owners.is_empty());
    let mender =
        Mender { disk: Arc::clone(&disk), identity, log: &config.log, has_database, driver: None };
    let mut open = || {
        Stores::open_with_databases(
            Arc::clone(&disk),
            &env.data_dir,
            identity,
            stores.clone(),
            owners,
        )
    };
    let stores = match purpose {
        Purpose::Start(driver) if !is_new => {
            Mender { driver: driver.map(|driver| (driver, env)), ..mender }.open(open)?
        }
        Purpose::Recovery => {
            let mut open = || {
                Stores::open_for_recovery(
                    Arc::clone(&disk),
                    &env.data_dir,
                    identity,
                    stores.clone(),
                    owners,
                )
            };
            match open() {
                Err(OpenError::Corrupt { .. }) if matches!(mender.mend(), Ok(true)) => open()?,
                opened => opened?,
            }
        }
        _ => open()?,
    };
    if is_new {
        // An unmounted disk looks like a first start, and only the operator knows which it is.
        tracing::warn!("created a new, empty data directory at {directory}");
        if config.cluster.is_none() && env.transport.is_some() && env.members != [env.node] {
            tracing::warn!(
                "node.cluster is not set, so each node generates its own cluster id, and cannot \
                 continue the backups of another; give all nodes the same id at their first start"
            );
        }
    }
    Ok(stores)
}

impl Files {
    /// Starts the log writer, which reports durable writes to the inbox of the node's event loop.
    /// `scrub` is the slow background check of all files for corruption, if it runs.
    pub(crate) fn start(
        directory: DataDir,
        log: Log,
        scrub: Option<Scrubbing>,
        durability: Durability,
        config: &HostConfig,
        shared: &Arc<Shared>,
    ) -> std::io::Result<Self> {
        shared.status_cache().metrics.recovered_from_crash = log.was_interrupted();
        if durability == Durability::Memory {
            return Ok(Self { log: LogSide::Inline(Box::new(log)), scrub, directory });
        }
        // A node in lockstep, the mode for repeatable tests, has no log thread. Its event loop
        // writes the log itself.
        if shared.inbox.is_lockstep() {
            return Ok(Self {
                log: LogSide::Stepped(Box::new(SteppedLog::new(log, config.disk.clone()))),
                scrub,
                directory,
            });
        }
        let inbox = Arc::clone(&shared.inbox);
        let on_durable: OnDurable = Box::new(move |durable| match durable {
            // Reporting may run the event loop right here, on the log thread. The loop must not
            // block, so it sets blocking work aside. `after_rounds::run` does that work once the
            // loop has returned.
            Ok(durable) => after_rounds::run(|| {
                inbox.report_all(durable.iter().map(|(group, seq)| {
                    Command::Group(group.number() as usize, ForGroup::Durable(*seq))
                }))
            }),
            Err(error) => inbox.report_to_thread(Command::LogFailed(error.clone())),
        });
        let shared = Arc::clone(shared);
        let on_flush: OnFlush = Box::new(move |duration, bytes| {
            let metrics = &mut shared.status_cache().metrics;
            metrics.log_flushes.record(duration);
            metrics.log_written_bytes += bytes as u64;
        });
        let log = LogSide::Thread(LogThread::start_timed(log, on_durable, on_flush)?);
        Ok(Self { log, scrub, directory })
    }

    /// Closes the log, then releases the directory.
    pub(crate) fn close(self) -> Result<(), ShutdownError> {
        let closed = match self.log {
            LogSide::Thread(thread) => thread.close(),
            LogSide::Inline(mut log) => log.close().map(drop),
            LogSide::Stepped(mut stepped) => stepped.log.close().map(drop),
        };
        let has_finished = self.scrub.is_none_or(Scrubbing::finish);
        drop(self.directory);
        closed?;
        if has_finished { Ok(()) } else { Err(ShutdownError::ScrubPanicked) }
    }
}

impl LogSide {
    /// Returns whether proposals must be refused because the disk is full.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            Self::Thread(thread) => thread.health() == Health::Full,
            Self::Stepped(stepped) => stepped.log.health() == Health::Full,
            Self::Inline(_) => false,
        }
    }

    /// See [`LogThread::lacks_descriptors`].
    pub(crate) fn lacks_descriptors(&self) -> bool {
        matches!(self, Self::Thread(thread) if thread.lacks_descriptors())
    }

    /// See [`LogThread::maintain`].
    pub(crate) fn maintain(&mut self, now: Duration) {
        match self {
            Self::Thread(thread) => thread.maintain(),
            Self::Stepped(stepped) => stepped.maintain(now),
            Self::Inline(_) => {}
        }
    }

    pub(crate) fn try_submit(
        &mut self,
        group: GroupId,
        writes: Vec<(Seq, bool, Record)>,
    ) -> Result<(), LogError> {
        match self {
            Self::Thread(thread) => thread.submit(group, writes),
            Self::Stepped(stepped) => stepped.submit(group, writes),
            Self::Inline(log) => {
                // Readers must not find entries that are gone.
                let removes = writes.iter().any(|(_, _, record)| {
                    matches!(
                        record,
                        Record::Cut { .. } | Record::Reset { .. } | Record::Trim { .. }
                    )
                });
                log.submit(group, writes)?;
                if removes || log.pending_bytes() >= MEMORY_BLOCK_BYTES {
                    self.make_readable()?;
                }
                Ok(())
            }
        }
    }

    /// Lets readers see every write that the cores regard as durable. Call it before a read.
    pub(crate) fn make_readable(&mut self) -> Result<(), LogError> {
        if let Self::Inline(log) = self {
            while log.has_pending() {
                log.commit()?;
            }
            while log.maintain()? {}
        }
        Ok(())
    }
}
