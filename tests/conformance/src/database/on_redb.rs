//! A database of keys and values on redb, for the tests of quorate and for its simulator.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_services::state::database::{Context, Database, Pair, Result, Snapshot};
use quorate_storage::{Disk, DiskFile, FileBackend, OpenMode, RealDisk};
use redb::{
    Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction,
};
use serde::{Deserialize, Serialize};

type Table = TableDefinition<'static, &'static [u8], &'static [u8]>;

const CONTENT: Table = Table::new("content");
const RECORDS: Table = Table::new("records");

const CACHE_BYTES: usize = 1 << 20;

/// Keys and values in one file.
pub struct Redb {
    /// Before the database, whose destructor would wait for it.
    transaction: Option<WriteTransaction>,
    database: Arc<redb::Database>,
    is_killed: Arc<AtomicBool>,
}

/// A file that takes no more writes once its process is killed.
#[derive(Debug)]
struct Killable(Box<dyn DiskFile>, Arc<AtomicBool>);

impl Killable {
    fn writable(&self) -> io::Result<&dyn DiskFile> {
        if self.1.load(Ordering::Relaxed) { Err(io::Error::other("killed")) } else { Ok(&*self.0) }
    }
}

impl DiskFile for Killable {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.writable()?.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.writable()?.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.writable()?.set_len(bytes)
    }
}

/// A change of one key. The reply is the new length of its value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RedbCommand {
    /// Sets or removes the value.
    Set(Bytes, Option<Bytes>),
    /// Appends to the value.
    Append(Bytes, Bytes),
}

/// Asks for the pairs whose keys have this prefix.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RedbQuery(pub Bytes);

impl Redb {
    /// Opens or creates the database in a real directory.
    pub fn open(directory: &Path) -> Result<Self> {
        Self::open_on(&RealDisk::new(directory), ".")
    }

    /// Opens or creates the database in a directory of `disk`.
    pub fn open_on(disk: &dyn Disk, directory: &str) -> Result<Self> {
        let (path, draft) = (format!("{directory}/data"), format!("{directory}/draft"));
        let open = |file| {
            let is_killed = Arc::default();
            let backend = FileBackend::new(Box::new(Killable(file, Arc::clone(&is_killed))));
            let database =
                redb::Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(backend);
            database.map(|database| Self {
                transaction: None,
                database: Arc::new(database),
                is_killed,
            })
        };
        if !disk.list(directory)?.iter().any(|name| name == "data") {
            // redb cannot open a file whose creation was interrupted.
            let file = disk.open(&draft, OpenMode::Create)?;
            file.set_len(0)?;
            let mut created = open(file)?;
            created.transaction()?.open_table(CONTENT)?;
            created.commit(&[])?;
            created.flush()?;
            drop(created);
            disk.rename(&draft, &path)?;
        }
        disk.sync_dir(directory)?;
        Ok(open(disk.open(&path, OpenMode::Write)?)?)
    }

    /// Drops the database as a crash does. An ordinary drop makes all commits durable.
    pub fn kill(self) {
        self.is_killed.store(true, Ordering::Relaxed);
    }

    fn transaction(&mut self) -> Result<&mut WriteTransaction> {
        if self.transaction.is_none() {
            let transaction = self.transaction.insert(self.database.begin_write()?);
            transaction.set_durability(Durability::None)?;
        }
        Ok(self.transaction.as_mut().expect("it was just begun"))
    }

    /// Stores or removes pairs of the content in the open transaction.
    pub fn change(&mut self, pairs: impl IntoIterator<Item = Pair>) -> Result<()> {
        self.write(CONTENT, pairs)
    }

    fn write(&mut self, table: Table, pairs: impl IntoIterator<Item = Pair>) -> Result<()> {
        let mut table = self.transaction()?.open_table(table)?;
        for Pair { key, value } in pairs {
            match value {
                Some(value) => table.insert(&key[..], &value[..])?,
                None => table.remove(&key[..])?,
            };
        }
        Ok(())
    }
}

impl Database for Redb {
    const NAME: &str = "redb";
    const HAS_CANONICAL_SNAPSHOTS: bool = true;
    type Command = RedbCommand;
    type Reply = u64;
    type Query = RedbQuery;
    type Answer = Vec<(Bytes, Bytes)>;
    type Reader = Arc<redb::Database>;

    fn apply(&mut self, command: RedbCommand, _: &Context) -> Result<u64> {
        let (key, value) = match command {
            RedbCommand::Set(key, value) => (key, value),
            RedbCommand::Append(key, more) => {
                let table = self.transaction()?.open_table(CONTENT)?;
                let old = table.get(&key[..])?.map(|old| old.value().to_vec()).unwrap_or_default();
                (key, Some([&old[..], &more].concat().into()))
            }
        };
        let length = value.as_ref().map_or(0, Bytes::len);
        self.change([Pair { key, value }])?;
        Ok(length as u64)
    }

    fn commit(&mut self, records: &[Pair]) -> Result<()> {
        self.write(RECORDS, records.iter().cloned())?;
        Ok(self.transaction.take().expect("the write has begun it").commit()?)
    }

    fn flush(&mut self) -> Result<()> {
        let mut transaction = self.database.begin_write()?;
        // After a failed sync, the page cache can show a commit whose pages the disk never got.
        transaction.set_two_phase_commit(true);
        Ok(transaction.commit()?)
    }

    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let records = read(&self.database, RECORDS, &[])?.into_iter();
        Ok(records.map(|(key, value)| (key.into(), value.into())).collect())
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        let content = self.database.begin_read()?.open_table(CONTENT)?;
        Ok(Box::new(move |snapshot| {
            for pair in content.iter()? {
                let (key, value) = pair?;
                write_part(snapshot, key.value())?;
                write_part(snapshot, value.value())?;
            }
            Ok(())
        }))
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()> {
        self.transaction()?.delete_table(RECORDS)?;
        self.transaction()?.delete_table(CONTENT)?;
        self.change([])?;
        let mut snapshot = BufReader::new(snapshot);
        while !snapshot.fill_buf()?.is_empty() {
            self.change([Pair::put(read_part(&mut snapshot)?, read_part(&mut snapshot)?)])?;
        }
        self.commit(records)
    }

    fn reader(&mut self) -> Result<Self::Reader> {
        Ok(Arc::clone(&self.database))
    }

    fn query(reader: &Self::Reader, RedbQuery(prefix): RedbQuery) -> Result<Self::Answer> {
        read(reader, CONTENT, &prefix)
    }
}

impl fmt::Debug for Redb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redb").finish_non_exhaustive()
    }
}

fn read(database: &redb::Database, table: Table, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>> {
    let mut pairs = Vec::new();
    for pair in database.begin_read()?.open_table(table)?.range(prefix..)? {
        let (key, value) = pair?;
        if !key.value().starts_with(prefix) {
            break;
        }
        pairs.push((key.value().to_vec().into(), value.value().to_vec().into()));
    }
    Ok(pairs)
}

fn write_part(snapshot: &mut dyn Write, part: &[u8]) -> io::Result<()> {
    snapshot.write_all(&(part.len() as u32).to_le_bytes())?;
    snapshot.write_all(part)
}

fn read_part(snapshot: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    snapshot.read_exact(&mut length)?;
    let mut part = vec![0; u32::from_le_bytes(length) as usize];
    snapshot.read_exact(&mut part).map(|()| part)
}
