//! Runs the oldest effects of one value in order, for a short time.
//!
//! An *effect* is work outside the cluster that a command asks for. It waits in the value's
//! *outbox* until the application's handler has run it. A *turn* is one such period of running
//! effects.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Bytes, Error, ShardKey};
use quorate_shard::state::wire::EffectId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::handler::{Command, EffectError, Running};
use crate::state::untyped::Untyped;

/// The length of a turn. No call starts later than this after the outbox was read, because an
/// operator may have discarded its effect. The turn then removes the effects that have run.
const LENGTH: Duration = Duration::from_millis(100);

/// How often the runner checks, during a long call, whether the effect was discarded.
const DISCARD_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Calls the handler with the id, the namespace and the encoding of an effect.
pub(super) type Handle = Arc<dyn Fn(String, ShardKey, &[u8]) -> Running + Send + Sync>;

/// The last effect that has run, and that still waits for its removal.
pub(super) struct Handled {
    id: EffectId,
    /// What the handler has returned.
    command: Option<Command>,
}

/// Why a turn has ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{:.400} (id {id})", .cause.to_string())]
    Handler { id: String, cause: EffectError },
    #[error("the handler's command is not applied: {:.400} (id {id})", .error.to_string())]
    Command { id: String, error: Error },
    #[error(transparent)]
    Request(#[from] Error),
}

pub(super) struct Turn {
    pub(super) outbox: Untyped,
    pub(super) handle: Handle,
    /// Passed from turn to turn, so that a removal that fails repeats no call.
    pub(super) handled: Option<Handled>,
    /// Whether the turn has removed an effect. If so, a failure is new, and no repeat of the
    /// previous turn's.
    pub(super) has_advanced: bool,
}

impl Turn {
    /// Returns whether the outbox is empty, and runs nothing.
    pub(super) async fn is_empty(&self) -> bool {
        self.outbox.effects(None).await.is_ok_and(|page| page.is_empty())
    }

    pub(super) async fn run(&mut self) -> Result<(), Failure> {
        let page = self.outbox.effects(None).await?;
        // The removal covers all lower ids, which may be new if the cluster has lost its data.
        self.has_advanced |=
            self.handled.take_if(|it| page.iter().all(|(id, _)| *id != it.id)).is_some();
        if self.handled.is_some() {
            return self.remove().await;
        }
        let end = Instant::now() + LENGTH;
        for (id, encoded) in page.into_iter().take_while(|_| Instant::now() < end) {
            let called = tokio::select! {
                biased;
                called = self.call(id, encoded) => called,
                () = self.discarded(id, end) => break,
            };
            if !matches!(called, Ok(None)) {
                self.try_to_remove().await;
            }
            let Handled { command, .. } = self.handled.insert(Handled { id, command: called? });
            if command.is_some() {
                self.remove().await?;
            }
        }
        self.remove().await
    }

    /// Calls the handler in a task of its own, whose panic does not end the turn.
    fn call(
        &self,
        id: EffectId,
        encoded: Bytes,
    ) -> impl Future<Output = Result<Option<Command>, Failure>> + use<> {
        let (handle, namespace) = (Arc::clone(&self.handle), self.outbox.namespace.clone());
        let (id, passed, mut task) = (self.text(id), self.text(id), JoinSet::new());
        task.spawn(async move { handle(passed, namespace, &encoded).await });
        async move {
            let ended = task.join_next().await.expect("the set has a task");
            ended
                .map_err(EffectError::Task)
                .flatten()
                .map_err(|cause| Failure::Handler { id, cause })
        }
    }

    /// Waits until an effect is no longer in the outbox. From `end` on, removes the earlier ones.
    async fn discarded(&mut self, id: EffectId, end: Instant) {
        sleep_until(end).await;
        loop {
            self.try_to_remove().await;
            sleep(DISCARD_CHECK_INTERVAL).await;
            if self.outbox.effects(None).await.is_ok_and(|page| page.iter().all(|it| it.0 != id)) {
                return;
            }
        }
    }

    async fn try_to_remove(&mut self) {
        let _next_removal_covers_it = self.remove().await;
    }

    /// Removes the effects that have run from the outbox: `self.handled` and all before it.
    ///
    /// If the handler has returned a command for that last effect, the same operation applies the
    /// command. After a failure, `self.handled` stays set, so the next turn retries the removal
    /// without calling the handler again.
    async fn remove(&mut self) -> Result<(), Failure> {
        match &self.handled {
            None => {}
            Some(Handled { id, command: None }) => drop(self.outbox.remove_effects(*id).await?),
            Some(Handled { id, command: Some(command) }) => {
                let completed = match command {
                    Ok(command) => self.outbox.complete_effect(*id, command.clone()).await,
                    // The handler's command could not be encoded. The error stays in `self.handled`
                    // for the next turn to report again, and is not `Clone`, so copy it.
                    Err(error) => Err(Error::new(error.kind(), error.to_string())),
                };
                completed.map_err(|error| Failure::Command { id: self.text(*id), error })?;
            }
        }
        self.has_advanced |= self.handled.take().is_some();
        Ok(())
    }

    fn text(&self, id: EffectId) -> String {
        id.text(&self.outbox.namespace, &self.outbox.name)
    }
}
