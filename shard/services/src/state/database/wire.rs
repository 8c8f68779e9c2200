//! The encoding of commands and queries: the name of the database, a zero byte, and MessagePack.
//!
//! Commands are stored in the log, so this encoding must not change.

use quorate_replicator::Bytes;
use quorate_shard::state::wire;
use serde::de::DeserializeOwned;

use super::contract::Database;

/// Precedes a query whose answer is to be `(position or nil, encoded answer)`. This byte never
/// occurs in UTF-8, so no database name starts with it.
pub(super) const WITH_POSITION: u8 = 0xff;

/// Why a command or a query cannot be decoded. `what` says which of the two it is.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// The request does not start with the name of this node's database.
    #[error("this is no {what} for `{database}`, the database of this node")]
    OtherDatabase { what: &'static str, database: &'static str },
    #[error("the {what} for `{database}` cannot be decoded: {problem}")]
    Malformed { what: &'static str, database: &'static str, problem: wire::DecodeError },
}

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
    what: &'static str,
    bytes: &[u8],
) -> Result<T, RequestError> {
    let other = RequestError::OtherDatabase { what, database: D::NAME };
    decode_body::<D, T>(what, body::<D>(bytes).ok_or(other)?)
}

/// Decodes the body of a request: the MessagePack that follows the database's name and the zero
/// byte. `what` is "command" or "query", for the error message.
pub(super) fn decode_body<D: Database, T: DeserializeOwned>(
    what: &'static str,
    body: &[u8],
) -> Result<T, RequestError> {
    wire::decode_request(body).map_err(|problem| RequestError::Malformed {
        what,
        database: D::NAME,
        problem,
    })
}
