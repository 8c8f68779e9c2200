//! Runs the effects of a type in one process of the cluster.
//!
//! ```text
//!   lock in quorate/effects --> list the outboxes --> a task for each: read, handle, remove
//! ```

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use quorate_lock::{LockOptions, Locks};
use quorate_replicator::{Backoff, Consistency, Error, ErrorKind, GroupId, Position, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::{Emits, wire};
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep};

use crate::untyped::Untyped;

/// Another process takes over this long after the running one has died.
const TTL: Duration = Duration::from_secs(10);

/// The pauses between two looks at the outboxes.
const IDLE: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// The pauses after failures, for each namespace and for the lock.
const FAILED: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// The number of namespaces whose effects run at the same time.
const NAMESPACES_AT_ONCE: usize = 64;

/// How long effects that have run may stay in their outbox while others follow.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a handler call that lasts is checked against the outbox, which an operator may empty.
const DISCARD_CHECK_INTERVAL: Duration = Duration::from_secs(2);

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

/// A function such as `async fn send(mail: Effect<Mail>) -> Result<(), SendError>`.
///
/// After an error or a panic, it gets the effect again. Give it a timeout of its own.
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
        Box::pin(async { running.await.map_err(|error| error.to_string()) })
    }
}

/// Calls `handler` with the effects of `T` whenever this process holds their lock. It passes a
/// lasting failure to `report`, and `None` at its end. Returns when the node or client has closed.
///
/// # Cancel safety
///
/// Cancel safe: the running effects are dropped, and run again later.
pub async fn run_effects<T: Emits>(
    (kv, locks): (Kv, Locks),
    handler: impl EffectHandler<T::Effect>,
    report: impl Fn(Option<String>) + Send + Sync,
) -> Result<(), Error> {
    let handle = move |id, namespace, encoded: &[u8]| -> Running {
        let running =
            wire::decode(encoded).map(|value| handler.call(Effect { id, namespace, value }));
        Box::pin(async move {
            let running = running.map_err(|it| format!("this program cannot decode it: {it}"))?;
            running.await
        })
    };
    let home = ShardKey::new("quorate", "effects").expect("both names are valid");
    Runner { kv, locks, home, name: T::NAME, handle: Arc::new(handle), report: &report }.run().await
}

type Running = std::pin::Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// Calls the handler with the id, the namespace and the encoding of an effect.
type Handle = Arc<dyn Fn(String, ShardKey, &[u8]) -> Running + Send + Sync>;

struct Runner<'a> {
    kv: Kv,
    locks: Locks,
    /// The namespace of the lock.
    home: ShardKey,
    name: &'static str,
    handle: Handle,
    report: &'a (dyn Fn(Option<String>) + Send + Sync),
}

/// A namespace whose last attempt has failed.
struct Failure {
    backoff: Backoff,
    retry_at: Instant,
    message: String,
}

