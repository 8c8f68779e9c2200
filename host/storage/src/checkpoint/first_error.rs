//! The first failure of a checkpoint file, which ends all further use of it.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::error::{CheckpointError, INVALID_PAGES};
use crate::disk::{is_exhausted, is_lost, lacks_descriptors};

/// Records the first failure, which makes all later operations fail.
#[derive(Debug, Default)]
pub(super) struct FirstError {
    cause: OnceLock<Arc<str>>,
    /// The first failure that has shown corrupt content.
    pub(super) damage: OnceLock<String>,
    /// Whether a full disk has made an operation fail since the last checkpoint was stored.
    pub(super) is_disk_full: AtomicBool,
}

impl FirstError {
    pub(super) fn check(&self) -> Result<(), CheckpointError> {
        match self.cause.get() {
            None => Ok(()),
            Some(cause) => Err(CheckpointError::Faulted { cause: Arc::clone(cause) }),
        }
    }

    pub(super) fn fault(&self, what: &str, error: impl Into<redb::Error>) -> CheckpointError {
        let error = error.into();
        let is_retryable = match &error {
            redb::Error::Io(error) => is_exhausted(error),
            // redb fails with this after any I/O error. No recorded cause means a full disk.
            redb::Error::PreviousIo => self.cause.get().is_none(),
            _ => false,
        };
        if is_retryable {
            if matches!(&error, redb::Error::Io(error) if !lacks_descriptors(error)) {
                self.is_disk_full.store(true, Ordering::Relaxed);
            }
            return CheckpointError::NoRoom { what: what.to_owned() };
        }
        let is_damage = match &error {
            redb::Error::Io(error) => is_lost(error) || error.kind() == ErrorKind::InvalidData,
            error => matches!(error, redb::Error::Corrupted(_)),
        };
        if is_damage {
            self.damage.get_or_init(|| error.to_string());
        }
        let cause = || Arc::from(format!("{what}: {error}"));
        CheckpointError::Faulted { cause: Arc::clone(self.cause.get_or_init(cause)) }
    }

    /// Records the failure of another file of the same store.
    pub(super) fn adopt(&self, error: CheckpointError) -> CheckpointError {
        if let CheckpointError::Faulted { cause } = &error {
            self.cause.get_or_init(|| Arc::clone(cause));
        }
        error
    }

    /// Runs an operation and records its failure. Also catches redb's panics on corrupt pages.
    pub(super) fn run<T>(
        &self,
        what: &str,
        act: impl FnOnce() -> Result<T, redb::Error>,
    ) -> Result<T, CheckpointError> {
        match catch_unwind(AssertUnwindSafe(act)) {
            Ok(done) => done.map_err(|error| self.fault(what, error)),
            Err(_) => Err(self.fault(what, redb::Error::Corrupted(INVALID_PAGES.to_owned()))),
        }
    }
}
