//! *Surveys*: the queries with which an administrator reads a group's size and its moved
//! namespaces.
//!
//! Every query and write operation starts with a number, its *kind*. Each survey reuses the kind of
//! a write that returns the same answer. Clients fall back to that write with nodes of release
//! 0.1.5, which lack the queries.

use bytes::Bytes;
use quorate_replicator::ShardKey;

use crate::group::state_limit;
use crate::group::world::World;
use crate::moves::action;
use crate::moves::apply::LISTING_MAX;
use crate::{Refusal, envelope};

/// Reads the group's size and size limit. The body is nil, and the answer is `(bytes, bytes_max)`.
pub(crate) const SIZE: u16 = state_limit::KIND;

/// Lists the group's moved namespaces. The body is `(after,)`, and the answer is a
/// [`Listing`](action::Listing).
pub(crate) const PLACEMENTS: u16 = action::KIND;

/// Returns whether an encoded query is a survey. A server must then check that the client has the
/// right `admin` on all namespaces.
pub fn is_survey(query: &[u8]) -> bool {
    matches!(envelope::open_op(query), Ok((SIZE | PLACEMENTS, _)))
}

/// Answers an administrator's query about a consensus group: either its size and size limit, or a
/// page of its moved namespaces. `world` is the state of the group. `is_survey` must be true for
/// `query`.
pub(crate) fn answer(world: &World, query: &[u8]) -> Result<Bytes, Refusal> {
    Ok(match envelope::open_op(query)? {
        (SIZE, _) => envelope::encode_answer(&(world.bytes(), world.bytes_max())),
        // The only other survey is `PLACEMENTS`.
        (_, body) => {
            let (after,): (Option<ShardKey>,) = envelope::decode_body(body)?;
            envelope::encode_answer(&world.placements.list(after.as_ref(), LISTING_MAX))
        }
    })
}
