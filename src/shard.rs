//! The built-in store, for programs that add [`Rules`] or an [`Extension`] to it.

pub use quorate_shard::{
    Awaited, ChangeView, ColdFile, ColdLimits, ColdStatus, Extension, IdempotencyKey,
    KINDS_FREE_FROM, Limits, NewRow, Outcome, Refusal, RowView, Rules, ShardContext, ShardMachine,
    ShardView, Shards, ShardsBuilder, StateLimit, TABLES_FREE_FROM, Table, Update, envelope,
    limits,
};
