//! Runs the effects of a type in one process of the cluster, the *runner*.
//!
//! ```text
//!   election --> scheduler: lists the outboxes --> a turn for each: read, call the handler, remove
//! ```

mod election;
pub(crate) mod handler;
mod requests;
mod scheduler;
mod turn;

use std::pin::pin;
use std::sync::Arc;

use quorate_replicator::{Error, ErrorKind};
use quorate_shard::Kv;
use quorate_shard::state::{Emits, wire};
use tokio::sync::Notify;

use self::election::Election;
use self::handler::{Effect, EffectError, EffectHandler, Running};
use self::scheduler::Scheduler;
use self::turn::Handle;
use crate::lock::Locks;
use crate::state::untyped::Untyped;

/// Calls `handler` with the effects of `T` whenever this process is elected. Passes a persistent
/// failure to `report`, and `None` once the failure is over. Returns when the node or client has
/// closed.
///
/// # Cancel safety
///
/// Cancel safe: the running effects are dropped, and run again later.
pub async fn run_effects<T: Emits>(
    handles: (Kv, Locks),
    handler: impl EffectHandler<T::Effect>,
    report: impl Fn(Option<String>) + Send + Sync,
) -> Result<(), Error> {
    run_effects_until::<T>(handles, handler, report, std::future::pending()).await
}

/// Like `run_effects`. Once `stop` completes, it lets the running calls finish, and returns.
///
/// # Cancel safety
///
/// Cancel safe: the running effects are dropped, and run again later.
pub async fn run_effects_until<T: Emits>(
    (kv, locks): (Kv, Locks),
    handler: impl EffectHandler<T::Effect>,
    report: impl Fn(Option<String>) + Send + Sync,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let unreadable = Arc::new(Notify::new());
    let handle = handle::<T>(kv.clone(), handler, Arc::clone(&unreadable));
    let election = Election::new(kv.clone(), locks, T::NAME);
    let mut scheduler = Scheduler::new(kv, T::NAME, handle, &report);
    let (mut stop, mut is_stopped) = (pin!(stop), false);
    let error = loop {
        let term = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            won = election.win() => match won {
                Ok(term) => Arc::new(term),
                Err(error) => break error,
            },
        };
        let resign = async {
            tokio::select! {
                biased;
                () = &mut stop => is_stopped = true,
                () = term.has_successor_for(&unreadable) => {}
            }
        };
        let ran = tokio::select! {
            biased;
            () = term.ended() => Ok(()),
            ran = scheduler.run(&term, resign) => ran,
        };
        report(None);
        election.leave(term);
        if is_stopped {
            return Ok(());
        }
        if let Err(error) = ran
            && let Err(error) = election.outlast(error).await
        {
            break error;
        }
    };
    if error.kind() == ErrorKind::Closed { Ok(()) } else { Err(error) }
}

/// Wraps `handler` with the decoding. An effect that this program cannot read fails, and notifies
/// `unreadable`.
fn handle<T: Emits>(
    kv: Kv,
    handler: impl EffectHandler<T::Effect>,
    unreadable: Arc<Notify>,
) -> Handle {
    let handler = Arc::new(handler);
    Arc::new(move |id, namespace, encoded: &[u8]| -> Running {
        let (handler, decoded) = (Arc::clone(&handler), decode::<T>(encoded));
        let (outbox, unreadable) =
            (Untyped::new(kv.clone(), &namespace, T::NAME), Arc::clone(&unreadable));
        Box::pin(async move {
            let (value, is_whole) = decoded.inspect_err(|_| unreadable.notify_one())?;
            if !is_whole && outbox.is_newer_than::<T>().await.map_err(EffectError::VersionQuery)? {
                unreadable.notify_one();
                return Err(EffectError::Outdated);
            }
            handler.call(Effect { id, namespace, value }).await
        })
    })
}

/// Decodes an effect, and returns whether the value has all of it. serde skips unknown fields.
fn decode<T: Emits>(encoded: &[u8]) -> Result<(T::Effect, bool), wire::DecodeError> {
    let value = wire::decode(encoded)?;
    let is_whole = wire::Encoding::of(encoded).encode(&value).is_ok_and(|again| again == encoded);
    Ok((value, is_whole))
}
