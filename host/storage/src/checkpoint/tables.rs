//! The tables of a checkpoint file, and the transactions that write them.

use std::ops::Bound;

use bytes::Bytes;
use redb::{
    Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction,
};

use super::meta::{CheckpointMeta, encode_meta};
use super::order::Change;
use super::summary::{Summary, Tally};

/// Changed keys with their new values, or `None` for a deletion. The last change of a key wins.
pub type Changes = Vec<(Bytes, Option<Bytes>)>;

type Pairs = TableDefinition<'static, &'static [u8], &'static [u8]>;

// The table names and the key are stored and must not change.
pub(super) const MACHINE: Pairs = TableDefinition::new("machine");
pub(super) const HOST: Pairs = TableDefinition::new("host");
pub(super) const META: TableDefinition<'static, &'static str, &'static [u8]> =
    TableDefinition::new("meta");
pub(super) const META_KEY: &str = "checkpoint";

/// Begins a transaction whose commit survives a power cut.
pub(super) fn begin_durable(database: &redb::Database) -> Result<WriteTransaction, redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    transaction.set_two_phase_commit(true);
    transaction.set_quick_repair(true);
    Ok(transaction)
}

/// Creates the empty tables of a new file, durably.
pub(super) fn create_tables(database: &redb::Database) -> Result<(), redb::Error> {
    let transaction = begin_durable(database)?;
    transaction.open_table(MACHINE)?;
    transaction.open_table(HOST)?;
    transaction.open_table(META)?;
    Ok(transaction.commit()?)
}

/// How writes have changed the size of the pairs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Resized {
    /// The size of the new pairs, less that of the replaced and removed ones.
    pub(super) net_bytes: i64,
    /// By how much the replaced and removed pairs have shrunk.
    pub(super) freed_bytes: u64,
}

impl Resized {
    fn record(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let [old, new] = [old, new].map(|it| it.map_or(0, |value| key.len() + value.len()));
        self.net_bytes += new as i64 - old as i64;
        self.freed_bytes += old.saturating_sub(new) as u64;
    }
}

/// Returns by how much the changes would enlarge the pairs of their tables.
pub(super) fn growth_of(
    database: &redb::Database,
    tables: [(Pairs, &[&Change]); 2],
) -> Result<u64, redb::Error> {
    let (transaction, mut resized) = (database.begin_read()?, Resized::default());
    for (table, changes) in tables {
        let table = transaction.open_table(table)?;
        for (key, new) in changes {
            resized.record(key, table.get(&key[..])?.as_ref().map(|it| it.value()), new.as_deref());
        }
    }
    Ok(resized.net_bytes.try_into().unwrap_or(0))
}

/// Applies changes with rising keys, and updates `tally` and `resized`.
pub(super) fn put_pairs(
    transaction: &WriteTransaction,
    table: Pairs,
    changes: &[&Change],
    (tally, resized): (&mut Tally, &mut Resized),
    is_abandoned: &dyn Fn() -> bool,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(table)?;
    let last = table.last()?.map(|(key, _)| key.value().to_vec());
    let mut changes = changes.iter().take_while(|_| !is_abandoned()).peekable();
    while let Some((key, value)) = changes.next_if(|(key, _)| Some(&key[..]) <= last.as_deref()) {
        let old = match value {
            Some(value) => {
                tally.add(key, value);
                table.insert(&key[..], &value[..])?
            }
            None => table.remove(&key[..])?,
        };
        let old = old.as_ref().map(|it| it.value());
        if let Some(old) = old {
            tally.remove(key, old);
        }
        resized.record(key, old, value.as_deref());
    }
    // A cursor appends faster, and a snapshot consists of nothing else.
    let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for (key, value) in changes.filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        tally.add(key, value);
        resized.record(key, None, Some(value));
        end.insert_before(&key[..], &value[..])?;
    }
    Ok(end.close()?)
}

pub(super) fn put_meta(
    transaction: &WriteTransaction,
    meta: &CheckpointMeta,
    summary: &Summary,
) -> Result<(), redb::Error> {
    transaction.open_table(META)?.insert(META_KEY, &encode_meta(meta, summary)[..])?;
    Ok(())
}

/// Writes the metadata in its own transaction, which also makes all earlier ones durable.
pub(super) fn commit_meta(
    database: &redb::Database,
    meta: &CheckpointMeta,
    summary: &Summary,
) -> Result<(), redb::Error> {
    let transaction = begin_durable(database)?;
    put_meta(&transaction, meta, summary)?;
    Ok(transaction.commit()?)
}
