//! The layers below the frame API: sessions, and the replicator.

use std::sync::Arc;

use quorate_replicator::{Replicator, Session};

use super::Node;

impl<S: ?Sized> Node<S> {
    /// Creates a session. Each payload proposed through it is applied at most once.
    ///
    /// # Errors
    ///
    /// Fails if the system's random source is unavailable.
    pub fn session(&self) -> std::io::Result<Session> {
        Session::new(Arc::clone(&self.replicator))
    }

    /// Returns the replicator, the driver-independent interface for proposing frames.
    pub fn replicator(&self) -> &Arc<dyn Replicator> {
        &self.replicator
    }
}
