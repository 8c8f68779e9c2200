//! Stores the checkpoints of a database, and installs exports in it.
//!
//! An *export* is a checkpoint with the whole content of an application's database, stored in
//! chunks. Installing one replaces the content, as when a node receives a snapshot.

use std::io;

use quorate_replicator::support::own_disk::{DatabaseError, Export, OwnDisk};
use quorate_replicator::{GroupId, Pair, RestoreError, planted};
use quorate_storage::{Changes, CheckpointError, CheckpointStore, CheckpointWrite, Summary};

use super::chunks::{ChunkReader, ChunkWriter};
use super::records::{CHECKSUM_KEY, Head, Stamp, omission_record};
use crate::checkpoints::local_metadata::{LocalMetadata, decode_omissions};
use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::legacy;
use crate::state::checkpoint_protocol;

/// Why the export of a database was not stored or installed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The database has failed.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The checkpoint store has failed.
    #[error(transparent)]
    Store(#[from] CheckpointError),
    /// The last chunk was not written.
    #[error(transparent)]
    Write(io::Error),
    /// The stored export cannot be read.
    #[error("{}", .0.problem)]
    Unreadable(#[from] RestoreError),
}

/// Returns whether the checkpoint of a database is an export, and not only a position.
pub const fn holds_export(summary: &Summary) -> bool {
    summary.machine.pairs > 0
}

/// Stores a checkpoint without pairs, and removes any export.
///
/// # Errors
///
/// As [`CheckpointStore::write`].
pub fn store_position(
    store: &CheckpointStore,
    write: &CheckpointWrite,
) -> Result<(), CheckpointError> {
    let meta = write.meta.clone();
    // A database that has lost commits replays them, and so passes old positions again.
    let goes_back = store.latest().is_some_and(|newest| newest.index > meta.index);
    if goes_back || holds_export(&store.summary()) {
        return store.replace(store.draft()?, meta);
    }
    store.write(CheckpointWrite { meta, machine_pairs: Changes::new(), host_pairs: Changes::new() })
}

/// Stores a checkpoint with the snapshot that `export` writes. `write` must have all sessions.
///
/// # Errors
///
/// The database or the disk fails, or `is_abandoned` returns `true`. The store keeps its newest
/// checkpoint, unless it has stopped.
pub fn store_export(
    store: &CheckpointStore,
    write: &CheckpointWrite,
    export: Export,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<(), ExportError> {
    let mut draft = store.draft()?;
    let mut writer = ChunkWriter::new(|key, chunk| {
        if is_abandoned() {
            return Err(io::Error::other("the node is closing"));
        }
        draft.put(vec![(key, Some(chunk))], Changes::new()).map_err(io::Error::other)
    });
    export(&mut writer)?;
    writer.finish().map_err(ExportError::Write)?;
    draft.put(Changes::new(), write.host_pairs.clone())?;
    Ok(store.replace(draft, write.meta.clone())?)
}

/// Replaces the content of a database with an export. Returns what a core restores afterwards.
///
/// # Errors
///
/// The export is unreadable, or the database fails.
pub fn install_export(
    group: GroupId,
    database: &mut dyn OwnDisk,
    mut export: RecoveredCheckpoint,
    stamp: Stamp,
) -> Result<RecoveredCheckpoint, ExportError> {
    let (meta, stored) = (export.meta().clone(), export.stored());
    let mut sessions = Vec::new();
    while let Some(pair) = stored.host.next()? {
        sessions.push(pair);
    }
    let omissions = decode_omissions(&LocalMetadata::decode(&meta.own)?.state)?;
    let (index, history, mark, metadata) = (meta.index, meta.state, stored.mark, stored.words);
    let head = Head { stamp, group: group.number(), index, history, mark, metadata };
    let omissions = omissions.iter().map(|(index, slots)| omission_record(*index, Some(slots)));
    let mut records: Vec<_> = [head.record()].into_iter().chain(omissions).collect();
    records.extend(sessions.iter().map(|(key, value)| Pair::put(key.clone(), value.clone())));
    let protocol = checkpoint_protocol(&head.metadata)?;
    if !legacy::lacks_database_checksum(protocol) {
        // The machine has seen no batch yet, so this asks it for the checksum.
        records.push(Pair::put(vec![CHECKSUM_KEY], Vec::new()));
    }
    planted!(SessionsNotInstalled, records.truncate(1));
    database.install(&mut ChunkReader::new(stored.machine), &records)?;
    Ok(RecoveredCheckpoint::of_database(meta, sessions))
}
