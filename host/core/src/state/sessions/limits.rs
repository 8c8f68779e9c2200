//! The limits of a session table.

/// Limits of a session table. They affect replicated state, so all nodes of a group must use the
/// same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Maximum number of live sessions, and of remembered ended sessions.
    pub sessions_max: usize,
    /// Maximum number of decided but unsettled serials per session.
    pub unsettled_max: usize,
    /// Maximum bytes of replies retained per session.
    pub reply_bytes_max: usize,
    /// Idle timeout of a session, in milliseconds of log time.
    pub idle_ms: u64,
}

impl Default for SessionLimits {
    fn default() -> Self {
        use quorate_replicator::limits;
        Self {
            sessions_max: limits::SESSIONS_MAX,
            unsettled_max: limits::SESSION_UNSETTLED_MAX,
            reply_bytes_max: limits::SESSION_REPLY_BYTES_MAX,
            idle_ms: limits::SESSION_IDLE_MS,
        }
    }
}
