//! An ordered key-value store per namespace, implemented as a shard extension.
//!
//! ```text
//!  Kv ----- Op ----> Session, Backend ----> ShardMachine: KvExtension
//!   ^                                               |
//!   +------ Reply <---------------------------------+
//!   +------ Entry, Page <---- Reads: Applied <---- Local <---- Shards
//! ```
//!
//! # Guarantees
//!
//! 1. **Revisions.** A namespace's revision counts the operations that changed it, without gaps. A
//!    failed compare or a delete of a missing key takes no revision. A transaction that writes
//!    takes one for all its writes, a prefix delete takes one if it removes any key, and each
//!    expiring key takes one. Only a [jump](crate::ShardView::revision_floor) leaves a gap.
//! 2. **Per-key revisions.** Each key records the revisions of its creation and its last
//!    modification. A key that is deleted and put again gets a new creation revision. A compare
//!    with revision 0 tests that the key does not exist.
//! 3. **Expiry.** A key with a time to live expires in the first batch whose log time has reached
//!    its deadline. If more than [`DUE_MAX`](crate::limits::DUE_MAX) keys are due at once, the rest
//!    expire in the next batches, which follow immediately.
//! 4. **Sizes.** A key is 1 to [`KEY_BYTES_MAX`](crate::limits::KEY_BYTES_MAX) arbitrary bytes. A
//!    value may be empty, and must fit in a frame.

mod apply;
pub(crate) mod budget;
mod long_poll;
mod op;
pub(crate) mod page;
pub(crate) mod past;
pub(crate) mod plain_put;
pub(crate) mod reply;
pub(crate) mod row;

pub use crate::client::kv::Kv;
pub use crate::client::kv::error::KvError;
pub use crate::client::kv::in_use::ExtensionUse;
pub use crate::client::kv::local::Local;
pub use crate::client::kv::pinned::PinnedKv;
pub use crate::client::kv::reads::{Applied, KvReadError, OrgReadOptions, ReadOptions, Reads};
pub use crate::client::kv::results::{
    Answered, Committed, DeleteDone, DeletePrefixDone, PutDone, RulesDone, TransactionDone,
};
pub use crate::client::kv::write_options::{DeleteOptions, PutOptions};
pub use apply::KvExtension;
pub use long_poll::{LongPoll, Sleep, WaitingQuery};
pub use op::{Compare, Condition, Op, Transaction, TransactionOp};
pub use page::{
    Change, Changes, Entry, Got, Namespace, NamespacePage, OrgPage, OrgPart, Page, PageToken, Scan,
};
pub use reply::{Reply, TransactionReply, TransactionResult};

/// The KV's operation kinds. [`WaitingQuery::KIND`] and [`LongPoll::KIND`] end the range.
pub(crate) mod kind {
    use std::ops::RangeInclusive;

    pub(crate) const ALL: RangeInclusive<u16> = 1..=99;
    pub(crate) const PUT: u16 = 1;
    pub(crate) const DELETE: u16 = 2;
    pub(crate) const TRANSACTION: u16 = 3;
    pub(crate) const DELETE_PREFIX: u16 = 4;
    pub(crate) const SCAN_ORGS: u16 = 90;
    pub(crate) const NAMESPACES_OF_ORGS: u16 = 91;
    pub(crate) const SCAN_AT: u16 = 92;
    pub(crate) const EXTENSIONS_OF_NAMESPACE: u16 = 93;
    pub(crate) const EXTENSIONS_IN_USE: u16 = 94;
}

/// The table that stores the KV's keys.
pub(crate) const TABLE: u8 = crate::rows::table::KV_TABLE;
