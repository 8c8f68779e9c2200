//! Distributed locks for quorate, with fencing tokens, a wait queue, and expiry in replicated time.
//!
//! ```text
//!  Locks ---- acquire ----> Claim, a task ---- Guard ----> token, lost, release
//!                              |     ^
//!   acquire, renew, release    |     |  a read that waits for the grant
//!                              v     |
//!             ShardMachine: LockExtension { holders, queue, leases, statistics }
//! ```
//!
//! A lock can [outlive its process](Guard::detach), and be [resumed](LockOptions::holder) after a
//! restart. The locks in a [`Lease`] share one keep-alive, and end together. An [`Election`] is a
//! lock whose holder others can observe.
//!
//! # A lock can expire under its holder
//!
//! The cluster cannot stop or undo a holder's work. A holder that stalls for longer than its time
//! to live (TTL) resumes where it left off, although the lock may have a new holder by then. A
//! [`Guard`] reports when it is [lost](Guard::lost), but only a running task can observe that.
//!
//! When you write to an external system under a lock, pass the [token](Guard::token) along. That
//! system must remember the largest token it has seen, and reject smaller ones. [`Locks::check`]
//! tests whether a token is current, but the lock may change hands before you act on the result.
//!
//! After a restore or a recovery, new tokens exceed all that were issued before. Earlier grants and
//! leases cannot be renewed, because the lost decisions may have superseded them. They remain until
//! they expire, so that their holders have time to stop.
//!
//! Tokens repeat after restarting a single node with `durability = "memory"`, or from an older copy
//! of its directory. Stop the old holders first. Then reset the largest token in external systems,
//! which would otherwise reject the new tokens.
//!
//! # Guarantees
//!
//! 1. **A lock has at most one holder** at each log position. Expiry uses only [log
//!    time](quorate_replicator::LogTime), never the clock of a node or client.
//! 2. **Tokens increase** with each grant in a namespace, across expiry, restarts, snapshots,
//!    driver switches and restores. A superseded token cannot renew or release.
//! 3. **Handover is immediate** on release or expiry. Waiters are served by priority, then in order
//!    of arrival. A waiter that does not repeat its request in time is dropped from the queue.
//! 4. **A guard is lost before the next holder is granted** the lock, provided that clock drift is
//!    small: see [`LockOptions::ttl`].
//! 5. **A free lock leaves no state.** The [statistics](LockStatistics) of a namespace have a fixed
//!    size.
//!
//! # With a node
//!
//! ```
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! use quorate::lock::LockOptions;
//! use quorate::{Config, Node, ShardKey};
//!
//! let node = Node::open(Config::in_memory()).await?;
//! let locks = node.locks();
//! let jobs = ShardKey::new("acme", "jobs")?;
//! let guard = locks.acquire(&jobs, "nightly report", LockOptions::default()).await?;
//! tokio::select! {
//!     () = write_report(guard.token()) => {}
//!     () = guard.lost() => eprintln!("lost the lock; stopping the report"),
//! }
//! assert!(guard.release().await?);
//! # async fn write_report(_token: u64) {}
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod limits;
pub mod protocol;

mod claim;
mod client;
mod election;
mod ending;
mod error;
mod extension;
mod filter;
mod guard;
mod keeper;
mod lease;
mod legacy;
mod options;
mod request;
mod retry;
mod row;
mod statistics;
mod tracker;
mod waiting;

pub use client::Locks;
pub use election::{Election, Observer};
pub use error::LockError;
pub use extension::LockExtension;
pub use filter::LockFilter;
pub use guard::Guard;
pub use lease::Lease;
pub use options::LockOptions;
pub use protocol::{Leader, LeaseInfo, Lock, LockInfo, LockPage, Waiter, WaiterInfo};
pub use statistics::{Durations, LockStatistics};
