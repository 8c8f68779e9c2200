//! State shared by the writer and the readers of a log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use super::LogError;
use super::cache::Cache;
use super::group_log::GroupLog;
use crate::{DiskFile, Group};

/// State shared by the writer and the readers of a log.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) store: [u8; 16],
    /// The first failure, if any.
    fault: OnceLock<Arc<str>>,
    // Held for one lookup, or to apply one block; never during disk I/O.
    state: Mutex<State>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) groups: BTreeMap<Group, GroupLog>,
    /// Segments that exist, by number.
    pub(super) files: BTreeMap<u32, Arc<dyn DiskFile>>,
    pub(super) cache: Cache,
    pub(super) durable_lsn: u64,
}

impl Shared {
    pub(super) fn new(store: [u8; 16], state: State) -> Self {
        Self { store, fault: OnceLock::new(), state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock means a broken invariant. Readers must not panic on it: the writer
        // records the fault, which reports it to all users of the log.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
