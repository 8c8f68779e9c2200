//! The file `RESULTS`, in which a single node keeps the newest [`Results`] of a group: the values
//! that commands have changed since the checkpoint. A new build adopts them instead of its own.
//!
//! ```text
//!   | owner | slot | slot |    each part: CRC-32, length as u32 LE, MessagePack; at fixed offsets
//! ```
//!
//! After each start, the node's first write replaces the whole file durably. Later writes alternate
//! between the two slots without a flush. They survive a crash of the process, but not a crash of
//! the operating system.

use std::io::{self, ErrorKind::NotFound};
use std::sync::Arc;

use quorate_host_core::{Past, Results};
use quorate_replicator::GroupId;
use quorate_replicator::application::RESULTS_BYTES_MAX;
use quorate_storage::{Disk, DiskFile, Index, OpenMode, replace_file};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::files::{remove, results_file};

/// The space for each of the file's three parts: the largest values, plus a margin for the rest.
const PART_BYTES: usize = RESULTS_BYTES_MAX + 4096;

/// The header of the results file, in which a node without peers records the values that its
/// commands have changed. It says which build wrote them, and during which boot of the machine.
/// This is stored, so its format must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    /// The id of the data directory. A recovery changes it, which invalidates the file.
    pub(super) store: [u8; 16],
    /// A hash of the executable and of its replicated types.
    pub(super) build: u64,
    /// The id of the operating system's boot. Results are written without a flush, so the newest
    /// ones may be lost if the machine has rebooted since.
    pub(super) boot: String,
    /// The index of the checkpoint from which this build first started.
    pub(super) since: Index,
    /// The results of the previous build. This build adopts them again at each start, until a
    /// checkpoint contains them.
    pub(super) inherited: Option<Results>,
}

/// Plans the replay of the log at startup, so that a code change cannot alter what acknowledged
/// commands have done.
///
/// A node without peers records its *results*: the values that commands have changed since the
/// checkpoint. A new build takes those values over, in place of the ones that it computes. The plan
/// has the results to take over (`taken`), and the log indexes whose commands may run again
/// (`replayable`).
///
/// `file` is the content of the results file, and `end` is the last index of the log. `own`
/// describes this process, with the index of its checkpoint in `own.since`. Returns the plan, and
/// the header to write.
pub(super) fn plan(file: Option<&[u8]>, mut own: Owner, end: Index) -> (Past, Owner) {
    let checkpoint = own.since;
    let mut parts = file.unwrap_or_default().chunks(PART_BYTES);
    let owner = parts.next().and_then(decode::<Owner>);
    let newest = parts.filter_map(decode::<Results>).max_by_key(|it| it.index);
    // A file from another data directory (`store`) counts as absent.
    let is_absent = file.is_none() || owner.as_ref().is_some_and(|it| it.store != own.store);
    let (taken, replayable) = match (owner, newest) {
        // Nothing was recorded for this log, as after a recovery or on a former member of a
        // cluster. All of it may be replayed.
        _ if is_absent => (None, 0..Index::MAX),
        // The same build has restarted. It may replay all that it ran itself, and adopts again what
        // it inherited from the build before.
        (Some(owner), _) if owner.build == own.build => {
            own.since = own.since.min(owner.since);
            (owner.inherited, owner.since + 1..Index::MAX)
        }
        // Another build wrote the file. Take over its newest results (`slot`). They have the
        // changes from `slot.base + 1` to `slot.index`. Those commands may run again, because the
        // recorded values replace what they compute.
        (Some(owner), Some(slot)) if slot.index <= end => {
            // A command is acknowledged only after its results are written, so those after
            // `slot.index` may safely get new outcomes. That does not hold after a reboot, which
            // may have lost newer results that were not flushed.
            let until = if owner.boot == own.boot { Index::MAX } else { slot.index + 1 };
            let replayable = slot.base + 1..until;
            (Some(slot), replayable)
        }
        // The file is corrupt, lacks results, or is ahead of the log. No command may run again.
        _ => (None, 0..0),
    };
    // Results that the checkpoint already contains, or that the log does not reach, are not
    // adopted.
    own.inherited = taken.filter(|taken| checkpoint < taken.index && taken.index <= end);
    (Past { taken: own.inherited.clone(), replayable, end }, own)
}

