//! The actions of a move, and their replies.
//!
//! The field order and the variant names are stored in the log, and must not change. A new action
//! needs a new kind.

use bytes::Bytes;
use quorate_replicator::{GroupId, LogTime, ShardKey};
use serde::{Deserialize, Serialize};

use crate::envelope::{self, Bounded};
use crate::store::routing::placement::Role;

/// The operation kind of all actions, and the code of their refusals.
pub(crate) const KIND: u16 = 130;

/// The most bytes of keys and values in a page. This leaves space for other frames in its batch.
pub(crate) const PAGE_BYTES_MAX: u32 = 256 << 10;

/// The most pieces in a page, which bounds the time that applying it takes.
pub(crate) const PAGE_PIECES_MAX: usize = 4096;

/// Returns whether an operation is an action of a move.
#[inline]
pub(crate) fn is_move(operation: &[u8]) -> bool {
    let [low, high] = KIND.to_le_bytes();
    operation.starts_with(&[envelope::VERSION, low, high])
}

/// Returns whether an operation is an [`Action::Release`].
pub(crate) fn is_release(operation: &[u8]) -> bool {
    let Ok((KIND, body)) = envelope::open_op(operation) else { return false };
    matches!(envelope::decode_body(body), Ok(Action::Release { .. }))
}

/// One action for the namespace of its frame. One that does not fit the state changes nothing.
/// The reply is a [`Report`], unless stated otherwise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    Inspect,
    /// Target: gives the namespace a placement, so that the group admits its frames.
    Prepare {
        source: GroupId,
    },
    /// Source: stops serving at the end of the batch, whose other frames are already validated.
    Fence {
        epoch: u64,
        target: GroupId,
    },
    /// Source: the reply is a [`Page`], or `None` if the move has ended.
    Read {
        epoch: u64,
        at: Cursor,
        bytes_max: u32,
    },
    /// Target: stores the next page, and takes over with the last one.
    Copy(Page),
    /// Target: promises never to take over.
    Decline {
        epoch: u64,
        source: GroupId,
    },
    /// Source: serves again. The target must have declined.
    Unfence {
        epoch: u64,
    },
    /// Source: discards its state, whose rows `Clear` removes. The target must have taken over.
    Release {
        epoch: u64,
    },
    /// Either group: removes some of the rows and changes that are left over.
    Clear,
    /// The reply is a [`Listing`] of the whole group.
    List {
        after: Option<ShardKey>,
    },
}

/// The state of a group after an action.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) protocol: u8,
    /// How many more bytes the group can hold.
    pub(crate) room: u64,
    /// `None` if the group has never had the namespace.
    pub(crate) holding: Option<Holding>,
}

/// What a group has of a namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) role: Role,
    pub(crate) bytes: u64,
    /// Where the next page must begin.
    pub(crate) next: Cursor,
}

/// A position in the checkpoint pairs of a namespace. The default is their beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// A lower bound of the keys, which lack the prefix of the shard.
    pub(crate) key: Bytes,
    /// How many bytes of the first value precede the cursor.
    pub(crate) offset: u64,
}

/// Consecutive checkpoint pairs of a fenced namespace, with its counters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) epoch: u64,
    pub(crate) source: GroupId,
    /// The source's protocol version, which may determine the format of rows.
    pub(crate) protocol: u8,
    pub(crate) fenced_at: LogTime,
    pub(crate) revision: u64,
    pub(crate) first_change: u64,
    pub(crate) compacted: u64,
    /// The bytes charged for the whole namespace.
    pub(crate) bytes: u64,
    pub(crate) at: Cursor,
    pub(crate) pieces: Bounded<Piece, PAGE_PIECES_MAX>,
    pub(crate) is_last: bool,
}

/// A pair, or part of one. The largest value does not fit into a frame together with its page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// Whether the value ends here.
    pub(crate) is_complete: bool,
}

/// A page of the placements of a group, in the order of their names.
pub(crate) type Listing = Vec<(ShardKey, Role)>;
