//! Verifies the log of a stopped `quorum` node, trusting only the genesis.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use quorate_certificate::{
    Audit, AuditError, AuditReport, BodyKind, Decided, DecidedFrame, Evidence, Genesis, Header,
    HistoryError, HistoryWriter, ProvenFrame, ValidatorHistory, ValueId, frames_of,
};
use quorate_replicator::{ErrorKind, GroupId, into_error};
use quorate_storage::{
    Body, CheckpointMode, CheckpointStore, DataDir, DataDirError, DataMode, Entry, Index,
    LogConfig, LogError, LogReader, RealDisk,
};

/// Size of the checkpoint cache. An audit reads only one page of the checkpoint.
const CHECKPOINT_CACHE_BYTES: usize = 1 << 20;

/// How many bytes of the log are read at a time.
const READ_BYTES: usize = 4 << 20;

/// Options for auditing a data directory.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AuditOptions {
    /// The group to audit.
    pub group: GroupId,
    /// A height and header id that the log must contain. Without them, the audit cannot detect a
    /// truncated log.
    pub tip: Option<(u64, ValueId)>,
}

impl Default for AuditOptions {
    fn default() -> Self {
        Self { group: GroupId::new(0), tip: None }
    }
}

/// The first problem found while auditing a data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoredAuditError {
    /// The directory cannot be used.
    #[error("{directory}: {problem}")]
    Directory {
        /// The path of the data directory.
        directory: String,
        /// The problem and how to fix it.
        problem: String,
    },
    /// The directory belongs to a driver that produces no certificates.
    #[error("{directory} belongs to driver {driver:?}; only driver \"quorum\" can be audited")]
    Driver {
        /// The path of the data directory.
        directory: String,
        /// The driver that wrote the directory.
        driver: String,
    },
    /// There is no such group.
    #[error("{directory} has {groups} groups, starting at g0; there is no {group}")]
    Group {
        /// The path of the data directory.
        directory: String,
        /// The number of groups in the directory.
        groups: u32,
        /// The requested group.
        group: GroupId,
    },
    /// The log cannot be read.
    #[error("cannot read the log: {error}")]
    Log {
        /// The underlying error.
        error: LogError,
    },
    /// A log entry does not match the header of its batch.
    #[error("height {height}: the log has {log}, but the header says {header}")]
    Differs {
        /// The height of the batch.
        height: u64,
        /// The value in the log entry.
        log: String,
        /// The value in the header.
        header: String,
    },
    /// The stored data does not match what the validators signed.
    #[error(transparent)]
    Audit(#[from] AuditError),
    /// The history cannot be exported.
    #[error("cannot export the history: {error}")]
    Export {
        /// The underlying error.
        error: io::Error,
    },
}

impl StoredAuditError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Directory { .. } | Self::Driver { .. } | Self::Group { .. } => ErrorKind::Invalid,
            Self::Audit(AuditError::Tip { .. }) => ErrorKind::Conflict,
            Self::Log { .. } | Self::Differs { .. } | Self::Audit(_) | Self::Export { .. } => {
                ErrorKind::Fault
            }
        }
    }

    /// Returns `true` if the data failed verification, and `false` if the audit could not run.
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Audit(_) | Self::Differs { .. })
            && !matches!(self, Self::Audit(AuditError::Tip { .. }))
    }
}

into_error!(StoredAuditError);

/// Verifies every decided batch that a stopped node retains in its log.
///
/// With `export`, also writes the history in the format that
/// [`audit_history`](quorate_certificate::audit_history) reads. The directory is neither modified
/// nor locked.
///
/// # Errors
///
/// Returns the first read, verification or export failure.
pub fn stored(
    data_dir: &Path,
    genesis: &Genesis,
    options: &AuditOptions,
    export: Option<&mut dyn Write>,
) -> Result<AuditReport, StoredAuditError> {
    let export_error = |error| StoredAuditError::Export { error };
    let group = options.group.number();
    let writer = export.map(|export| HistoryWriter::new(export, genesis, group));
    let mut writer = writer.transpose().map_err(export_error)?;
    let audited =
        walk(&open(data_dir)?, genesis, options, |item, decided| match (&mut writer, item) {
            (Some(writer), LogItem::TrimmedChange) => writer.change(decided).map_err(export_error),
            (Some(writer), LogItem::Batch(_)) => writer.batch(decided).map_err(export_error),
            (None, _) => Ok(()),
        })?;
    if let Some(mut writer) = writer {
        audited.evidence.iter().try_for_each(|it| writer.evidence(it)).map_err(export_error)?;
        writer.end(audited.first, audited.height, &audited.id).map_err(export_error)?;
    }
    Ok(audited)
}