/// The file in which a node without peers records a group's *results*: the values that commands
/// have changed since the checkpoint. A new build of the program takes them over.
///
/// The file has a header and two *slots*. Each write puts all results into the older slot.
#[derive(Debug)]
pub(crate) struct ResultsFile {
    root: Arc<dyn Disk>,
    name: String,
    /// The header. It identifies this executable, and the current boot of the machine.
    owner: Owner,
    /// The open file, and the slot written last (1 or 2). While this is `None`, as after a start,
    /// the next write replaces the whole file.
    open: Option<(Box<dyn DiskFile>, u64)>,
}

impl ResultsFile {
    pub(super) fn new(root: Arc<dyn Disk>, group: GroupId, owner: Owner) -> Self {
        Self { root, name: results_file(group), owner, open: None }
    }

    /// Stores `results`, the values that commands have changed since the checkpoint, for a later
    /// build to take over. Only a node without peers records them. Once it has peers, it passes
    /// `None`, which removes the file.
    ///
    /// A failed write only logs a warning and discards the stored results. If even that fails, this
    /// returns the error, and the file may be stale.
    pub(crate) fn keep(&mut self, results: Option<&Results>) -> io::Result<()> {
        let open = self.open.take();
        let Some(results) = results else { return remove(&*self.root, &self.name) };
        self.write(results, open).or_else(|error| {
            tracing::warn!(
                "cannot write {}, so close the node before you change its program: {error}",
                self.name
            );
            // Truncate the file to its header, so that a later build cannot mistake stale results
            // for the newest. Truncating works even on a full disk.
            let file = self.root.open(&self.name, OpenMode::Create)?;
            file.set_len(file.len()?.min(PART_BYTES as u64))
        })
    }

    /// Writes `results` to the file, which has a header and two *slots* for results. It overwrites
    /// the older slot, so that a torn write leaves the newer one intact.
    ///
    /// `open` has the file and the slot written last. Without it, this replaces the whole file.
    fn write(
        &mut self,
        results: &Results,
        open: Option<(Box<dyn DiskFile>, u64)>,
    ) -> io::Result<()> {
        // Whether this build has nothing to record. An empty `values` does not prove that, because
        // it omits the changes up to the index `base`. So `base` must also not have moved past the
        // index at which this build started (`since`).
        let is_unused = results.values.is_empty() && results.base <= self.owner.since;
        let is_missing =
            || self.root.open(&self.name, OpenMode::Read).is_err_and(|it| it.kind() == NotFound);
        self.open = match open {
            Some((file, last)) => {
                // Alternate between parts 1 and 2. Part 0 is the header.
                let slot = 3 - last;
                file.write_at(slot * PART_BYTES as u64, &encode(results))?;
                Some((file, slot))
            }
            // Create no file while there is nothing to record. A node may have thousands of groups
            // without commands.
            None if is_unused && is_missing() => None,
            None => {
                let mut bytes = encode(&self.owner);
                bytes.resize(PART_BYTES, 0);
                replace_file(&*self.root, &self.name, &[bytes, encode(results)].concat())?;
                Some((self.root.open(&self.name, OpenMode::Write)?, 1))
            }
        };
        Ok(())
    }
}

/// Encodes the header or a slot, preceded by its CRC and its length.
fn encode(part: &impl Serialize) -> Vec<u8> {
    let body = rmp_serde::to_vec(part).expect("a part has only plain data");
    let head = [crc32fast::hash(&body), body.len() as u32].map(u32::to_le_bytes);
    [head.as_flattened(), &body].concat()
}

/// Decodes the header or a slot, and ignores the padding after it. Returns `None` if it is corrupt.
fn decode<T: DeserializeOwned>(part: &[u8]) -> Option<T> {
    let (crc, rest) = part.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    rmp_serde::from_slice(body).ok().filter(|_| crc32fast::hash(body).to_le_bytes() == *crc)
}
