//! The operations and queries of replicated types, for their handles and for the simulator.
//!
//! Each request is a number, its *kind*, followed by a body. The comments show the body as a tuple.
//! Kinds and bodies are stored in the log, and must not change.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_replicator::support::frozen_text::FrozenText;
use quorate_replicator::{Error, ErrorKind, NodeId};
use serde::Serialize;
use serde_bytes::{ByteBuf, Bytes as ByteString};

use super::catalog::{Definition, Shape, Summary};
pub use super::effect_id::EffectId;
pub use super::encoding::error::{DecodeError, EncodeError};
pub use super::encoding::spelling::is_negative_zero;
pub use super::encoding::{Encoding, decode, decode_request};
pub use super::image_error::ImageError;
pub use super::inspector::Inspector;
pub use super::panics::Panic;
use super::registry::Type;
use super::replicated::Replicated;
pub use super::request::{FieldCheckError, Request, check_received, ignored_field};
use super::status::TypeStatus;
pub use crate::access::runner::{COMPLETE_EFFECT, DROP_EFFECT, EFFECTS_DONE, LOCK_NAMESPACE};
use crate::envelope::refusal::Refusal;
use crate::envelope::{self, Bounded};
use crate::limits::{MEMBERS_MAX, TYPES_MAX};

/// All kinds of operations and queries.
pub(crate) const KINDS: RangeInclusive<u16> = 140..=159;

/// `(type, command)`. The reply is the encoded reply of the type, or nil if that is lost.
pub const COMMAND: u16 = 140;
/// `(type,)`. The reply is whether the value existed.
pub const REMOVE: u16 = 141;
/// An [`announcement`]. The reply is nil.
pub const ANNOUNCE: u16 = 142;
/// The [`activation`] of a type, without its shape. The reply is nil.
pub const ACTIVATE: u16 = 143;
/// The [`definition_of`] a type, which takes effect at the end of its batch. The reply is nil.
pub const DEFINE: u16 = 144;
/// A [`shape_announcement`]. The reply is nil.
pub const ANNOUNCE_SHAPES: u16 = 150;
/// Lets the effects of a restored group run. The body is nil. The reply is whether they were held.
pub const RELEASE_EFFECTS: u16 = 153;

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
/// Like [`VALUE`], but the value has the marked encoding.
pub const MARKED_VALUE: u16 = 151;
/// The query `(type,)`. The answer lists the oldest effects, each as `(id, encoded effect)`.
pub const EFFECTS: u16 = 154;
/// The query `(type, after)`, to any namespace. The answer lists the next namespaces of all groups
/// whose effects may run, as the node has applied them.
pub const OUTBOXES: u16 = 155;
/// The query `(kind, encoded body)`, of [`QUERY`] or [`MARKED_VALUE`]. The answer is `(position,
/// encoded answer)`.
pub const POSITIONED: u16 = 156;
/// The query `(type, id)`. Like [`EFFECTS`], but lists the effects after that id.
pub const EFFECTS_AFTER: u16 = 159;
/// The query `(type, after)`, sent to any namespace of a group. The answer lists the next
/// namespaces of that group that have a value of the type.
///
/// The query reuses the number of a write operation. A new number would widen the range of kinds
/// that belong to replicated types. A write with that number would then get another refusal than on
/// older nodes, and nodes compare a hash of all replies.
pub const NAMESPACES: u16 = ANNOUNCE;

/// The number of namespaces in a full answer to [`NAMESPACES`]. A shorter answer is the last.
pub const PAGE_MAX: usize = 1000;

pub(crate) fn is_command(operation: &[u8]) -> bool {
    matches!(envelope::open_op(operation), Ok((COMMAND | COMPLETE_EFFECT, _)))
}

/// Returns the type and the encoded command, if an operation has one, and is not malformed.
#[inline]
pub(super) fn read_command(kind: u16, body: &[u8]) -> Option<(&str, &ByteString)> {
    match kind {
        COMMAND => envelope::decode_body(body).ok(),
        COMPLETE_EFFECT => {
            envelope::decode_body::<(_, EffectId, _)>(body).ok().map(|it| (it.0, it.2))
        }
        _ => None,
    }
}

/// Returns the encoded command in an operation, if that is a command of the type `name`.
pub fn command_in<'a>(operation: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (kind, body) = envelope::open_op(operation).ok()?;
    let (own, command) = read_command(kind, body)?;
    (own == name).then_some(command)
}

/// Returns whether a query lists namespaces, and so needs the right to read all of them.
pub fn lists_namespaces(query: &[u8]) -> bool {
    matches!(envelope::open_op(query), Ok((OUTBOXES | NAMESPACES, _)))
}

/// The nesting of a catalog with shapes.
pub(super) const CATALOG_DEPTH_MAX: usize = 16;

/// The node, and the hash of the shape of each of its types.
pub(super) type ShapeAnnouncement = (NodeId, Bounded<(String, u64), TYPES_MAX>);

/// Returns the body with which `node` announces the shapes of the `types` that it has announced.
pub fn shape_announcement(node: NodeId, types: &[TypeStatus]) -> impl Serialize + use<> {
    let shapes = types.iter().filter_map(|it| Some((it.name.clone(), it.shape.as_ref()?.hash)));
    let announcement: ShapeAnnouncement = (node, Bounded(shapes.collect()));
    announcement
}

/// Returns the body of a `DEFINE`, which activates a type as defined by the node that reported
/// `status`. The group then records the type's shape, and migrates its values.
pub fn definition_of(status: &TypeStatus) -> impl Serialize {
    // A group records a shape only if the definition lists all commands that it has ever had.
    let mut definition = status.definition.clone();
    definition.commands.extend(status.dropped_commands.iter().cloned());
    (&status.name, definition, status.shape.as_ref().map(|shape| &shape.encoded))
}

/// Returns the operation with the [`definition_of`] `T`.
pub fn definition<T: Replicated>() -> Bytes {
    let own = Type::of::<T>();
    envelope::encode_op(DEFINE, &(T::NAME, own.definition, own.encoded_shape))
}

pub(super) fn read_definition(body: &[u8]) -> Result<(&str, Definition, Shape), Refusal> {
    let (name, definition, shape): (_, Definition, &ByteString) = envelope::decode_body(body)?;
    let shape: Shape = envelope::decode_nested(shape, CATALOG_DEPTH_MAX)?;
    if definition.version == 0 || definition.version != shape.version {
        // This text is hashed into the history and must not change.
        return Err(Refusal::malformed("its version is invalid"));
    }
    Ok((name, definition, shape))
}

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

/// Returns the operation that makes a group use `T`, from the next batch on.
pub fn activation<T: Replicated>() -> Bytes {
    let definition: Definition = Type::of::<T>().definition;
    envelope::encode_op(ACTIVATE, &(T::NAME, definition))
}

/// Returns whether a command was refused for a `reason` that ends with an activation.
pub fn is_not_active(reason: &str) -> bool {
    FrozenText::parse(reason) == Some(FrozenText::NotActive)
}

/// Returns the operation of a command.
///
/// # Errors
///
/// As [`Request::of`].
pub fn command<T: Replicated>(command: &T::Command) -> Result<Bytes, Error> {
    Ok(envelope::encode_op(COMMAND, &(T::NAME, ByteString::new(Request::of(command)?.bytes()))))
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
