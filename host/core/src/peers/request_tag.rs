//! Ties a forwarded request to the history in which its sender made it.
//!
//! Consensus messages name their group, but forwarded frames and admin requests do not. A transport
//! with a wrong address could deliver them to a node of another cluster. The sender therefore puts
//! a tag into the upper half of the request's id.

use quorate_driver_api::msgpack;
use quorate_replicator::HistoryId;

use crate::legacy;
use crate::state::GroupState;

/// The tag that a node puts on its own requests, and expects on those of its peers.
///
/// Two members disagree about it while one of them lags. The receiver then refuses the request, and
/// the sender retries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestTag {
    history: Option<HistoryId>,
    term: Option<u64>,
    /// Whether the group's protocol version guarantees that all members tag their requests.
    is_required: bool,
}

impl RequestTag {
    #[inline]
    pub(crate) fn of(state: &GroupState) -> Self {
        let is_required = !legacy::lacks_request_tags(state.protocol());
        Self { history: state.history_id(), term: None, is_required }
    }

    /// Also ties requests to the term of a leader. A later leader does not know whether a late
    /// request has succeeded before, and could undo a newer change of members with it.
    pub(crate) const fn in_term(self, term: u64) -> Self {
        Self { term: Some(term), ..self }
    }

    /// Returns `id` with this tag in place of its upper half.
    pub(crate) fn mark(self, id: u64) -> u64 {
        let tag = match (self.history, self.term) {
            (None, None) => [0; 4],
            named => *blake3::hash(&msgpack::encode(&named))
                .as_bytes()
                .first_chunk()
                .expect("a hash is longer"),
        };
        u64::from(u32::from_le_bytes(tag)) << 32 | Self::strip(id)
    }

    /// Returns `id` without its tag.
    pub(crate) const fn strip(id: u64) -> u64 {
        id & u32::MAX as u64
    }

    /// Returns whether a request with this id may take effect on the local node.
    pub(crate) fn admits(self, id: u64) -> bool {
        !self.is_required || self.mark(id) == id
    }
}
