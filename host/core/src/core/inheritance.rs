//! The core's part in a driver switch.
//!
//! A *driver* is a consensus protocol, and the *core* is the replica of one group. In a switch, the
//! core replays its log offline, and *hands over* its state to the next driver. A *timeline*
//! identifies one history of the data; a recovery *forks* a new one, because it may lose writes.

use quorate_replicator::{Timeline, planted};

use super::HostCore;
use crate::calls::responders::Responders;
use crate::hand_over::{self, HandOver, HandOverError, Inheritance};

impl<C: Responders> HostCore<C> {
    /// Returns a summary of the applied state.
    pub fn inheritance(&self) -> Inheritance {
        Inheritance::of(&self.state)
    }

    /// Stops the local replica and hands its applied state over to another driver.
    ///
    /// The core must have been opened on stored data, with volatile writes and no checkpoint due,
    /// and must have run until idle. With `anyway`, the hand-over proceeds even if other nodes may
    /// have decided more.
    ///
    /// # Errors
    ///
    /// See [`HandOverError`].
    pub fn hand_over(self, anyway: bool) -> Result<HandOver, HandOverError> {
        self.leave(anyway, None)
    }

    /// Hands the state over even if other nodes may have decided more, and continues it in the
    /// forked `timeline`. See [`hand_over`](Self::hand_over).
    ///
    /// # Errors
    ///
    /// The group has faulted.
    pub fn fork(self, timeline: Timeline) -> Result<HandOver, HandOverError> {
        self.leave(true, Some(timeline))
    }

    /// Stops the replica, and returns its state, from which a driver switch or a recovery
    /// continues.
    ///
    /// Fails if other nodes may have decided batches that this one lacks, unless `anyway` is set.
    /// With `fork`, the state begins that new timeline, which marks it as a separate history from
    /// that of the other nodes.
    fn leave(mut self, anyway: bool, fork: Option<Timeline>) -> Result<HandOver, HandOverError> {
        if let Some(cause) = self.faulted() {
            return Err(HandOverError::Faulted { cause: cause.to_owned() });
        }
        assert!(self.log.is_volatile(), "a hand-over requires volatile writes");
        assert!(!self.engine.has_deliveries(), "all decided batches are applied");
        // The reason why this node may lack decided batches, if there is one.
        let missing = self.engine.get().knows_all().err();
        if let Some(missing) = &missing
            && !anyway
        {
            return Err(HandOverError::Unsure { missing: missing.clone() });
        }
        let status = self.engine.get().status();
        let node = self.status.node;
        let members = status.members.into_iter().chain(status.learners);
        let left_behind = members.filter(|member| *member != node).collect();
        // A recovery also applies entries that may never have reached a quorum, so the applied
        // index does not show what was decided. Use the last index that a checkpoint covers, or
        // whose history hash the log records (`witnessed`).
        let decided = self.checkpoints.schedule.stored().max(self.state.witnessed());
        // A deliberate bug that tests can switch on, to check that they detect it.
        planted!(RecoveryTrustsTail, decided = self.state.applied());
        fork.map(|timeline| hand_over::fork(&mut self.state, timeline)).transpose()?;
        HandOver::new(self.state, node, (missing, decided), left_behind)
    }
}
