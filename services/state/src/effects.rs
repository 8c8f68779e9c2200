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

use std::sync::Arc;

use quorate_lock::Locks;
use quorate_replicator::{Error, ErrorKind};
use quorate_shard::state::{Emits, TypeStatus, wire};
use quorate_shard::{Kv, envelope};

use self::election::Election;
use self::handler::{Effect, EffectHandler, Running};
use self::scheduler::Scheduler;
use crate::untyped::Untyped;

/// Calls `handler` with the effects of `T` whenever this process is elected. Passes a persistent
/// failure to `report`, and `None` once the failure is over. Returns when the node or client has
/// closed.
///
/// # Cancel safety
///
/// Cancel safe: the running effects are dropped, and run again later.
pub async fn run_effects<T: Emits>(
    (kv, locks): (Kv, Locks),
    handler: impl EffectHandler<T::Effect>,
    report: impl Fn(Option<String>) + Send + Sync,
) -> Result<(), Error> {
    let (handler, reader) = (Arc::new(handler), kv.clone());
    let handle = move |id, namespace, encoded: &[u8]| -> Running {
        let (handler, decoded) = (Arc::clone(&handler), decode::<T>(encoded));
        let outbox = Untyped::new(reader.clone(), &namespace, T::NAME);
        Box::pin(async move {
            let (value, is_whole) = decoded?;
            if !is_whole
                && is_outdated::<T>(&outbox.type_status().await.map_err(|it| it.to_string())?)
            {
                return Err(
                    "this program may ignore a part of it; run the program of the nodes".into()
                );
            }
            handler.call(Effect { id, namespace, value }).await
        })
    };
    let election = Election::new(kv.clone(), locks, T::NAME);
    let mut scheduler = Scheduler::new(kv, T::NAME, Arc::new(handle), &report);
    let error = loop {
        let term = match election.win().await {
            Ok(term) => Arc::new(term),
            Err(error) => break error,
        };
        let failed = tokio::select! {
            biased;
            () = term.ended() => None,
            error = scheduler.run(&term) => Some(error),
        };
        report(None);
        drop(term);
        if let Some(error) = failed
            && let Err(error) = election.outlast(error).await
        {
            break error;
        }
    };
    if error.kind() == ErrorKind::Closed { Ok(()) } else { Err(error) }
}

/// Decodes an effect, and returns whether the value has all of it. serde skips unknown fields.
fn decode<T: Emits>(encoded: &[u8]) -> Result<(T::Effect, bool), String> {
    let value =
        wire::decode(encoded).map_err(|it| format!("this program cannot decode it: {it}"))?;
    let is_whole = wire::Encoding::of(encoded).encode(&value).is_ok_and(|again| again == encoded);
    Ok((value, is_whole))
}

/// Returns whether the nodes may emit fields that this program has never known. Their own program,
/// or a newer one, may leave out what it no longer needs.
fn is_outdated<T: Emits>(status: &TypeStatus) -> bool {
    let of_node = envelope::encode_op(wire::DEFINE, &wire::definition_of(status));
    status.active_version >= Some(T::VERSION) && of_node != wire::definition::<T>()
}
