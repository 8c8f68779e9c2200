//! Ordered key-value state, sharded by namespace, with an extension point for other services.
//!
//! ```text
//!   accepted frames                                 reads, after a barrier
//!        |                                                  |
//!        v                                                  v
//!  ShardMachine --- ShardKey -> Shard { tables, revision, changes } <--- Shards, Kv
//!   |   |   |                      ^
//!   |   |   +-- deadlines          |  get, put, remove, range, deadlines
//!   |   +------ journal            |
//!   |              |            Extension: kv, locks, events
//!   v              v
//! answers     checkpoint pairs
//! ```
//!
//! A namespace's state is a *shard*: ordered tables of rows, a revision and a list of the latest
//! changes. [Extensions](Extension), such as the [KV](kv), define the operations on a shard. This
//! crate implements everything else once for all extensions.
//!
//! # Guarantees
//!
//! 1. **Operations are atomic.** A refused operation changes nothing and takes no revision. Readers
//!    never see a partial operation.
//! 2. **Revisions are gap-free** in each shard, and survive restarts, snapshots and driver
//!    switches. They only [jump](ShardView::revision_floor) where they could otherwise repeat:
//!    after a restore, a recovery, or the removal of a namespace.
//! 3. **Checkpoints are complete**: they hold rows, revisions, changes, deadlines and byte counts.
//!    A restored machine behaves exactly like the original. Machines that applied the same batches
//!    produce byte-identical checkpoints, regardless of their earlier checkpoints.
//! 4. **Starting a checkpoint takes constant time.** The journal that enables this is bounded by
//!    the size of the state. The plain fields of [replicated types](state) are the exception.
//! 5. **The state is bounded.** At most [`Limits::state_bytes_max`] bytes are charged, counted the
//!    same way on all nodes. Growth beyond the limit is refused at apply time, and deletes still
//!    succeed. Change history is evicted to free space for data. The limit is itself replicated
//!    state. A value of a replicated type is charged a fixed amount, and an extension may
//!    [exceed](ShardContext::put_beyond_limits) the limit with its tombstones.
//! 6. **No input can stop the machine.** Every payload gets a reply, and decoding is bounded and
//!    does not recurse.
//!
//! For watches, a node can [retain](ShardsBuilder::history_bytes) more changes than the replicated
//! list holds. That history is outside of the state, and of guarantees 3 and 5. A node can
//! also keep idle namespaces [on disk](ShardsBuilder::cold), which affects no guarantee.
//!
//! # Without a node
//!
//! A machine is plain state, and can be driven by hand:
//!
//! ```
//! use quorate_replicator::*;
//! use quorate_shard::Shards;
//! use quorate_shard::kv::{Op, Reply, Scan};
//!
//! let (mut machine, shards) = Shards::builder().build();
//! let shard = ShardKey::new("acme", "orders")?;
//!
//! let id = FrameId { session: SessionId::new([7; 16]), serial: 1 };
//! let frame = Frame::new(id, shard.clone(), Op::put(b"17", b"two pairs of socks").encode());
//! let frames = [BatchFrame { slot: 0, frame }];
//! let (group, log_time) = (GroupId::new(0), LogTime::from_ms(5));
//! let batch = Batch { group, epoch: 0, index: 1, log_time, frames: &frames };
//! let mut outcomes = Outcomes::default();
//! machine.apply(&batch, &mut outcomes);
//!
//! assert_eq!(Reply::decode(&outcomes.replies()[0])?, Reply::Put { revision: 1, created: 1 });
//! let page = shards.kv().scan(&shard, &Scan::prefix(b"1"))?;
//! assert_eq!(page.revision, 1);
//! assert_eq!(page.entries[0].value, "two pairs of socks");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # With a node
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use quorate_replicator::*;
//! use quorate_shard::kv::{PutOptions, ReadOptions};
//! use quorate_shard::{Kv, Shards};
//!
//! # async fn example(
//! #     open: impl AsyncFnOnce(Box<dyn StateMachine>) -> Arc<dyn Backend>,
//! # ) -> Result<(), Box<dyn std::error::Error>> {
//! let (machine, shards) = Shards::builder().build();
//! let node: Arc<dyn Backend> = open(Box::new(machine)).await;
//! let kv = Kv::new(Arc::new(Session::new(node)?), &shards);
//!
//! let orders = ShardKey::new("acme", "orders")?;
//! let put = kv.put(&orders, b"17", b"two pairs of socks", PutOptions::default()).await?;
//! kv.compare_and_swap(&orders, b"17", put.revision, b"three pairs").await?;
//! let got = kv.get(&orders, b"17", ReadOptions::default()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # A service of your own
//!
//! ```
//! use std::ops::RangeInclusive;
//! use quorate_shard::{Extension, Refusal, ShardContext, Shards, Table, envelope};
//!
//! /// Remembers each guest for one minute of log time.
//! #[derive(Debug)]
//! struct Guests;
//!
//! impl Extension for Guests {
//!     fn name(&self) -> &'static str {
//!         "guests"
//!     }
//!     fn kinds(&self) -> RangeInclusive<u16> {
//!         1000..=1000
//!     }
//!     fn tables(&self) -> &'static [Table] {
//!         const { &[Table::watched(100)] }
//!     }
//!     fn apply(
//!         &self,
//!         _kind: u16,
//!         body: &[u8],
//!         context: &mut ShardContext<'_>,
//!         answer: &mut Vec<u8>,
//!     ) -> Result<(), Refusal> {
//!         let name: String = envelope::decode_body(body)?;
//!         let deadline = context.log_time().plus_ms(60_000);
//!         context.put(100, name.as_bytes(), Some(deadline), &[])?;
//!         answer.extend_from_slice(b"welcome");
//!         Ok(())
//!     }
//! }
//!
//! let (machine, shards) = Shards::builder().extension(Guests).build();
//! ```

pub mod access;
pub mod effort;
pub mod envelope;
pub mod kv;
pub mod limits;
pub mod moves;
pub mod msgpack;
pub mod state;

mod builder;
mod checkpoint;
mod client;
mod cold;
mod extension;
mod group;
mod legacy;
mod machine;
mod rows;
mod shards;
mod store;

pub use access::published::PolicyObserver;
pub use access::wire::{READ_REVOCATIONS, is_revocations_query};
pub use builder::ShardsBuilder;
pub use client::kv::server_queries::answer_query;
pub use cold::limits::ColdLimits;
pub use envelope::refusal::Refusal;
pub use extension::context::{NewRow, ShardContext, Update};
pub use extension::idempotency::IdempotencyKey;
pub use extension::rules::Rules;
pub use extension::{Awaited, Extension, KINDS_FREE_FROM, TABLES_FREE_FROM};
pub use group::state_limit::StateLimit;
pub use kv::Kv;
pub use limits::Limits;
pub use machine::ShardMachine;
pub use machine::guards::{ForeignFrame, Guards};
pub use machine::outcome::Outcome;
pub use rows::count::Count;
pub use rows::row::RowView;
pub use rows::table::Table;
pub use shards::{Shards, ShardsInternals};
pub use store::changes::ChangeView;
pub use store::scratch::file::ColdFile;
pub use store::scratch::status::ColdStatus;
pub use store::shard::ShardView;
pub use {
    group::group_query::KIND as GROUP_QUERY, group::occupancy::Occupancy,
    group::occupancy::Occupied, shards::survey::is_survey, store::jumps::JumpClock,
};
