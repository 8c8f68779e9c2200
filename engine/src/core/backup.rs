//! The core's part in a backup: where it ends, and that its log stays.

use quorate_driver_api::Now;
use quorate_replicator::BackupSourceError;

use super::HostCore;
use crate::backup::Cut;
use crate::calls::responders::Responders;

impl<C: Responders> HostCore<C> {
    /// Returns where the group stands.
    ///
    /// # Errors
    ///
    /// The group has stopped, or its stores do not match its state at the moment.
    pub fn cut(&self, now: Now) -> Result<Cut, BackupSourceError> {
        let group = self.status.group;
        if let Some(stopped) = self.status.out_of_service() {
            return Err(BackupSourceError::new(format!("{group}: {}", stopped.read_error())));
        }
        if self.log.is_installing() || self.awaits_snapshot || !self.log.is_readable() {
            let problem = format!("{group} is starting or installing a snapshot; try again");
            return Err(BackupSourceError::new(problem));
        }
        // A restore would fail in the same way, and such backups would displace the good ones.
        if let Some(cause) = &self.agreement.rejection {
            let problem = format!("{group} has no backups until it stores a checkpoint: {cause}");
            return Err(BackupSourceError::new(problem));
        }
        // The log does not say that a step was skipped, so a restore would run it.
        if self.halts.skip_in_log(self.log.first()).is_some()
            || self.agreement.confirmation.is_in_dispute()
        {
            let problem = format!("{group} is settling a panic or a difference; try again");
            return Err(BackupSourceError::new(problem));
        }
        Ok(Cut {
            timeline: self.state.timeline(),
            position: self.state.position(),
            history: self.state.history_hash().history,
            log_time: self.clock.estimate(now),
            recent: self.log.recent_entries(),
        })
    }

    /// Sets whether the log stays when a checkpoint is stored. Low disk space overrides this.
    pub fn hold_log(&mut self, is_held: bool) {
        self.checkpoints.schedule.hold(is_held.then(|| self.log.first()));
    }
}
