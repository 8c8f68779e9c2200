//! Limits that are part of the contract, each with its reason.
//!
//! These limits must be equal on all nodes, or bound the cost of untrusted input. Limits that an
//! operator can change are in the configuration.

use std::time::Duration;

/// The timeout of a call that does not set its own. It is long enough for a leader election.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum bytes of accepted writes (frames) that one group [keeps for
/// subscribers](crate::Stateless) on a node with durability `memory`, which has no disk. At this
/// limit, the node refuses writes until the program releases old frames, which deletes them.
pub const KEPT_IN_MEMORY_BYTES_MAX: u64 = 256 << 20;

/// Largest payload of one frame, in bytes, unless the cluster's genesis says otherwise.
///
/// One frame has to fit into one batch, and one batch into one message.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// Largest organisation name, in bytes of UTF-8.
pub const ORG_BYTES_MAX: usize = 128;

/// Largest namespace name, in bytes of UTF-8.
pub const NAMESPACE_BYTES_MAX: usize = 256;

/// Longest reply, in bytes, that a session remembers for a repeated frame.
///
/// A longer reply is returned to the first proposal only. A retry gets
/// [`Reply::Forgotten`](crate::Reply::Forgotten).
pub const REPLY_KEPT_BYTES_MAX: usize = 4 << 10;

/// Longest [refusal reason](crate::Rejection::Refused), in bytes. Sessions retain these reasons.
pub const REFUSAL_BYTES_MAX: usize = 256;

/// Maximum number of decided but unsettled serials in one session.
pub const SESSION_UNSETTLED_MAX: usize = 1024;

/// Maximum bytes of replies that one session retains; the oldest are evicted first. Together with
/// [`SESSIONS_MAX`], this bounds the memory used by sessions.
pub const SESSION_REPLY_BYTES_MAX: usize = 64 << 10;

/// Maximum number of live sessions in a group. The group also remembers up to this many ended
/// sessions, so that they cannot be reopened.
pub const SESSIONS_MAX: usize = 100_000;

/// Idle timeout of a session, in milliseconds of log time.
pub const SESSION_IDLE_MS: u64 = 10 * 60 * 1000;

/// Maximum number of frames in a batch.
pub const BATCH_FRAMES_MAX: usize = 4096;

/// Maximum bytes of encoded frames in a batch. A single frame of maximum size always fits.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// Maximum number of frames in one [`propose_many`](crate::Backend::propose_many).
pub const PROPOSE_MANY_MAX: usize = BATCH_FRAMES_MAX;

/// Number of hash slots. Each namespace hashes to a slot, and each slot belongs to one group.
pub const SLOTS: u32 = 4096;

/// Maximum number of groups in a cluster. Every group needs at least one slot.
pub const GROUPS_MAX: u32 = SLOTS;

/// Largest [data of a member](crate::MemberChange::SetData), in bytes. The header of a snapshot
/// holds the data of all members.
pub const MEMBER_DATA_BYTES_MAX: usize = 512;

/// The organisation of the keys that carry requests for a whole group. Its namespaces cannot move.
pub const SYSTEM_ORG: &str = "quorate";

/// Largest transport message, in bytes: a full batch, a frame of maximum size, and headers.
pub const MESSAGE_BYTES_MAX: usize = BATCH_BYTES_MAX + FRAME_BYTES_MAX + (64 << 10);

/// Largest header of a bulk offer, in bytes. Fits signatures of the largest scheme from a third of
/// the largest group.
pub const BULK_HEAD_BYTES_MAX: usize = 128 << 10;

/// Maximum bytes that encoding adds to the payload and shard key of a frame.
pub const FRAME_OVERHEAD_BYTES: usize = 64;

/// Maximum number of frames in a signed run. A run must fit into a batch alongside other runs.
pub const RUN_FRAMES_MAX: usize = 1024;

/// Maximum bytes of frames in a signed run. A single frame of maximum size always fits.
pub const RUN_BYTES_MAX: usize = BATCH_BYTES_MAX - (64 << 10);

/// Maximum bytes of a run's key and signature together. The largest scheme needs 5,357.
pub const RUN_SIGNATURE_BYTES_MAX: usize = 8 << 10;

/// Maximum number of signed runs in a batch. Bounds the time that members spend verifying
/// signatures before they vote.
pub const BATCH_RUNS_MAX: usize = 1024;
