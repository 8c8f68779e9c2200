//! The tables of a checkpoint file, and the transactions that write them.

use std::ops::Bound;

use bytes::Bytes;
use redb::{Durability, ReadableTable as _, TableDefinition, WriteTransaction};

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

/// Returns the size of the keys and values.
pub(super) fn bytes_of(changes: &Changes) -> u64 {
    let bytes = |(key, value): &Change| key.len() + value.as_ref().map_or(0, Bytes::len);
    changes.iter().map(bytes).sum::<usize>() as u64
}

/// Applies changes with rising keys, and updates the tally. Returns by how many bytes the replaced
/// and removed pairs have shrunk.
pub(super) fn put_pairs(
    transaction: &WriteTransaction,
    table: Pairs,
    changes: &[&Change],
    tally: &mut Tally,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<u64, redb::Error> {
    let mut freed = 0;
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
        if let Some(old) = old {
            tally.remove(key, old.value());
            let bytes = old.value().len();
            freed +=
                value.as_ref().map_or(key.len() + bytes, |new| bytes.saturating_sub(new.len()));
        }
    }
    // A cursor appends faster, and a snapshot consists of nothing else.
    let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for (key, value) in changes.filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        tally.add(key, value);
        end.insert_before(&key[..], &value[..])?;
    }
    end.close()?;
    Ok(freed as u64)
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
