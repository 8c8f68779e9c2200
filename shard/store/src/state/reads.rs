//! Answers the queries that run code of the application.
//!
//! A client can download the whole value of a replicated type, or call a named query that the
//! application has defined on the type.

use quorate_replicator::Position;
use serde_bytes::Bytes as ByteString;

use super::catalog::GroupTypes;
use super::encoding::Encoding;
use super::encoding::error::EncodeError;
use super::incompatible::UnknownType;
use super::query::QueryError;
use super::registry::Registry;
use super::row::{self, TABLE};
use super::value::Value;
use super::wire::{MARKED_VALUE, POSITIONED, QUERY, VALUE};
use crate::envelope::refusal::Refusal;
use crate::envelope::{self, decode_body, write_body};
use crate::store::shard::ShardView;

/// Computes the encoded answer from a value.
type Read<'a> = &'a dyn Fn(&dyn Value) -> Result<Vec<u8>, ReadError>;

/// Why a read of a replicated value has failed.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    UnknownType(#[from] UnknownType),
    #[error("type `{name}` has no query `{query:.64}`; add it in `Replicated::queries`")]
    UnknownQuery { name: String, query: String },
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The whole value cannot be encoded for the client, for example because it is too large.
    #[error("the value of `{name}` {source}; read a part of it with a query")]
    Value { name: String, source: EncodeError },
}

/// Returns whether a query runs code of the application, and so may take arbitrarily long.
pub(crate) fn reads_value(query: &[u8]) -> bool {
    matches!(envelope::open_op(query), Ok((QUERY | VALUE | MARKED_VALUE | POSITIONED, _)))
}

/// Appends to `answer` the answer to a query that reads a replicated value in the namespace `view`.
///
/// `position` is set for a [`POSITIONED`] query, which wraps another query and also asks for this
/// log position. `is_compared` says that the caller compares the answers of several nodes, so hash
/// tables must be sorted.
pub(crate) fn answer(
    (registry, types): (&Registry, &GroupTypes),
    (kind, body): (u16, &[u8]),
    position: Option<Position>,
    is_compared: bool,
    view: ShardView<'_>,
    answer: &mut Vec<u8>,
) -> Result<(), Refusal> {
    if let Some(position) = position {
        let ((kind, body), mut inner): ((_, &ByteString), _) = (decode_body(body)?, Vec::new());
        self::answer((registry, types), (kind, body), None, is_compared, view, &mut inner)?;
        write_body(answer, &(position, ByteString::new(&inner)));
        return Ok(());
    }
    // Runs a reader on the value of the type `name`, or on its default if the namespace has none.
    let read = |name, reader: Read<'_>| {
        let encoded = registry.get(name).map_err(ReadError::from).and_then(|own| {
            match view.state.values.get(name) {
                Some(value) => reader(value),
                None => reader(&*own.create(types)),
            }
        });
        encoded.map_err(|error| Refusal::malformed(error.to_string()))
    };
    if kind == QUERY {
        // Call a named query of the application.
        let (name, query, body): (&str, &str, &ByteString) = decode_body(body)?;
        let encoded =
            read(
                name,
                &|value| match (registry.get(name)?.answer)(value, query, body, is_compared) {
                    Some(answered) => Ok(answered?),
                    None => Err(ReadError::UnknownQuery { name: name.into(), query: query.into() }),
                },
            )?;
        write_body(answer, &ByteString::new(&encoded));
    } else {
        // Download the whole value with its revision. The kind selects the encoding.
        let (name,): (&str,) = decode_body(body)?;
        let encoding = if kind == VALUE { Encoding::Plain } else { Encoding::Marked };
        let encoded = read(name, &|value| {
            value
                .download(encoding, is_compared)
                .map_err(|source| ReadError::Value { name: name.into(), source })
        })?;
        let revision = row::revision(view.get(TABLE, name.as_bytes()));
        write_body(answer, &(revision, ByteString::new(&encoded)));
    }
    Ok(())
}
