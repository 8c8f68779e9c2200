//! Reading entries while the log is written.
//!
//! A *segment* is one file of the log. A *run* is about 4 KiB of records in a segment, behind a
//! header with their length and checksum. It is the unit of reading.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::GroupId;

use super::LogError;
use super::format::{Item, Loc, RUN_HEADER, Records, run_at, run_len, seed};
use super::group_log::Found;
use super::shared::Shared;
use crate::{Body, DiskFile, Entry, Index, Record};

/// Reads the durable entries of a log.
///
/// Works from any thread, during writes and after the log is closed. Clones read the same log.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(super) shared: Arc<Shared>,
}

/// The source from which a run is read.
#[derive(Debug)]
enum EntrySource {
    Memory(Bytes),
    Disk(Arc<dyn DiskFile>),
}

impl LogReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Reads entries of a group in index order, each with the proof of its decision.
    ///
    /// The proof is empty if the entry is undecided or has none. Of several candidates at an index,
    /// this returns the decided one, or else the one written last.
    ///
    /// Stops at the first index without an entry, or on reaching `bytes_max`. Returns at least one
    /// entry if there is one.
    ///
    /// # Errors
    ///
    /// [`LogError::Trimmed`] if the range starts below the first retained index,
    /// [`LogError::Corrupt`] if the data is corrupt, [`LogError::Io`] if the read fails.
    pub fn read(
        &self,
        group: GroupId,
        range: Range<Index>,
        bytes_max: usize,
    ) -> Result<Vec<(Entry, Bytes)>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        // A run holds many small entries: the last one read from disk is kept for the next.
        let mut runs = [None, None];
        for index in range {
            if bytes >= bytes_max && !entries.is_empty() {
                break;
            }
            let Some((entry, proof)) = self.entry(group, index, &mut runs)? else { break };
            let body = match &entry.body {
                Body::Empty => 0,
                Body::Frames(body) | Body::Members(body) => body.len(),
            };
            bytes += entry.head.len() + body + proof.len();
            entries.push((entry, proof));
        }
        Ok(entries)
    }

    fn entry(
        &self,
        group: GroupId,
        index: Index,
        runs: &mut [Option<(Loc, Bytes)>; 2],
    ) -> Result<Option<(Entry, Bytes)>, LogError> {
        loop {
            let Some(found) = self.find(group, index)? else { return Ok(None) };
            match self.load(group, index, found, runs) {
                Ok(read) => return Ok(Some(read)),
                // Retry if the entry moved meanwhile: its segment may have been recycled.
                Err(_) if self.find(group, index)? != Some(found) => {}
                Err(error) => {
                    let proof = found
                        .proof
                        .filter(|_| self.record(group, index, found.put, &mut None).is_ok());
                    self.shared.found(proof.unwrap_or(found.put).segment, &error);
                    return Err(error);
                }
            }
        }
    }

    /// Returns the tag of the entry that [`read`](Self::read) would return, without reading the
    /// disk.
    pub fn tag(&self, group: GroupId, index: Index) -> Option<crate::Tag> {
        Some(self.find(group, index).ok()??.tag)
    }

    fn find(&self, group: GroupId, index: Index) -> Result<Option<Found>, LogError> {
        let state = self.shared.state();
        let Some(log) = state.groups.get(&group) else {
            return if index == 0 { Err(LogError::Trimmed { first: 1 }) } else { Ok(None) };
        };
        if index < log.first() {
            return Err(LogError::Trimmed { first: log.first() });
        }
        Ok(log.find(index))
    }

    fn load(
        &self,
        group: GroupId,
        index: Index,
        found: Found,
        runs: &mut [Option<(Loc, Bytes)>; 2],
    ) -> Result<(Entry, Bytes), LogError> {
        let [put_run, decide_run] = runs;
        let other = |loc| Err(corrupt(group, loc, "the record belongs to another candidate"));
        let Record::Put(entry) = self.record(group, index, found.put, put_run)? else {
            return Err(corrupt(group, found.put, "the record is not an entry"));
        };
        if entry.tag != found.tag {
            return other(found.put);
        }
        let Some(loc) = found.proof else { return Ok((entry, Bytes::new())) };
        match self.record(group, index, loc, decide_run)? {
            Record::Decide { tag, proof, .. } if tag == found.tag => Ok((entry, proof)),
            Record::Decide { .. } => other(loc),
            _ => Err(corrupt(group, loc, "the record is not a decision")),
        }
    }

    /// One record about an index, from memory or from disk.
    pub(super) fn record(
        &self,
        group: GroupId,
        index: Index,
        loc: Loc,
        last: &mut Option<(Loc, Bytes)>,
    ) -> Result<Record, LogError> {
        let known = last.as_ref().filter(|(at, _)| (at.segment, at.run) == (loc.segment, loc.run));
        let run = match known {
            Some((_, run)) => run.clone(),
            None => {
                let run = self.run(group, loc)?;
                *last = Some((loc, run.clone()));
                run
            }
        };
        match Records::new(run, loc.at as usize).next() {
            // A misdirected write can leave another run here, with a valid checksum.
            Some(Ok((_, owner, Item::Record(record)))) if owner == group => match &record {
                Record::Put(Entry { index: at, .. }) | Record::Decide { index: at, .. }
                    if *at != index =>
                {
                    Err(corrupt(group, loc, "the record belongs to another index"))
                }
                _ => Ok(record),
            },
            Some(Err(what)) => Err(corrupt(group, loc, what)),
            _ => Err(corrupt(group, loc, "the record has the wrong group or kind")),
        }
    }

    fn run(&self, group: GroupId, loc: Loc) -> Result<Bytes, LogError> {
        let source = {
            let mut state = self.shared.state();
            match (state.cache.run(loc), state.files.get(&loc.segment)) {
                (Some(run), _) => EntrySource::Memory(run),
                (None, Some(file)) => EntrySource::Disk(Arc::clone(file)),
                (None, None) => return Err(corrupt(group, loc, "its segment is gone")),
            }
        };
        match source {
            EntrySource::Memory(run) => Ok(run),
            EntrySource::Disk(file) => self.run_on_disk(&*file, group, loc),
        }
    }

    /// Reads the *run* that contains the record at `loc` from its segment `file`. A run is about 4
    /// KiB of records, behind a header with their length and checksum.
    ///
    /// Verifies the checksum, and returns the records without the header. `group` is only for error
    /// messages.
    fn run_on_disk(
        &self,
        file: &dyn DiskFile,
        group: GroupId,
        loc: Loc,
    ) -> Result<Bytes, LogError> {
        // The checksum is seeded with the directory's id and the segment's number, so that old data
        // in a reused file does not pass it.
        let seed = seed(&self.shared.store, u64::from(loc.segment));
        let failed = || LogError::io(format!("read segment {}", loc.segment));
        let size = file.len().map_err(failed())?;
        let at = u64::from(loc.run);
        // Most runs are a little over 4 KiB, so one read is usually enough.
        let guess = size.saturating_sub(at).min(5 * 1024) as usize;
        if guess < RUN_HEADER {
            return Err(corrupt(group, loc, "its segment is truncated"));
        }
        let mut bytes = vec![0; guess];
        file.read_at(at, &mut bytes).map_err(failed())?;
        let len = RUN_HEADER + run_len(bytes[..RUN_HEADER].try_into().expect("a whole header"));
        if len as u64 > size - at {
            return Err(corrupt(group, loc, "a run is longer than its segment"));
        }
        if len > guess {
            bytes.resize(len, 0);
            file.read_at(at + guess as u64, &mut bytes[guess..]).map_err(failed())?;
        }
        if run_at(seed, &bytes).is_none() {
            return Err(corrupt(group, loc, "its checksum is wrong"));
        }
        Ok(Bytes::from(bytes).slice(RUN_HEADER..len))
    }

    /// Returns the group's first retained index, which is 1 in a new log.
    pub fn first(&self, group: GroupId) -> Index {
        self.shared.state().groups.get(&group).map_or(1, |log| log.first())
    }

    /// Returns the index of the group's last entry, or [`first`](Self::first) - 1 if it has none.
    pub fn last(&self, group: GroupId) -> Index {
        self.shared.state().groups.get(&group).map_or(0, |log| log.last())
    }

    /// Returns the number of the last durable block.
    ///
    /// A checkpoint stores it for [`Opening::durable_lsn`](super::Opening::durable_lsn): a log that
    /// ends earlier is corrupt.
    pub fn durable_lsn(&self) -> u64 {
        self.shared.state().durable_lsn
    }

    /// Returns the number of segments, excluding spares.
    pub fn segments(&self) -> usize {
        self.shared.state().files.len()
    }

    /// Returns the current size of the tail cache.
    pub fn cache_bytes(&self) -> usize {
        self.shared.state().cache.bytes()
    }
}

fn corrupt(group: GroupId, loc: Loc, what: &str) -> LogError {
    LogError::Corrupt {
        segment: u64::from(loc.segment),
        offset: u64::from(loc.run),
        group: Some(group),
        what: what.to_owned(),
    }
}
