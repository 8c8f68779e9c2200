//! Effects: work outside the cluster that a replicated type requests.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Context;
use super::emitted::EmitError;
use super::encoding::decode;
use super::replicated::Replicated;

/// A type that [emits](super::Context::emit) effects, such as the mail after a booking.
///
/// An effect waits in the *outbox* of its namespace until the application's handler has run it.
pub trait Emits: Replicated {
    /// A request to the handler. Its encoding is hashed into the history, and a later program must
    /// decode the effects that still wait.
    type Effect: Serialize + DeserializeOwned + Send + 'static;
}

impl Context {
    /// Stores an effect together with the change of the value: `context.emit::<Self>(&mail)`.
    ///
    /// Emitting changes what a command does, so an existing command may start to emit only at a new
    /// [version](Self::version).
    ///
    /// # Errors
    ///
    /// See [`EmitError`]. Emit before you change the value, so that you can still refuse.
    pub fn emit<T: Emits>(&self, effect: &T::Effect) -> Result<(), EmitError> {
        self.emitted.add(T::NAME, effect)
    }

    /// Removes and returns the emitted effects, for a test that calls `apply` itself.
    ///
    /// # Panics
    ///
    /// If the effects were emitted by another type than `T`.
    pub fn take_effects<T: Emits>(&self) -> Vec<T::Effect> {
        let effects = self.take_encoded_effects();
        effects.iter().map(|it| decode(it).expect("the effects are those of `T`")).collect()
    }
}
