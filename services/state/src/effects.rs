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
use quorate_shard::Kv;
use quorate_shard::state::{Emits, wire};

use self::election::Election;
use self::handler::{Effect, EffectHandler, Running};
use self::scheduler::Scheduler;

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
    let handle = move |id, namespace, encoded: &[u8]| -> Running {
        match wire::decode(encoded) {
            Ok(value) => handler.call(Effect { id, namespace, value }),
            Err(it) => Box::pin(async move { Err(format!("this program cannot decode it: {it}")) }),
        }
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
