//! The core's part in a backup: where it ends, and that its log stays.

use quorate_driver_api::Now;
use quorate_replicator::BackupSourceError;

use super::{HostCore, TAKING};
use crate::backup::Cut;
use crate::calls::responders::Responders;

impl<C: Responders> HostCore<C> {
    /// Returns where the group stands.
    ///
    /// # Errors
    ///
    /// The group has stopped, or its stores do not match its state at the moment.
    pub fn cut(&self, now: Now) -> Result<Cut, BackupSourceError> {
        self.integrity.check_backup(&self.log)?;
        self.taken_at.map_or(Ok(()), |_| Err(BackupSourceError::new(TAKING)))?;
        Ok(Cut {
            timeline: self.state.timeline(),
            position: self.state.position(),
            history: self.state.history_hash().history,
            log_time: self.clock.estimate(now),
            recent: self.log.recent_entries(),
        })
    }

    /// Returns whether [`cut`](Self::cut) fails for a reason that can pass without an operator.
    pub fn delays_cut(&self) -> bool {
        self.integrity.backup_delay(&self.log).is_some() || self.taken_at.is_some()
    }

    /// Sets whether the log stays when a checkpoint is stored. Low disk space overrides this.
    pub fn hold_log(&mut self, is_held: bool) {
        self.checkpoints.schedule.hold(is_held.then(|| self.log.first()));
    }
}
