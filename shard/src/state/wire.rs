//! The operations and queries of replicated types, for their handles and for the simulator.
//!
//! Kinds and bodies are stored in the log, and must not change.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_replicator::{Error, ErrorKind, NodeId};
use serde::Serialize;
use serde_bytes::{ByteBuf, Bytes as ByteString};

use super::catalog::{Definition, NOT_ACTIVE, Summary};
pub use super::encoding::{decode, decode_request, encode, encode_limited};
use super::registry::Type;
use super::replicated::Replicated;
use super::status::TypeStatus;
use crate::envelope::{self, Bounded};
use crate::limits::{MEMBERS_MAX, TYPES_MAX};

/// Every program with this protocol version knows these kinds, even if it has no types.
pub const FROM_PROTOCOL: u8 = 4;

/// All kinds of operations and queries, with spares.
pub(crate) const KINDS: RangeInclusive<u16> = 140..=159;

/// `(type, command)`. The reply is the encoded reply of the type, or nil if that is lost.
pub const COMMAND: u16 = 140;
/// `(type,)`. The reply is whether the value existed.
pub const REMOVE: u16 = 141;
/// An [`announcement`]. The reply is nil.
pub const ANNOUNCE: u16 = 142;
/// An [`activation_of`] a type. The reply is nil.
pub const ACTIVATE: u16 = 143;

/// The query `(type, name of the query, query)`. The answer is the encoded answer.
pub const QUERY: u16 = 145;
/// The query `(type,)`. The answer is `(revision, encoded value)`.
pub const VALUE: u16 = 146;
/// The query `(type, revision)`, which waits for another revision. The answer is the revision.
pub const REVISION: u16 = 147;
/// The query nil, to any namespace of a group. The answer is the encoded list of [`TypeStatus`].
pub const TYPES: u16 = 148;
/// The query nil. The answer is whether the namespace has any value.
pub const HAS_VALUES: u16 = 149;

/// The node, the members of its group, and its types.
pub(super) type Announcement =
    (NodeId, Bounded<NodeId, MEMBERS_MAX>, Bounded<(String, Summary), TYPES_MAX>);

/// Returns the body with which `node` announces its `types` to the group of `members`.
pub fn announcement(
    node: NodeId,
    members: Vec<NodeId>,
    types: &[TypeStatus],
) -> impl Serialize + use<> {
    let types = types.iter().map(|it| (it.name.clone(), it.definition.summary()));
    let announcement: Announcement = (node, Bounded(members), Bounded(types.collect()));
    announcement
}

/// Returns the body that makes a group use a type as the node of `status` has it.
pub fn activation_of(status: &TypeStatus) -> impl Serialize {
    (&status.name, &status.definition)
}

/// Returns the operation that makes a group use `T`, from the next batch on.
pub fn activation<T: Replicated>() -> Bytes {
    let definition: Definition = Type::of::<T>().definition;
    envelope::encode_op(ACTIVATE, &(T::NAME, definition))
}

/// Returns whether a command was refused for a `reason` that ends with an activation.
pub fn is_not_active(reason: &str) -> bool {
    reason.starts_with(NOT_ACTIVE)
}

/// Encodes a command or a query.
///
/// # Errors
///
/// Its `Serialize` fails.
pub fn request(request: &impl Serialize) -> Result<Vec<u8>, Error> {
    encode(request).map_err(|problem| {
        Error::new(ErrorKind::Invalid, format!("the request cannot be encoded: {problem}"))
    })
}

/// Returns the operation of a command.
///
/// # Errors
///
/// As [`request`].
pub fn command<T: Replicated>(command: &T::Command) -> Result<Bytes, Error> {
    Ok(envelope::encode_op(COMMAND, &(T::NAME, ByteString::new(&request(command)?))))
}

/// Decodes the answer to a [`command`].
///
/// # Errors
///
/// The command was refused, or its reply is lost.
pub fn reply<T: Replicated>(answer: &[u8]) -> Result<T::Reply, Error> {
    let body = envelope::open_answer(answer).map_err(reply_lost)?;
    let body = body.map_err(|refusal| Error::new(ErrorKind::Invalid, refusal))?;
    let reply: Option<ByteBuf> = envelope::decode_body(body).map_err(reply_lost)?;
    decode(&reply.ok_or_else(reply_too_large)?).map_err(reply_lost)
}

/// Returns the error of a command that was applied, and whose reply is nil.
pub fn reply_too_large() -> Error {
    reply_lost("it was too large, or could not be encoded")
}

/// Returns the error of a command that was applied, and whose reply is not available.
pub fn reply_lost(cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::ReplyLost, format!("applied, reply lost: {cause}"))
}