impl Runner<'_> {
    async fn run(self) -> Result<(), Error> {
        let (mut backoff, mut warned) = (FAILED, None);
        loop {
            let ended = self.lead().await;
            (self.report)(None);
            match ended.err().map(|error| (error.kind(), error)) {
                Some((ErrorKind::Closed, _)) => return Ok(()),
                Some((ErrorKind::Invalid, error)) if !self.may_become_valid().await => {
                    return Err(error);
                }
                // A validator goes on serving when access rules end its right to write.
                Some((ErrorKind::Denied, error)) if self.kv.reads().applied().is_none() => {
                    return Err(error);
                }
                // The lock was lost or stayed taken, or the cluster has no leader.
                None | Some((ErrorKind::Conflict | ErrorKind::Unavailable, _)) => backoff.reset(),
                Some((kind, error)) if warned.replace(kind) != Some(kind) => {
                    tracing::warn!("the effects of `{}` cannot run here: {error}", self.name);
                }
                Some(_) => {}
            }
            sleep(backoff.pause()).await;
        }
    }

    /// Acquires the lock, and runs effects until it is lost.
    async fn lead(&self) -> Result<(), Error> {
        // A process that may not remove effects would run them again and again.
        let none = wire::EffectId::new(Position::origin(GroupId::new(0)), 0);
        Untyped::new(self.kv.clone(), &self.home, self.name).remove_effects(none).await?;
        let options = LockOptions::default().ttl(TTL).wait(Duration::from_secs(60 * 60));
        let guard = self.locks.acquire(&self.home, self.name, options).await?;
        tokio::select! {
            () = guard.lost() => Ok(()),
            error = self.run_outboxes() => Err(error),
        }
    }

    /// Returns whether a refusal may end with the upgrade of other nodes.
    async fn may_become_valid(&self) -> bool {
        let supported =
            self.kv.supports_protocol(&self.home, wire::MARKED_FROM_PROTOCOL, TTL).await;
        !matches!(supported, Ok(true))
    }

    /// Runs effects until a right is missing, or the outboxes cannot be listed for good.
    async fn run_outboxes(&self) -> Error {
        let (mut tasks, mut running) = (JoinSet::new(), HashMap::<Id, ShardKey>::new());
        let (mut failures, mut idle) = (BTreeMap::<ShardKey, Failure>::new(), IDLE);
        // The listing continues after this namespace, so that each gets its turn.
        let mut after = None;
        loop {
            let listed = match self.outboxes(after.as_ref()).await {
                Ok(listed) => listed,
                Err(error) if error.kind() == ErrorKind::Unavailable => Vec::new(),
                Err(error) => return error,
            };
            let is_end = listed.is_empty();
            // An operator may have discarded the effect of a failure, which a retry finds out.
            let due = failures.iter().filter(|(_, it)| it.retry_at <= Instant::now());
            let due = Vec::from_iter(due.map(|(namespace, _)| (namespace.clone(), false)));
            for (namespace, is_listed) in listed.into_iter().map(|it| (it, true)).chain(due) {
                if tasks.len() == NAMESPACES_AT_ONCE {
                    break;
                }
                let rests = failures.get(&namespace).is_some_and(|it| it.retry_at > Instant::now());
                if !rests && !running.values().any(|it| *it == namespace) {
                    let outbox = Untyped::new(self.kv.clone(), &namespace, self.name);
                    let task = tasks.spawn(run_page(outbox, self.name, Arc::clone(&self.handle)));
                    running.insert(task.id(), namespace.clone());
                }
                after = if is_listed { Some(namespace) } else { after };
            }
            if is_end {
                after = None;
            } else if tasks.len() < NAMESPACES_AT_ONCE {
                continue;
            }
            let first = tokio::select! {
                Some(ended) = tasks.join_next_with_id() => Some(ended),
                () = sleep(idle.pause()) => None,
            };
            let others = std::iter::from_fn(|| tasks.try_join_next_with_id());
            for ended in first.into_iter().chain(others) {
                let panicked = |it: JoinError| (it.id(), Ok(Err(it.to_string())));
                let (task, result) = ended.unwrap_or_else(panicked);
                let result = match result {
                    Err(error) if error.kind() == ErrorKind::Denied => return error,
                    result => result.unwrap_or_else(|error| Err(error.to_string())),
                };
                let namespace = running.remove(&task).expect("each task has a namespace");
                idle.reset();
                self.note(&mut failures, namespace, result);
            }
        }
    }

    async fn outboxes(&self, after: Option<&ShardKey>) -> Result<Vec<ShardKey>, Error> {
        // A barrier would keep idle groups awake. Each outbox is then read with one.
        let options = ReadOptions::default().consistency(Consistency::Local);
        Ok(self.kv.ask(&self.home, wire::OUTBOXES, &(self.name, after), options).await?)
    }

    fn note(
        &self,
        failures: &mut BTreeMap<ShardKey, Failure>,
        namespace: ShardKey,
        result: Result<(), String>,
    ) {
        let before = failures.remove(&namespace);
        match result {
            Ok(()) if before.is_none() => return,
            Ok(()) => {}
            Err(cause) => {
                let message =
                    format!("an effect of `{}` in {namespace} fails: {cause:.500}", self.name);
                tracing::warn!("{message}");
                let mut backoff = before.map_or(FAILED, |it| it.backoff);
                let retry_at = Instant::now() + backoff.pause();
                failures.insert(namespace, Failure { backoff, retry_at, message });
            }
        }
        (self.report)(failures.values().next().map(|it| it.message.clone()));
    }
}

/// Runs the oldest effects of a value in order, up to the first that fails. The outer error is that
/// of a request, and the inner that of the handler.
async fn run_page(
    outbox: Untyped,
    name: &'static str,
    handle: Handle,
) -> Result<Result<(), String>, Error> {
    let (mut done, mut removed_at, mut result) = (None, Instant::now(), Ok(()));
    for (id, encoded) in outbox.effects().await? {
        let text = id.text(&outbox.namespace, name);
        let handled = tokio::select! {
            handled = handle(text.clone(), outbox.namespace.clone(), &encoded) => handled,
            () = discarded(&outbox, id) => break,
        };
        if let Err(cause) = handled {
            result = Err(format!("{cause:.400} (id {text})"));
            break;
        }
        done = Some(id);
        if removed_at.elapsed() > REMOVAL_INTERVAL {
            outbox.remove_effects(id).await?;
            (done, removed_at) = (None, Instant::now());
        }
    }
    if let Some(last) = done {
        outbox.remove_effects(last).await?;
    }
    Ok(result)
}

/// Waits until an effect is no longer in its outbox.
async fn discarded(outbox: &Untyped, id: wire::EffectId) {
    loop {
        sleep(DISCARD_CHECK_INTERVAL).await;
        if outbox.effects().await.is_ok_and(|page| page.first().is_none_or(|it| it.0 > id)) {
            return;
        }
    }
}
