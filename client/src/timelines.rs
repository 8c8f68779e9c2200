//! Keeps a client from using both halves of a cluster that a recovery has split.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_replicator::Timeline;

use crate::link_error::Mismatch;

/// The newest timeline that any node has reported to this client.
#[derive(Clone, Debug)]
pub(crate) struct Timelines(Option<Arc<Mutex<Timeline>>>);

impl Timelines {
    pub(crate) fn compared() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) const fn ignored() -> Self {
        Self(None)
    }

    pub(crate) const fn are_compared(&self) -> bool {
        self.0.is_some()
    }

    /// Follows a node into a newer timeline, and refuses a node in an older one.
    pub(crate) fn check(&self, found: Timeline) -> Result<(), Mismatch> {
        let Some(newest) = &self.0 else { return Ok(()) };
        let mut newest = newest.lock();
        if (found.began(), found.id) < (newest.began(), newest.id) {
            return Err(Mismatch::OldTimeline { found, newest: *newest });
        }
        *newest = found;
        Ok(())
    }
}
