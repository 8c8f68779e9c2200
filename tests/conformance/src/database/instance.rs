//! One open database of a case, and the calls that a node makes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;

use quorate_replicator::{GroupId, LogTime, Pair, Position, ShardKey};
use quorate_services::state::database::{Context, Database, Result};
use quorate_shard::state::wire::Encoding;
use quorate_storage::{Keep, SimDisk};
use tempfile::TempDir;

use super::factory::DatabaseFactory;

pub(super) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// Encoded replies or answers.
pub(super) type Encoded = Vec<Vec<u8>>;

/// Where a database keeps its files.
pub(super) struct Place {
    directory: TempDir,
    pub(super) disk: SimDisk,
}

impl Place {
    pub(super) fn new() -> Self {
        Self::with(SimDisk::new(1))
    }

    fn with(disk: SimDisk) -> Self {
        Self { directory: tempfile::tempdir().expect("a temporary directory can be created"), disk }
    }

    /// Returns what a crash leaves at this moment. `keep` applies to the simulated disk.
    pub(super) fn after_crash(&self, keep: Keep) -> Self {
        let copy = Self::with(self.disk.fork(keep));
        copy_files(self.directory.path(), copy.directory.path()).expect("the files can be copied");
        copy
    }
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            fs::create_dir(&to)?;
            copy_files(&from, &to)?;
        } else {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}

pub(super) struct Instance<'a, F: DatabaseFactory> {
    factory: &'a F,
    /// `None` only during an install.
    reader: Option<<F::Database as Database>::Reader>,
    pub(super) database: F::Database,
}

impl<'a, F: DatabaseFactory> Instance<'a, F> {
    pub(super) fn open(factory: &'a F, place: &Place) -> Result<Self> {
        let mut database = factory.open(place.directory.path(), &place.disk)?;
        Ok(Self { factory, reader: Some(database.reader()?), database })
    }

    /// Applies the commands with these numbers, without a commit.
    pub(super) fn apply(&mut self, numbers: Range<u64>) -> Result<Encoded> {
        let apply = |number| {
            let position =
                Position { group: GroupId::new(0), epoch: 1, index: number + 1, slot: 0 };
            let (namespace, time) = (ShardKey::new("conformance", "database")?, 1000 * number);
            let context = Context::new(namespace, position, LogTime::from_ms(time));
            Ok(Encoding::Marked
                .encode(&self.database.apply(self.factory.command(number), &context)?)?)
        };
        numbers.map(apply).collect()
    }

    /// Applies the commands, and commits them with the records of their end.
    pub(super) fn run(&mut self, numbers: Range<u64>) -> Result<Encoded> {
        let replies = self.apply(numbers.clone())?;
        self.commit(numbers.start, numbers.end)?;
        Ok(replies)
    }

    /// Commits, and replaces the records of `before` commands with those of `after`.
    pub(super) fn commit(&mut self, before: u64, after: u64) -> Result<()> {
        let removed = records_at(before).into_keys().map(Pair::remove);
        self.database.commit(&removed.chain(pairs(records_at(after))).collect::<Vec<_>>())
    }

    /// Returns the answers to all queries.
    pub(super) fn content(&self) -> Result<Encoded> {
        let reader = self.reader.as_ref().ok_or("the install has failed")?;
        let answer = |query| Ok(Encoding::Marked.encode(&F::Database::query(reader, query)?)?);
        self.factory.queries().into_iter().map(answer).collect()
    }

    pub(super) fn records(&mut self) -> Result<Records> {
        Ok(self.database.records()?.into_iter().collect())
    }

    /// Takes and writes a snapshot.
    pub(super) fn snapshot(&mut self) -> Result<Vec<u8>> {
        let mut snapshot = Vec::new();
        self.database.snapshot()?(&mut snapshot)?;
        Ok(snapshot)
    }

    /// Installs a snapshot of the first `commands` commands.
    pub(super) fn install(&mut self, mut snapshot: impl Read, commands: u64) -> Result<()> {
        self.reader = None;
        self.database.install(&mut snapshot, &pairs(records_at(commands)).collect::<Vec<_>>())?;
        self.reader = Some(self.database.reader()?);
        Ok(())
    }
}

/// Returns the records that belong to the first `commands` commands. Some keys recur, and one does
/// not. Neither keys nor values are text.
pub(super) fn records_at(commands: u64) -> Records {
    if commands == 0 {
        return Records::new();
    }
    let count = commands as u8;
    let records =
        [(vec![0], vec![count]), (vec![0xff, count], vec![]), (vec![0, 0], vec![count; 9000])];
    records.into()
}

/// Returns the number of commands that `records` claim.
pub(super) fn commands_of(records: &Records) -> u64 {
    records.get(&[0][..]).and_then(|value| value.first()).map_or(0, |count| (*count).into())
}

fn pairs(records: Records) -> impl Iterator<Item = Pair> {
    records.into_iter().map(|(key, value)| Pair::put(key, value))
}

/// Runs a case on a healthy disk, where every error is a violation.
pub(super) fn case(name: &str, run: impl FnOnce() -> Result<()>) {
    run().unwrap_or_else(|problem| panic!("{name}: {problem}"));
}

/// Fails with `clause` unless it `holds`.
pub(super) fn ensure(holds: bool, clause: impl Into<String>) -> Result<()> {
    if holds { Ok(()) } else { Err(clause.into().into()) }
}
