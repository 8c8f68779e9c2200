//! State shared by the writer and the readers of a log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::GroupId;

use super::LogError;
use super::cache::Cache;
use super::group_log::GroupLog;
use crate::DiskFile;
use crate::inventory::{self, WATERMARK};
use crate::set_aside::SetAside;

/// State shared by the writer and the readers of a log.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) store: [u8; 16],
    /// The first failure, if any.
    fault: OnceLock<Arc<str>>,
    // Held for one lookup, or to apply one block; never during disk I/O.
    state: Mutex<LogState>,
    /// The first copy of the inventory's watermark, if a scrubber keeps it.
    pub(super) watermark: Mutex<Option<Box<dyn DiskFile>>>,
}

#[derive(Debug)]
pub(super) struct LogState {
    pub(super) groups: BTreeMap<GroupId, GroupLog>,
    /// Segments that exist, by number.
    pub(super) files: BTreeMap<u32, Arc<dyn DiskFile>>,
    pub(super) cache: Cache,
    pub(super) durable_lsn: u64,
    /// The number of the first block of each segment.
    pub(super) first_lsns: BTreeMap<u32, u64>,
    /// `None` if nothing repairs this log.
    pub(super) damage: Option<Damage>,
}

/// The corrupt segments that the log has yet to set aside.
#[derive(Debug)]
pub(super) struct Damage {
    pub(super) segments: BTreeSet<u32>,
    pub(super) unreported: Vec<String>,
    /// Whether all records that are still needed from `segments` were readable.
    pub(super) may_copy: bool,
    pub(super) set_aside: SetAside,
    /// Why the segments could not be set aside. The log tries again once this is reported.
    pub(super) failure: Option<io::Error>,
}

impl Damage {
    pub(super) fn none(set_aside: SetAside) -> Self {
        Self {
            segments: BTreeSet::new(),
            unreported: Vec::new(),
            may_copy: false,
            set_aside,
            failure: None,
        }
    }
}

impl LogState {
    pub(super) fn last_damaged(&self) -> Option<u32> {
        self.damage.as_ref()?.segments.last().copied()
    }
}

impl Shared {
    pub(super) fn new(store: [u8; 16], state: LogState) -> Self {
        Self {
            store,
            fault: OnceLock::new(),
            state: Mutex::new(state),
            watermark: Mutex::default(),
        }
    }

    /// Returns the bytes of the watermark for the last durable block.
    pub(super) fn encode_watermark(&self) -> Vec<u8> {
        inventory::encode(self.store, WATERMARK, &self.state().durable_lsn.to_le_bytes())
    }

    /// Raises the watermark without a flush. The write survives a crash, but perhaps not a power
    /// cut.
    pub(super) fn raise_watermark(&self) {
        if let Some(Some(file)) = self.watermark.try_lock().as_deref() {
            // The scrubber repeats this write, and reports its failure.
            let _ = file.write_at(0, &self.encode_watermark());
        }
    }

    /// Fails once if the last attempt to set corrupt segments aside has failed.
    pub(super) fn take_mending_failure(&self) -> Result<(), LogError> {
        let failure = self.state().damage.as_mut().and_then(|it| it.failure.take());
        // The wrapping keeps an error of the device from counting as further corruption.
        let failure =
            failure.map(io::Error::other).map(LogError::io("set a corrupt segment aside"));
        failure.map_or(Ok(()), Err)
    }

    /// Records a failed read of `segment`, if it shows corruption.
    pub(super) fn found(&self, segment: u32, error: &LogError) {
        let LogState { damage, files, .. } = &mut *self.state();
        // A released segment may have been recycled during the read.
        if let Some(damage) = damage
            && error.is_damage()
            && files.contains_key(&segment)
        {
            damage.may_copy = false;
            if damage.segments.insert(segment) {
                damage.unreported.push(error.finding());
            }
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }

    /// Records a fault unless there already is one, and returns the first.
    pub(super) fn fault(&self, cause: &str) -> LogError {
        LogError::Faulted { cause: Arc::clone(self.fault.get_or_init(|| Arc::from(cause))) }
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        match self.fault.get() {
            None => Ok(()),
            Some(cause) => Err(LogError::Faulted { cause: Arc::clone(cause) }),
        }
    }
}
