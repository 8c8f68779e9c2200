//! The ledger as a database on redb, with the same faulty programs.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_conformance::database::{Redb, RedbCommand, RedbQuery};
use quorate_replicator::GroupId;
use quorate_services::state::database::{Context, Database, Pair, Result, Snapshot};
use quorate_storage::{Disk as _, Keep, SimDisk};

use super::ledger::{Command, Ledger, Program, planned_panic};
use crate::coverage::Coverage;

const DIRECTORY: &str = "ledger";

/// The key that a command writes just before it panics. All other keys are entries.
const HALF_CHANGED: &[u8] = b"half changed";

/// The databases of one node, over all its starts.
///
/// Each has a disk of its own. The writes of redb depend on the random ids of sessions, and must
/// not decide which parts of the log survive a power cut.
#[derive(Clone, Default)]
pub(crate) struct Volumes(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    /// By the name of the group, each with whether the running process has opened it.
    disks: BTreeMap<String, (SimDisk, bool)>,
    /// The number of calls until the power fails, and the disk of the log.
    cut: Option<(u32, SimDisk)>,
    cases: Coverage,
}

impl Volumes {
    pub(super) fn open(&self, directory: &Path, program: Program) -> Result<LedgerDatabase> {
        let group = directory.file_name().ok_or("no group is named")?.to_string_lossy().into();
        let Contents { disks, cases, .. } = &mut *self.0.lock();
        let (disk, is_opened) = disks.entry(group).or_insert_with(|| (SimDisk::new(0), false));
        if std::mem::replace(is_opened, true) {
            cases.count("rewinds in database jobs");
        }
        disk.create_dir_all(DIRECTORY)?;
        disk.sync_dir("")?;
        let redb = Redb::open_on(disk, DIRECTORY)?;
        Ok(LedgerDatabase { redb, program, volumes: self.clone(), batch: None })
    }

    /// Makes the power fail inside a job, after this many further calls of the databases.
    pub(super) fn cut_after(&self, calls: u32, log: SimDisk) {
        self.0.lock().cut = Some((calls, log));
    }

    pub(super) fn awaits_cut(&self) -> bool {
        self.0.lock().cut.is_some()
    }

    /// Leaves the running process with dead disks. Returns what that process has covered.
    pub(super) fn lose_power(&self) -> Coverage {
        let mut contents = self.0.lock();
        for entry in contents.disks.values_mut() {
            let (dead, _) = std::mem::replace(entry, (entry.0.fork(Keep::None), false));
            dead.cut_at(dead.ops());
        }
        std::mem::take(&mut contents.cases)
    }

    pub(super) fn remove(&self, group: GroupId) {
        self.0.lock().disks.remove(&group.to_string());
    }

    fn count(&self, case: &'static str) {
        self.0.lock().cases.count(case);
    }

    /// Ends a call of a database, unless the power fails now.
    fn survive(&self) -> Result<()> {
        let Contents { disks, cut, cases } = &mut *self.0.lock();
        let Some((_, log)) = cut.take_if(|(calls, _)| *calls == 0) else {
            cut.iter_mut().for_each(|(calls, _)| *calls -= 1);
            return Ok(());
        };
        cases.count("power cuts inside database jobs");
        disks.values().map(|(disk, _)| disk).chain([&log]).for_each(|it| it.cut_at(it.ops()));
        Err("a power cut".into())
    }
}

pub(super) struct LedgerDatabase {
    redb: Redb,
    program: Program,
    volumes: Volumes,
    /// The index of the last command in the open transaction.
    batch: Option<u64>,
}

impl Database for LedgerDatabase {
    const NAME: &str = "ledger";
    const HAS_CANONICAL_SNAPSHOTS: bool = true;
    type Command = Command;
    type Reply = bool;
    type Query = ();
    type Answer = Vec<(Bytes, Bytes)>;
    type Reader = <Redb as Database>::Reader;

    fn apply(&mut self, command: Command, context: &Context) -> Result<bool> {
        let index = context.position().index;
        let is_later = self.batch.replace(index).is_some_and(|last| last < index);
        let goes_wrong = |program| self.program == program && command.is_trigger();
        let append =
            |key: &[u8], count| RedbCommand::Append(key.to_vec().into(), vec![1; count].into());
        match command {
            Command::Add(entry) if !goes_wrong(Program::Broken) => {
                let count = 1 + usize::from(goes_wrong(Program::OddValue));
                self.redb.apply(append(&entry.to_be_bytes(), count), context)?;
            }
            _ if self.program == Program::Corrected => {}
            _ => {
                self.redb.apply(append(HALF_CHANGED, 1), context)?;
                self.volumes.count(match is_later {
                    true => "panics in a later batch of a database job",
                    false => "panics in database jobs",
                });
                planned_panic();
            }
        }
        self.volumes.survive().map(|()| goes_wrong(Program::OddReply))
    }

    fn commit(&mut self, records: &[Pair]) -> Result<()> {
        self.batch = None;
        self.redb.commit(records).and_then(|()| self.volumes.survive())
    }

    fn flush(&mut self) -> Result<()> {
        self.redb.flush().and_then(|()| self.volumes.survive())
    }

    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.redb.records()
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        self.volumes.count("exports in database jobs");
        self.redb.snapshot()
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()> {
        self.volumes.count("restores of databases");
        self.redb.install(snapshot, records).and_then(|()| self.volumes.survive())
    }

    fn reader(&mut self) -> Result<Self::Reader> {
        self.redb.reader()
    }

    fn query(reader: &Self::Reader, (): ()) -> Result<Self::Answer> {
        Redb::query(reader, RedbQuery::default())
    }
}

/// Returns the ledger that the answer to a query describes.
pub(super) fn ledger_of(pairs: Vec<(Bytes, Bytes)>) -> Ledger {
    let mut ledger = Ledger::default();
    for (key, value) in pairs {
        match key[..].try_into().map(u64::from_be_bytes) {
            Ok(entry) => *ledger.entries.entry(entry).or_default() = value.len() as u8,
            Err(_) => ledger.is_half_changed = true,
        }
    }
    ledger
}
