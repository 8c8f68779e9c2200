//! The replicated state behind the etcd API, which the crate `quorate-etcd-gateway` serves.
//!
//! A *key space* is what one etcd cluster holds: keys with their earlier *versions*, a revision,
//! and leases. The [`Etcd`] extension keeps one in each namespace, apart from that namespace's own
//! keys. `docs/etcd.md` is the manual.
//!
//! ```text
//!   Txn ----> txn.rs ----+                     +--> read.rs ---> pages of a range
//!                        +--> writer.rs --> rows.rs
//!   leases -> leases.rs -+        |            +--> events.rs -> pages of history
//!                                 v
//!   Compact ---------------->  head.rs --deadline--> sweep.rs
//! ```
//!
//! # Guarantees
//!
//! 1. An operation that changes keys takes exactly one revision, and no other takes any. After a
//!    restore, the revision jumps with that of the namespace, and all before it is compacted.
//! 2. The state at the compacted revision stays readable, and so do that revision's events.
//! 3. Earlier versions may take about a quarter of the space that live data leaves free. Beyond
//!    that, the key space compacts itself. It first waits five seconds, if it has enough free
//!    space.
//! 4. Deletes, compactions and the end of a lease succeed in a full state.
//! 5. A lease never ends early, because it expires in log time.

pub mod limits;
pub mod protocol;

mod effort;
mod events;
mod extension;
mod grace;
mod head;
mod import;
mod leases;
mod legacy;
mod meter;
mod parts;
mod read;
mod rows;
mod sweep;
mod txn;
mod writer;

pub use extension::Etcd;
