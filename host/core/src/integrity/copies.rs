//! Keeps a state that may be wrong out of its copies: checkpoints, snapshots and backups.

use quorate_replicator::application::Review;
use quorate_replicator::{BackupSourceError, planted};
use quorate_storage::Index;

use super::comparison::not_compared;
use super::{Integrity, Replica};
use crate::legacy;
use crate::log::progress::LogProgress;
use crate::state::GroupState;
use crate::status::Status;

impl Integrity {
    /// Returns the review of the running checkpoint.
    pub(crate) fn review(&self) -> Option<Review> {
        self.gate.review()
    }

    /// Returns whether a snapshot of this replica could replace right values by wrong ones.
    pub(crate) fn withholds_snapshots(&self, status: &Status) -> bool {
        planted!(TieSpreads, return false);
        self.trusts_peers
            && (self.condition.awaits_snapshot() || self.comparison.ties(status).next().is_some())
    }

    /// Checks that a backup from the stores would restore the applied state.
    pub(crate) fn check_backup(&self, log: &LogProgress) -> Result<(), BackupSourceError> {
        let group = self.group;
        let problem = if let Some(refusal) = self.refusal() {
            format!("{group}: {}", refusal.read_error())
        } else if let Some(cause) = self.gate.rejection() {
            // A restore would fail in the same way, and such backups would displace the good ones.
            format!("{group} has no backups until it stores a checkpoint: {cause}")
        } else if let Some(activity) = self.backup_delay(log) {
            format!("{group} is {activity}; try again")
        } else {
            return Ok(());
        };
        Err(BackupSourceError::new(problem))
    }

    /// Returns the activity whose end a backup should wait for. Waiting does not help a replica
    /// that refuses calls or checkpoints.
    pub(crate) fn backup_delay(&self, log: &LogProgress) -> Option<&'static str> {
        if self.refusal().is_some() || self.gate.rejection().is_some() {
            None
        } else if log.is_installing() || self.condition.awaits_snapshot() || !log.is_readable() {
            Some("starting or installing a snapshot")
        } else if self.skip_in_log(log).is_some() || self.condition.dispute().is_some() {
            // The log does not say that a step was skipped, so a restore would run it.
            Some("settling a panic or a difference")
        } else {
            None
        }
    }

    #[inline]
    pub(super) fn confirmed_index(&self, state: &GroupState) -> Index {
        if self.needs_confirmation(state) {
            self.confirmation.confirmed().index
        } else {
            Index::MAX
        }
    }

    #[inline]
    pub(super) fn release_checkpoint(&mut self, state: &GroupState) {
        if self.gate.is_waiting() {
            self.actions.extend(self.gate.release(self.confirmed_index(state)));
        }
    }

    pub(super) fn checkpoint_stored(&mut self, index: Index, replica: Replica<'_>) {
        self.gate.set_rejection(None);
        if let Some(digests) = self.gate.take_digests()
            && !legacy::lacks_confirmation(replica.state.protocol())
        {
            self.comparison.add_own(index, digests, replica.status, &mut self.actions);
        }
    }

    pub(super) fn checkpoint_rejected(&mut self, problem: String) {
        self.comparison.fail_calls(&not_compared(&problem), &mut self.actions);
        self.gate.set_rejection(Some(problem));
    }
}
