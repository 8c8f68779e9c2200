//! Limits of a shard, each with its reason.

/// Maximum key length, in bytes. A key is stored in its table, the change list and the checkpoint,
/// so its limit is far below that of a value.
pub const KEY_BYTES_MAX: usize = 4096;

/// Maximum length of each list in a transaction, which holds its shard's write lock while it runs.
pub const TRANSACTION_OPS_MAX: usize = 128;

/// Maximum number of keys removed by one prefix delete, so that no frame blocks others for long.
pub const DELETE_PREFIX_MAX: u32 = 10_000;

/// Maximum number of rows removed by all bulk removals of one batch, so that no batch takes long.
/// Operations that reach the limit report that more rows remain.
pub const BATCH_REMOVALS_MAX: usize = 100_000;

/// Maximum number of keys in a page.
pub const PAGE_KEYS_MAX: usize = 1000;

/// A page ends with the pair that reaches this many bytes of keys and values.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of namespaces visited for one page of an organisation scan. Many empty namespaces
/// thus cost many pages instead of one slow page.
pub const PAGE_NAMESPACES_MAX: usize = 1000;

/// A page of an organisation scan ends once it has loaded this many bytes of cold namespaces.
/// Each counts as at least 1 MiB.
pub const PAGE_LOADED_BYTES_MAX: u64 = 16 << 20;

/// A page of changes ends with the revision that reaches this many examined changes, so that a
/// rare prefix does not block the shard's frames for long.
pub const PAGE_CHANGES_EXAMINED_MAX: usize = 16 * PAGE_KEYS_MAX;

/// Maximum number of readers that wait for changes in one group of one node.
pub const WAITERS_MAX: usize = 64 << 10;

/// Maximum bytes of values in one reply. Matches the frame size limit.
pub const REPLY_BYTES_MAX: usize = 1 << 20;

/// Maximum total size of a batch's replies, not counting [`ANSWER_BYTES_FREE`] for each. Every node
/// holds these replies in memory at once, even during log replay.
pub const BATCH_REPLY_BYTES_MAX: usize = 64 << 20;

/// A reply of up to this size always fits, so other clients' reads never cause a put or delete to
/// be refused.
pub const ANSWER_BYTES_FREE: usize = 64;

/// Maximum number of deadlines handled at the start of a batch. The rest stay due for the next
/// batch.
pub const DUE_MAX: usize = 10_000;

/// Maximum number of [replicated types](crate::state) in a program. Their names are part of the
/// machine's name, which is limited.
pub const TYPES_MAX: usize = 16;

/// Maximum length of the name of a replicated type, in bytes.
pub const TYPE_NAME_BYTES_MAX: usize = 48;

/// Maximum number of variants of a type's command. One frame lists them all.
pub const COMMANDS_MAX: usize = 1024;

/// Number of waiting effects at which a namespace refuses commands that could emit more.
pub const OUTBOX_EFFECTS_MAX: usize = 10_000;

/// Maximum number of effects that one command, deadline or migration emits.
pub const EMITTED_EFFECTS_MAX: usize = 1000;

/// Maximum total size of the effects that one command, deadline or migration emits, in bytes.
pub const EMITTED_BYTES_MAX: usize = 1 << 20;

/// Maximum nesting of a type's command or query, so that decoding it cannot overflow the stack.
pub const REQUEST_DEPTH_MAX: usize = 64;

/// Maximum nesting of the fields of a value, and of an entry of its maps. An option and a newtype
/// count as a level, too.
pub(crate) const VALUE_DEPTH_MAX: usize = 2048;

/// The nesting that a restore accepts: entries within fields, with two maps for each variant.
pub(crate) const STORED_DEPTH_MAX: usize = 4 * VALUE_DEPTH_MAX;

/// Maximum size of an entry of a value's map. Snapshots and backups carry no larger pair.
pub(crate) const ENTRY_BYTES_MAX: usize = 64 << 20;

/// Maximum encoded size of a type's default value. A group does not record a larger one.
pub(crate) const DEFAULT_BYTES_MAX: usize = 256 << 10;

/// Maximum number of members whose types a group records.
pub(crate) const MEMBERS_MAX: usize = 1024;

/// Bytes charged for each namespace, even an empty one.
pub const NAMESPACE_BYTES: u64 = 1024;

/// Bytes charged per row in addition to its key and value. Covers its share of the tree, its header
/// and its reference counts.
pub const ROW_BYTES: u64 = 128;

/// Bytes charged per deadline, for its entry in the index that spans all shards.
pub const DEADLINE_BYTES: u64 = 128;

/// Bytes charged per change in addition to its key and value.
pub const CHANGE_BYTES: u64 = 96;

/// Limits on a machine's state.
///
/// The limits determine which operations are refused and which changes are evicted. All nodes of a
/// group must therefore use the same limits, and a group keeps those that it started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum bytes charged for all shards together. Defaults to 2 GiB.
    ///
    /// An operation that would exceed the limit is refused with
    /// [`StateFull`](crate::Refusal::StateFull). Deletes still succeed, and only their
    /// [tombstones](crate::ShardContext::put_beyond_limits) can exceed the limit.
    ///
    /// This is a group's initial limit. [`Kv::set_state_limit`](crate::Kv::set_state_limit) changes
    /// it, and the new limit is stored with the state.
    pub state_bytes_max: u64,
    /// Maximum number of changes in a shard's change list. Defaults to 1,024.
    pub changes_max: u32,
    /// Maximum bytes in a shard's change list. Defaults to 256 KiB. Values that are still current
    /// share their memory with the rows.
    pub changes_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { state_bytes_max: 2 << 30, changes_max: 1024, changes_bytes_max: 256 << 10 }
    }
}
