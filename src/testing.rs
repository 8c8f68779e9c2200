//! Support for tests of applications: a cluster, a clock that can be paused, a network in memory.
//!
//! [`Cluster`] runs real nodes that a test crashes, restarts and partitions.
//!
//! # Nodes that you open yourself
//!
//! Give each node a [`TokioClock`], and pause the runtime's time, for example with
//! `#[tokio::test(start_paused = true)]`. Time then stands still while a node works, and jumps to
//! the next timer when all nodes and tasks are idle.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use quorate::kv::{PutOptions, ReadOptions};
//! use quorate::testing::TokioClock;
//! use quorate::{Config, NodeBuilder, ShardKey};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let clock = Arc::new(TokioClock::new());
//! let node = NodeBuilder::new(Config::in_memory()).clock(clock).open().await?;
//! let logins = ShardKey::new("acme", "logins")?;
//! node.kv().put(&logins, b"ada", b"token", PutOptions::default().ttl_ms(3_600_000)).await?;
//!
//! tokio::time::sleep(Duration::from_secs(3_601)).await;
//! assert!(node.kv().get(&logins, b"ada", ReadOptions::default()).await?.entry.is_none());
//! node.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! For several nodes, create one [`MemoryHub`], and pass `hub.connect(id)` to
//! [`NodeBuilder::transport`](crate::NodeBuilder::transport) for each node. Open the founders
//! concurrently, since each waits for the others. The hub can then partition the nodes, and delay
//! or lose their messages.
//!
//! # What a seed repeats
//!
//! The nodes of a [`Cluster`] run without threads of their own. So do nodes with a [`TokioClock`],
//! a [`MemoryHub`] and `durability = "memory"`, on a runtime with one thread. In paused time, the
//! same program with the same seed then has the same messages, elections, batches, positions, log
//! times, replies and timeouts, at the same moments. That includes crashes and snapshots.
//!
//! These values differ between runs, and do not affect the order of events: the ids of sessions,
//! lock holders and data directories, hashes of the history, and calendar dates.
//!
//! These can change the order:
//!
//! - Your own threads, random numbers, and `tokio::select!` without `biased`.
//! - The random pauses after a conflict in the event store, and the random ids of its consumers.
//! - Backups and `cold.enabled`, which have threads.
//! - `inline_rounds = false`, or a state machine that [may block](crate::StateMachine::may_block).
//! - Long listings of namespaces, and the estimate of `Kv::log_time`. Both count real time.

mod clock;
#[cfg(feature = "hosted")]
mod cluster;
#[cfg(feature = "hosted")]
mod recipe;

pub use clock::TokioClock;
#[cfg(feature = "hosted")]
pub use cluster::{Cluster, ClusterBuilder};
pub use quorate_transport_memory::{
    Counters, FaultsError, HubConfig, LinkFaults, MemoryHub, MemoryTransport,
};
