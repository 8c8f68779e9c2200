//! Copies the data of a single node before it applies the commands of another build again.
//!
//! No hash covers the values of types, or the replies of the last batch. So nothing shows whether
//! an edit gives such a command another result, and there is no peer that has the first one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_engine::DecodedBatch;
use quorate_replicator::application::Application;
use quorate_storage::{Body, DataDir, Disk as _, Entry, Index, RealDisk, replace_file};

use crate::build_id::BUILD;
use crate::generated_key;

/// This file has the id of the last build, and then, for each group, the index at which the log
/// ended when that build first started. The numbers are decimal, and spaces separate them.
const RECORD: &str = "BUILD";

/// Begins the name of the copy.
const COPY: &str = "kept-log-";

/// The part of a group's log that a start applies again.
pub(crate) struct Replay {
    last: Index,
    first_command: Option<Index>,
}

impl Replay {
    pub(crate) fn of(application: &dyn Application, checkpoint: Index, log: &[Entry]) -> Self {
        let has_command = |entry: &&Entry| match &entry.body {
            Body::Frames(bytes) if entry.index > checkpoint => DecodedBatch::decode(bytes)
                .is_ok_and(|batch| batch.frames.iter().any(|it| application.is_command(it))),
            _ => false,
        };
        let last = checkpoint.max(log.last().map_or(0, |it| it.index));
        Self { last, first_command: log.iter().find(has_command).map(|it| it.index) }
    }
}

/// Records this build. If a node that `is_alone` replays a command of another, this first copies
/// the directory, and returns the message for the operator. The copy leaves `kept_free` bytes.
pub(crate) fn check(
    directory: &DataDir,
    path: &Path,
    replays: &[Replay],
    is_alone: bool,
    kept_free: u64,
) -> Option<String> {
    let stored = fs::read_to_string(path.join(RECORD));
    // Releases without the record have replayed the commands of other builds at every upgrade.
    let is_first = stored.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
    let stored: Option<Vec<u64>> =
        stored.ok().and_then(|text| text.split(' ').map(|it| it.parse().ok()).collect());
    let own = stored.as_ref().and_then(|it| it.strip_prefix(&[*BUILD]));
    let ends = own.map_or_else(|| replays.iter().map(|it| it.last).collect(), <[_]>::to_vec);
    let is_foreign =
        |(replay, end): (&Replay, &Index)| replay.first_command.is_some_and(|it| it <= *end);
    let message = (is_alone && !is_first && replays.iter().zip(&ends).any(is_foreign)).then(|| {
        let kept = match copy(directory, path, replays.iter().map(|it| it.last).sum(), kept_free) {
            Ok(copy) => format!("the data from before is in {}", copy.display()),
            Err(error) => format!("the data from before could not be copied: {error}"),
        };
        format!(
            "this program applies commands again that another build has acknowledged, so a changed \
             rule changes their results; {kept}"
        )
    });
    let record = ends.iter().fold(BUILD.to_string(), |record, end| format!("{record} {end}"));
    if own.is_none()
        && let Err(error) = replace_file(&*directory.root(), RECORD, record.as_bytes())
    {
        tracing::warn!(
            "cannot write {RECORD}, so a replay after an edit may go unnoticed: {error}"
        );
    }
    message.inspect(|it| tracing::warn!("{it}"))
}

/// Makes a copy of logs with `entries` in all, unless it exists. Earlier copies stay, because each
/// may be the only one that its program can open.
fn copy(directory: &DataDir, path: &Path, entries: Index, kept_free: u64) -> io::Result<PathBuf> {
    let copy = path.join(format!("{COPY}{entries}"));
    let disk = RealDisk::new(&copy);
    if matches!(DataDir::peek(&disk), Ok(Some(_))) {
        return Ok(copy);
    }
    if copy.try_exists()? {
        fs::remove_dir_all(&copy)?;
    }
    let bytes = directory.bytes().map_err(io::Error::other)?;
    if directory.root().free_bytes().is_some_and(|free| free < bytes.saturating_add(kept_free)) {
        return Err(io::Error::other("it would take the free space that the node needs"));
    }
    // With the record, the copy is guarded too, once it has taken the place of the directory.
    let record = fs::read(path.join(RECORD)).unwrap_or_default();
    disk.create_dir_all("")
        .and_then(|()| replace_file(&disk, RECORD, &record))
        .and_then(|()| generated_key::copy(path, directory.store(), &copy))
        .and_then(|()| directory.copy_to(&disk).map_err(io::Error::other))
        .inspect_err(|_| drop(fs::remove_dir_all(&copy)))?;
    directory.root().sync_dir("").map(|()| copy)
}
