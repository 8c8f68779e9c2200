//! Collects the effects of one command, deadline or migration.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{ErrorKind, into_error};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codecs::replicable;
use super::encoding::Encoding;
use super::encoding::unstable::Unstable;
use crate::legacy;
use crate::limits::{EMITTED_BYTES_MAX, EMITTED_EFFECTS_MAX};

/// Why an effect was not emitted. It is the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EmitError {
    /// The command, deadline or migration would emit more than 1,000 effects, or more than 1 MiB.
    #[error("the effects of one command are too many, or too large")]
    TooLarge,
    /// The effect does not survive encoding and decoding unchanged.
    #[error("the effect cannot be stored")]
    NotStorable,
    /// The context belongs to another type.
    #[error("a type can emit only its own effects")]
    OtherType,
    /// The command is replayed from a log of a protocol version below 5.
    #[error("effects need protocol version 5")]
    OldProtocol,
    /// The outbox is full, and the running command was returned by the handler of an effect. Such a
    /// command may emit only one effect, in place of the one that was handled.
    #[error("the outbox is full")]
    OutboxFull,
}

impl EmitError {
    /// Returns what the error means for the caller.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::TooLarge | Self::NotStorable | Self::OtherType => ErrorKind::Invalid,
            Self::OldProtocol => ErrorKind::Unavailable,
            Self::OutboxFull => ErrorKind::Full,
        }
    }
}

into_error!(EmitError);

/// The encoded effects of one step. Clones share them.
#[derive(Debug)]
pub(super) struct Emitted {
    /// The running type and the group's protocol version, unless a test has made the context.
    pub(super) within: Option<(&'static str, u8)>,
    /// If the outbox is full: the size of the only effect that the step may emit.
    pub(super) replacement_bytes: Cell<Option<usize>>,
    /// Most steps emit nothing, and allocate nothing.
    effects: OnceLock<Arc<Mutex<Effects>>>,
}

#[derive(Debug, Default)]
struct Effects {
    encoded: Vec<Vec<u8>>,
    unstable: Option<Unstable>,
}

impl Emitted {
    pub(super) const fn new() -> Self {
        Self { within: None, replacement_bytes: Cell::new(None), effects: OnceLock::new() }
    }

    /// Returns the group's protocol version. A test has the newest.
    pub(super) fn protocol(&self) -> u8 {
        self.within.map_or(u8::MAX, |(_, protocol)| protocol)
    }

    /// Adds an effect of the type `of`.
    pub(super) fn add<E: Serialize + DeserializeOwned + 'static>(
        &self,
        of: &str,
        effect: &E,
    ) -> Result<(), EmitError> {
        match self.within {
            Some((name, _)) if name != of => return Err(EmitError::OtherType),
            Some((_, protocol)) if legacy::lacks_effects(protocol) => {
                return Err(EmitError::OldProtocol);
            }
            _ => {}
        }
        let encoded = replicable(effect, Encoding::Marked.under(self.protocol()));
        let (effect, found) = encoded.ok_or(EmitError::NotStorable)?;
        let Effects { encoded, unstable } = &mut *self.lock();
        let bytes = encoded.iter().map(Vec::len).sum::<usize>() + effect.len();
        if encoded.len() == EMITTED_EFFECTS_MAX || bytes > EMITTED_BYTES_MAX {
            return Err(EmitError::TooLarge);
        }
        if self.replacement_bytes.get().is_some_and(|max| !encoded.is_empty() || bytes > max) {
            return Err(EmitError::OutboxFull);
        }
        encoded.push(effect);
        *unstable = unstable.take().or(found);
        Ok(())
    }

    pub(super) fn take(&self) -> Vec<Vec<u8>> {
        self.effects.get().map(|_| std::mem::take(&mut self.lock().encoded)).unwrap_or_default()
    }

    pub(super) fn unstable(&self) -> Option<Unstable> {
        self.lock().unstable.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Effects> {
        self.effects.get_or_init(Arc::default).lock()
    }
}

impl Clone for Emitted {
    fn clone(&self) -> Self {
        let effects = Arc::clone(self.effects.get_or_init(Arc::default)).into();
        Self { within: self.within, replacement_bytes: self.replacement_bytes.clone(), effects }
    }
}
