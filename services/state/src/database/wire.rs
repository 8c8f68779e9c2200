//! The encoding of commands and queries: the name of the database, a zero byte, and MessagePack.
//!
//! Commands are stored in the log, so it must not change.

use quorate_replicator::Error;
use quorate_shard::state::wire;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::contract::Database;

/// Encodes a command or a query for `D`.
///
/// # Errors
///
/// Its `Serialize` fails.
pub fn request<D: Database>(request: &impl Serialize) -> Result<Vec<u8>, Error> {
    Ok([D::NAME.as_bytes(), &[0], &wire::request(request)?].concat())
}

/// Decodes a [`request`] from a client. `what` names its kind.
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
