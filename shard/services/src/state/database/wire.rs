//! The encoding of commands and queries: the name of the database, a zero byte, and MessagePack.
//!
//! Commands are stored in the log, so it must not change.

use quorate_replicator::Bytes;
use quorate_shard::state::wire;
use serde::de::DeserializeOwned;

use super::contract::Database;

/// Precedes a query whose answer is to be `(position or nil, encoded answer)`. This byte never
/// occurs in UTF-8, so no database name starts with it.
pub(super) const WITH_POSITION: u8 = 0xff;

/// Makes the payload of an encoded command or query for `D`.
pub(super) fn payload<D: Database>(request: &[u8]) -> Bytes {
    [D::NAME.as_bytes(), &[0], request].concat().into()
}

/// Returns what follows the name in a [`payload`].
pub(super) fn body<D: Database>(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_prefix(D::NAME.as_bytes())?.strip_prefix(&[0])
}

/// Decodes a [`payload`] from a client. `what` names its kind.
pub(super) fn decode<D: Database, T: DeserializeOwned>(
    what: &str,
    bytes: &[u8],
) -> Result<T, String> {
    let other = || format!("this is no {what} for `{}`, the database of this node", D::NAME);
    decode_body::<D, T>(what, body::<D>(bytes).ok_or_else(other)?)
}

/// Like [`decode`], for a [`body`].
pub(super) fn decode_body<D: Database, T: DeserializeOwned>(
    what: &str,
    body: &[u8],
) -> Result<T, String> {
    wire::decode_request(body)
        .map_err(|problem| format!("the {what} for `{}` cannot be decoded: {problem}", D::NAME))
}
