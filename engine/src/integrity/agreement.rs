//! What a node knows about whether the members have its state, and what waits for that.

use quorate_driver_api::Now;
use quorate_replicator::AdminError;
use quorate_replicator::application::Review;
use quorate_storage::Index;

use crate::calls::completion::{Completion, ResponderId};
use crate::effects::CheckpointJob;
use crate::integrity::comparison::Comparison;
use crate::integrity::confirmation::Confirmation;
use crate::time::deadline::sooner;

#[derive(Debug)]
pub(crate) struct Agreement {
    /// See [`Tolerance::Crashes`](quorate_replicator::Tolerance::Crashes).
    pub(crate) trusts_peers: bool,
    pub(crate) confirmation: Confirmation,
    pub(crate) comparison: Comparison,
    /// Why the state has no digests, if it has none.
    pub(crate) not_comparable: Option<&'static str>,
    pub(crate) may_compare_at: Now,
    /// The running checkpoint until it is confirmed, and its review.
    pub(crate) held: Option<Box<CheckpointJob>>,
    pub(crate) review: Option<Review>,
    /// Why the last checkpoint could not be read back.
    pub(crate) rejection: Option<String>,
    /// The backups that wait for a confirmation, each with its index and its deadline.
    pub(crate) waiting: Vec<(ResponderId, Index, Now)>,
    pub(crate) disputed_since: Option<Now>,
    /// Describes the tie.
    pub(crate) tie: Option<String>,
    /// Stops the group in the next turn, after its last reports have been sent.
    pub(crate) verdict: Option<(Index, String)>,
}

impl Agreement {
    pub(crate) fn new(trusts_peers: bool, not_comparable: Option<&'static str>) -> Self {
        Self {
            trusts_peers,
            confirmation: Confirmation::new(),
            comparison: Comparison::default(),
            not_comparable,
            may_compare_at: Now::ZERO,
            held: None,
            review: None,
            rejection: None,
            waiting: Vec::new(),
            disputed_since: None,
            tie: None,
            verdict: None,
        }
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Now> {
        sooner(self.comparison.deadline(), self.waiting.iter().map(|it| it.2).min())
    }

    /// Fails all calls, because the group has stopped.
    pub(crate) fn end(&mut self, error: &AdminError, completed: &mut Vec<Completion>) {
        let calls = self.waiting.drain(..).chain(self.comparison.requests.drain(..));
        completed
            .extend(calls.map(|(responder, ..)| Completion::Admin(responder, Err(error.clone()))));
    }
}
