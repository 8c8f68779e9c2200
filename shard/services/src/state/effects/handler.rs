//! The application's function that runs an effect.
//!
//! An *effect* is work outside the cluster, such as an email, that a command asks for. The *runner*
//! is the one process that is elected to call the application's *handler* for each effect.

use std::fmt::{self, Display};
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use quorate_replicator::{Error, ShardKey};
use quorate_shard::state::Emits;
use quorate_shard::state::wire::{DecodeError, Request};
use tokio::task::JoinError;

/// A running call of a handler. It returns the handler's follow-up command, if any, or an error.
pub(super) type Running =
    Pin<Box<dyn Future<Output = Result<Option<Command>, EffectError>> + Send>>;

/// The encoded command with which a handler reports back to the replicated value, or the error of
/// encoding it.
pub(super) type Command = Result<Request, Error>;

/// Why an attempt to run an effect has failed. The runner reports the failure, and retries.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EffectError {
    /// The application's handler has returned an error.
    #[error("{message}")]
    Handler {
        /// The text of the error. Only the text is kept, because the handler's error type need only
        /// implement `Display`.
        message: String,
    },
    /// This program cannot decode the effect.
    #[error("this program cannot decode it: {0}")]
    Undecodable(#[from] DecodeError),
    /// The nodes run a newer program than this runner, which would ignore a part of the effect.
    #[error("this program may ignore a part of it; run the program of the nodes")]
    Outdated,
    /// The runner could not ask the nodes for the version of their program.
    #[error(transparent)]
    VersionQuery(Error),
    /// The threads that run the handlers could not be started.
    #[error("cannot start threads: {0}")]
    Threads(#[source] Arc<io::Error>),
    /// The call of the handler was cancelled, because the runner stopped waiting for it.
    #[error("the call was cancelled")]
    Cancelled,
    /// The task that calls the handler has panicked, or was aborted.
    #[error(transparent)]
    Task(#[from] JoinError),
}

impl EffectError {
    fn of_handler(error: impl Display) -> Self {
        Self::Handler { message: error.to_string() }
    }
}

/// An effect, as its handler gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effect<E> {
    /// Unique in the cluster, and the same in each repeat. Pass it on as an idempotency key.
    pub id: String,
    /// The namespace of the value that has emitted it.
    pub namespace: ShardKey,
    /// What the value has emitted.
    pub value: E,
}

/// A function such as `async fn send(mail: Effect<Mail>) -> Result<(), SendError>`, or a
/// [`WithCommand`].
///
/// After an error or a panic, the handler is called again with the same effect. The runner sets no
/// timeout, so the handler should have its own.
pub trait EffectHandler<V>: Send + Sync + 'static {
    #[doc(hidden)]
    fn call(&self, effect: Effect<V>) -> Running;
}

impl<V, H, F, E> EffectHandler<V> for H
where
    H: Fn(Effect<V>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    fn call(&self, effect: Effect<V>) -> Running {
        let running = self(effect);
        Box::pin(async { running.await.map(|()| None).map_err(EffectError::of_handler) })
    }
}

/// A handler that reports back to the value of `T` with a command.
///
/// The group applies the command once, in the operation that removes the effect from the outbox.
/// The command runs even if the outbox is full. Its reply is discarded.
pub struct WithCommand<T: Emits>(Box<dyn Fn(Effect<T::Effect>) -> Running + Send + Sync>);

impl<T: Emits> WithCommand<T> {
    /// Wraps a function such as
    /// `async fn send(mail: Effect<Mail>) -> Result<Option<Command>, SendError>`.
    pub fn new<F, E>(handler: impl Fn(Effect<T::Effect>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Option<T::Command>, E>> + Send + 'static,
        E: Display,
    {
        Self(Box::new(move |effect| {
            let running = handler(effect);
            Box::pin(async {
                let command = running.await.map_err(EffectError::of_handler)?;
                Ok(command.map(|command| Request::of(&command)))
            })
        }))
    }
}

impl<T: Emits> EffectHandler<T::Effect> for WithCommand<T> {
    fn call(&self, effect: Effect<T::Effect>) -> Running {
        self.0(effect)
    }
}

impl<T: Emits> fmt::Debug for WithCommand<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WithCommand").field(&T::NAME).finish()
    }
}