/// Like [`stored`], for all groups from `first` on. The iterator verifies one group at each step.
///
/// # Errors
///
/// The directory cannot be opened. Each item has the first failure of its group.
pub fn stored_groups(
    data_dir: &Path,
    genesis: &Genesis,
    first: GroupId,
) -> Result<impl Iterator<Item = Result<AuditReport, StoredAuditError>>, StoredAuditError> {
    let stored = open(data_dir)?;
    let groups = (first.number()..stored.groups).map(GroupId::new);
    Ok(groups.map(move |group| {
        walk(&stored, genesis, &AuditOptions { group, tip: None }, |_, _| Ok(()))
    }))
}

/// Returns the newest decided frame that matches `wanted`, with the proof of its decision.
///
/// The node must be stopped. The search verifies its whole log.
///
/// # Errors
///
/// Returns the first read or verification failure.
pub fn prove(
    data_dir: &Path,
    genesis: &Genesis,
    options: &AuditOptions,
    mut wanted: impl FnMut(&ProvenFrame) -> bool,
) -> Result<Option<DecidedFrame>, StoredAuditError> {
    fn decided([header, body, certificate]: &[Bytes; 3]) -> Decided<'_> {
        Decided { header, body, certificate }
    }

    let copy = |decided: Decided<'_>| {
        [decided.header, decided.body, decided.certificate].map(Bytes::copy_from_slice)
    };
    let mut changes = Vec::new();
    let mut found = None;
    walk(&open(data_dir)?, genesis, options, |item, decided| {
        match item {
            LogItem::TrimmedChange | LogItem::Batch(BodyKind::Members) => {
                changes.push(copy(decided))
            }
            LogItem::Batch(BodyKind::Frames) => {
                let body = Bytes::copy_from_slice(decided.body);
                let frames = frames_of(&body).unwrap_or_default();
                if let Some(frame) = frames.iter().rev().find(|frame| wanted(frame)) {
                    found = Some((changes.len(), copy(decided), frame.slot));
                }
            }
            LogItem::Batch(BodyKind::Empty) => {}
        }
        Ok(())
    })?;
    Ok(found.and_then(|(before, batch, slot)| {
        let changes = changes.iter().take(before).map(decided);
        DecidedFrame::new(genesis, options.group.number(), changes, decided(&batch), slot)
    }))
}

/// The kind of item that `walk` passes to its callback.
#[derive(Clone, Copy)]
enum LogItem {
    /// A validator change that precedes the first height in the log.
    TrimmedChange,
    /// A batch in the log.
    Batch(BodyKind),
}

