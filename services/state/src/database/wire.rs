//! The encoding of commands and queries: the name of the database, a zero byte, and MessagePack.
//!
//! Commands are stored in the log, so it must not change.

use quorate_shard::state::wire;
use serde::de::DeserializeOwned;

use super::contract::Database;

/// Encodes a command or a query for `D`.
pub(super) fn payload<D: Database>(request: &wire::Request) -> Vec<u8> {
    [D::NAME.as_bytes(), &[0], request.bytes()].concat()
}

/// Returns what follows the name in a request that can be [decoded](decode).
pub(super) fn body<D: Database>(bytes: &[u8]) -> &[u8] {
    bytes.get(D::NAME.len() + 1..).unwrap_or_default()
}

/// Decodes a [`payload`] from a client. `what` names its kind.
pub(super) fn decode<D: Database, T: DeserializeOwned>(
    what: &str,
    bytes: &[u8],
) -> Result<T, String> {
    let name = D::NAME;
    match bytes.strip_prefix(name.as_bytes()) {
        Some([0, body @ ..]) => wire::decode_request(body)
            .map_err(|problem| format!("the {what} for `{name}` cannot be decoded: {problem}")),
        _ => Err(format!("this is no {what} for `{name}`, the database of this node")),
    }
}
