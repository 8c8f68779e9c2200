//! A live session, and whether the next checkpoint must write it.

use std::sync::Arc;

use super::session::Session;

#[derive(Debug)]
pub(super) enum TrackedSession {
    /// Changed since the last checkpoint began. Further changes need no atomic operation.
    Changed(Box<Session>),
    /// Unchanged, and shared with a checkpoint while that is being written.
    Stored(Arc<Session>),
}

impl TrackedSession {
    pub(super) const fn is_changed(&self) -> bool {
        matches!(self, Self::Changed(_))
    }

    pub(super) fn get(&self) -> &Session {
        match self {
            Self::Changed(session) => session,
            Self::Stored(session) => session,
        }
    }

    /// Marks the session as changed. Copies it if a checkpoint still reads it.
    pub(super) fn change(&mut self) -> &mut Session {
        if let Self::Stored(shared) = self {
            *self = Self::Changed(Box::new(std::mem::take(Arc::make_mut(shared))));
        }
        let Self::Changed(session) = self else { unreachable!("it was just marked") };
        session
    }

    /// Marks the session as stored, and returns it for a checkpoint.
    pub(super) fn share(&mut self) -> Arc<Session> {
        let shared = match self {
            Self::Changed(session) => Arc::new(std::mem::take(&mut **session)),
            Self::Stored(shared) => Arc::clone(shared),
        };
        *self = Self::Stored(Arc::clone(&shared));
        shared
    }
}
