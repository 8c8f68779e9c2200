//! What a command may depend on, besides itself and the value.

use std::cell::Cell;

use quorate_replicator::{LogTime, Position, ShardKey};

use super::emitted::Emitted;

/// The circumstances of a command or deadline. They are the same on every node and in every replay.
#[derive(Clone, Debug)]
pub struct Context {
    namespace: ShardKey,
    position: Position,
    log_time: LogTime,
    version: u32,
    principal: Option<String>,
    drawn: Cell<u64>,
    pub(super) emitted: Emitted,
}

impl Context {
    /// Creates a context with version 1 and no principal, for a test that calls `apply` itself.
    pub const fn new(namespace: ShardKey, position: Position, log_time: LogTime) -> Self {
        let drawn = Cell::new(0);
        let emitted = Emitted::new();
        Self { namespace, position, log_time, version: 1, principal: None, drawn, emitted }
    }

    /// Sets the version.
    #[must_use]
    pub const fn with_version(mut self, version: u32) -> Self {
        self.version = version;
        self
    }

    /// Sets the principal.
    #[must_use]
    pub fn with_principal(mut self, principal: &str) -> Self {
        self.principal = Some(principal.into());
        self
    }

    /// Names the type whose code runs, and the protocol version of its group.
    #[doc(hidden)]
    #[must_use]
    pub const fn of_type(mut self, name: &'static str, protocol: u8) -> Self {
        self.emitted.within = Some((name, protocol));
        self
    }

    /// Like [`take_effects`](Self::take_effects), for any type.
    pub fn take_encoded_effects(&self) -> Vec<Vec<u8>> {
        self.emitted.take()
    }

    /// Returns the namespace of the value.
    pub const fn namespace(&self) -> &ShardKey {
        &self.namespace
    }

    /// Returns the position of the command in the log. A deadline has the position that precedes
    /// the commands of its batch.
    ///
    /// Positions rise, and do not repeat after a restore. They suit as ids and fencing tokens.
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Returns the log time of the namespace, which never goes back. It is not calendar time.
    pub const fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Returns the [version](super::Replicated::VERSION) that the group has switched to.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Returns the principal that proposed the command. It is `None` for a deadline, and in a
    /// cluster without access rules, which does not authenticate it.
    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Returns the next of a sequence of numbers that look random, and are the same on every node.
    ///
    /// Anyone who knows the position and the log time can compute them, so they are no secret.
    pub fn random(&self) -> u64 {
        let Position { epoch, index, slot, .. } = self.position;
        let drawn = self.drawn.replace(self.drawn.get() + 1);
        // The numbers reach replies and values, so this formula must not change.
        let mut hasher = blake3::Hasher::new();
        for number in [epoch.into(), index, slot.into(), self.log_time.as_ms(), drawn] {
            hasher.update(&number.to_le_bytes());
        }
        let hash = hasher.update(self.namespace.as_str().as_bytes()).finalize();
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}
