//! The database suite passes a database on redb, and fails each faulty variant of it.

use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_conformance::DatabaseFactory;
use quorate_conformance::database::{CASES, Disk, Redb, RedbCommand, RedbQuery, SimDisk, database};
use quorate_replicator::support::panic_message;
use quorate_services::state::database::{Context, Database, Pair, Result, Snapshot};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    KeepsRemovedRecords,
    RepliesVary,
    CommitsEachCommand,
    SnapshotIsTakenLate,
    InstallKeepsRecords,
    InstallIgnoresErrors,
    SnapshotVaries,
    CommitsRecordsApart,
    InstallsRecordsApart,
    NeverFlushes,
    NeverSyncsDirectory,
}

/// Differs from call to call, as a clock does.
static CLOCK: AtomicU64 = AtomicU64::new(0);

struct Faulty(Redb, Fault);

impl Database for Faulty {
    const NAME: &str = "faulty";
    const HAS_CANONICAL_SNAPSHOTS: bool = true;
    type Command = RedbCommand;
    type Reply = u64;
    type Query = RedbQuery;
    type Answer = <Redb as Database>::Answer;
    type Reader = <Redb as Database>::Reader;

    fn apply(&mut self, command: RedbCommand, context: &Context) -> Result<u64> {
        let reply = self.0.apply(command, context)?;
        match self.1 {
            Fault::RepliesVary => Ok(CLOCK.fetch_add(1, Ordering::Relaxed)),
            Fault::CommitsEachCommand => self.0.commit(&[]).map(|()| reply),
            _ => Ok(reply),
        }
    }

    fn commit(&mut self, records: &[Pair]) -> Result<()> {
        let mut records = records.to_vec();
        match self.1 {
            Fault::KeepsRemovedRecords => records.retain(|record| record.value.is_some()),
            Fault::CommitsRecordsApart => self.0.commit(&[]).and_then(|()| self.0.flush())?,
            _ => {}
        }
        self.0.commit(&records)
    }

    fn flush(&mut self) -> Result<()> {
        if self.1 == Fault::NeverFlushes { Ok(()) } else { self.0.flush() }
    }

    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.0.records()
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        let (snapshot, reader, fault) = (self.0.snapshot()?, self.0.reader()?, self.1);
        Ok(Box::new(move |writer| {
            // A pair that is written again replaces the earlier one.
            let pairs = Redb::query(&reader, RedbQuery::default())?;
            snapshot(writer)?;
            let again = match fault {
                Fault::SnapshotIsTakenLate => pairs.len(),
                Fault::SnapshotVaries => CLOCK.fetch_add(1, Ordering::Relaxed) as usize % 2,
                _ => 0,
            };
            for part in pairs.iter().take(again).flat_map(|(key, value)| [key, value]) {
                writer.write_all(&[&(part.len() as u32).to_le_bytes()[..], part].concat())?;
            }
            Ok(())
        }))
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()> {
        match self.1 {
            Fault::InstallKeepsRecords => {
                let old = self.records()?.into_iter().map(|(key, value)| Pair::put(key, value));
                self.0.install(snapshot, &old.chain(records.to_vec()).collect::<Vec<_>>())
            }
            Fault::InstallIgnoresErrors => self.0.install(snapshot, records).or(Ok(())),
            Fault::InstallsRecordsApart => {
                self.0.install(snapshot, &[])?;
                self.0.flush()?;
                self.0.commit(records)
            }
            _ => self.0.install(snapshot, records),
        }
    }

    fn reader(&mut self) -> Result<Self::Reader> {
        self.0.reader()
    }

    fn query(reader: &Self::Reader, query: RedbQuery) -> Result<Self::Answer> {
        Redb::query(reader, query)
    }
}

impl DatabaseFactory for Fault {
    type Database = Faulty;

    fn open(&self, _: &Path, disk: &SimDisk) -> Result<Faulty> {
        disk.create_dir_all("redb")?;
        if *self != Self::NeverSyncsDirectory {
            disk.sync_dir("")?;
        }
        Ok(Faulty(Redb::open_on(disk, "redb")?, *self))
    }

    fn command(&self, number: u64) -> RedbCommand {
        // The first key never changes again.
        let key = if number == 0 { 0 } else { 1 + number % 5 };
        RedbCommand::Append(vec![key as u8].into(), Bytes::from(vec![number as u8; 700]))
    }

    fn queries(&self) -> Vec<RedbQuery> {
        vec![RedbQuery::default()]
    }
}

#[test]
fn database_on_redb_passes() {
    assert_eq!(database(Fault::None), CASES);
}

#[test]
fn each_faulty_database_fails_its_case() {
    for (fault, case) in [
        (Fault::KeepsRemovedRecords, "records_are_stored_replaced_and_removed"),
        (Fault::RepliesVary, "same_commands_give_same_replies_and_content"),
        (Fault::CommitsEachCommand, "queries_see_only_commits"),
        (Fault::SnapshotIsTakenLate, "snapshot_has_the_content_of_its_moment"),
        (Fault::InstallKeepsRecords, "install_replaces_content_and_records"),
        (Fault::InstallIgnoresErrors, "failed_install_changes_nothing"),
        (Fault::SnapshotVaries, "canonical_snapshots_are_equal"),
        (Fault::CommitsRecordsApart, "kill_after_any_call_leaves_one_commit"),
        (Fault::InstallsRecordsApart, "kill_after_any_call_leaves_one_commit"),
        (Fault::NeverFlushes, "failed_install_changes_nothing"),
        (Fault::NeverSyncsDirectory, "power_cut_at_any_operation_leaves_one_commit"),
    ] {
        let panic = catch_unwind(AssertUnwindSafe(|| database(fault))).expect_err("it must fail");
        let message = panic_message(&*panic);
        assert!(message.starts_with(case), "{fault:?}: {message}");
    }
}