/// Verifies a group's stored history, passing each verified batch to `each`.
///
/// Checks the validator changes that precede the retained log, then the decided batches, and then
/// the stored evidence.
fn walk(
    stored: &Stored<'_>,
    genesis: &Genesis,
    options: &AuditOptions,
    mut each: impl FnMut(LogItem, Decided<'_>) -> Result<(), StoredAuditError>,
) -> Result<AuditReport, StoredAuditError> {
    let (group, tip) = (options.group, &options.tip);
    let (Stored { data_dir, reader, .. }, mark) = (stored, stored.mark(group)?);
    let first = reader.first(group).max(1);
    let audit = match first {
        1 => Audit::new(genesis, group.number()),
        first => {
            let mut history = ValidatorHistory::new(genesis, group.number());
            for [header, body, certificate] in changes_in(data_dir, genesis, group, &mark)? {
                let decided = Decided { header: &header, body: &body, certificate: &certificate };
                let height = Header::decode(&header).map_err(HistoryError::from);
                if height.map_err(AuditError::from)?.height < first {
                    history.push(decided).map_err(AuditError::from)?;
                    each(LogItem::TrimmedChange, decided)?;
                }
            }
            Audit::after(history, first - 1)
        }
    };
    let mut audit = audit.require_tip(*tip);
    for_each_decided(reader, group, first, |entry, proof| {
        let (kind, body) = kind_and_body(entry);
        let decided = Decided { header: &entry.head, body, certificate: proof };
        let header = audit.add(decided)?;
        let differs = |log: String, header: String| {
            Err(StoredAuditError::Differs { height: entry.index, log, header })
        };
        if kind != header.kind {
            return differs(kind.name().into(), header.kind.name().into());
        }
        if entry.tag.0 != header.id() {
            return differs(HEXLOWER.encode(&entry.tag.0), HEXLOWER.encode(&header.id()));
        }
        each(LogItem::Batch(kind), decided)
    })?;
    for evidence in evidence_in(data_dir, genesis, group, stored.states.get(&group))? {
        audit.evidence(evidence)?;
    }
    Ok(audit.finish()?)
}

/// Returns the validator changes recorded in a checkpoint's mark.
fn changes_in(
    data_dir: &Path,
    genesis: &Genesis,
    group: GroupId,
    mark: &Bytes,
) -> Result<Vec<[Bytes; 3]>, StoredAuditError> {
    #[cfg(feature = "quorum")]
    if !mark.is_empty() {
        return quorate_driver_quorum::changes_in(genesis, group.number(), mark)
            .map_err(|error| unusable(data_dir, error.to_string()));
    }
    // Only the driver can decode the mark. Without it, the first height fails verification if the
    // validators changed earlier.
    let _ = (data_dir, genesis, group, mark);
    Ok(Vec::new())
}

/// Returns the evidence recorded in the engine's state.
fn evidence_in(
    data_dir: &Path,
    genesis: &Genesis,
    group: GroupId,
    state: Option<&Bytes>,
) -> Result<Vec<Evidence>, StoredAuditError> {
    #[cfg(feature = "quorum")]
    if let Some(state) = state {
        return quorate_driver_quorum::evidence_in(genesis, group.number(), state)
            .map_err(|error| unusable(data_dir, error.to_string()));
    }
    let _ = (data_dir, genesis, group, state);
    Ok(Vec::new())
}

fn unusable(data_dir: &Path, problem: String) -> StoredAuditError {
    StoredAuditError::Directory { directory: data_dir.display().to_string(), problem }
}

/// Calls `each` with every decided entry from `first` on, in order.
fn for_each_decided(
    reader: &LogReader,
    group: GroupId,
    first: Index,
    mut each: impl FnMut(&Entry, &Bytes) -> Result<(), StoredAuditError>,
) -> Result<(), StoredAuditError> {
    let (last, mut next) = (reader.last(group), first);
    while next <= last {
        let read = reader.read(group, next..last + 1, READ_BYTES);
        let read = read.map_err(|error| StoredAuditError::Log { error })?;
        if read.is_empty() {
            break;
        }
        for (entry, proof) in &read {
            if proof.is_empty() {
                // This entry is an undecided candidate, so no later height can be decided.
                return Ok(());
            }
            each(entry, proof)?;
            next = entry.index + 1;
        }
    }
    Ok(())
}

fn kind_and_body(entry: &Entry) -> (BodyKind, &[u8]) {
    match &entry.body {
        Body::Empty => (BodyKind::Empty, &[]),
        Body::Frames(bytes) => (BodyKind::Frames, bytes),
        Body::Members(bytes) => (BodyKind::Members, bytes),
    }
}

/// A data directory that is open for reading.
struct Stored<'a> {
    data_dir: &'a Path,
    opened: DataDir,
    groups: u32,
    reader: LogReader,
    /// The state of each engine in the log.
    states: BTreeMap<GroupId, Bytes>,
}

impl Stored<'_> {
    /// Returns the engine's metadata in the newest checkpoint; empty if there is no checkpoint.
    fn mark(&self, group: GroupId) -> Result<Bytes, StoredAuditError> {
        if group.number() >= self.groups {
            let directory = self.data_dir.display().to_string();
            return Err(StoredAuditError::Group { directory, groups: self.groups, group });
        }
        let mode = CheckpointMode::ReadOnly;
        let checkpoint =
            CheckpointStore::open(self.opened.disk(), group, mode, CHECKPOINT_CACHE_BYTES)
                .map_err(|error| unusable(self.data_dir, error.to_string()))?;
        Ok(checkpoint.latest().map(|meta| meta.mark).unwrap_or_default())
    }
}

fn open(data_dir: &Path) -> Result<Stored<'_>, StoredAuditError> {
    let directory = data_dir.display().to_string();
    let failed = |error: DataDirError| StoredAuditError::Directory {
        directory: directory.clone(),
        problem: error.to_string(),
    };
    let disk = Arc::new(RealDisk::new(data_dir));
    let identity = DataDir::peek(&*disk).map_err(failed)?;
    let identity = identity.ok_or_else(|| failed(DataDirError::NotSetUp))?;
    if identity.driver != "quorum" {
        return Err(StoredAuditError::Driver { directory, driver: identity.driver });
    }
    let groups = identity.groups;

    let mut opened = DataDir::open(disk, &identity, DataMode::ReadOnly, [0; 16]).map_err(failed)?;
    // These floors keep recovery from loading entries into memory. The reader streams them later.
    let floors = (0..groups).map(|group| (GroupId::new(group), Index::MAX)).collect();
    let (log, recovered) = opened.open_log(LogConfig::default(), 0, floors).map_err(failed)?;
    let states = recovered.into_iter().filter_map(|(group, it)| Some((group, it.state?))).collect();
    Ok(Stored { data_dir, opened, groups, reader: log.reader(), states })
}
