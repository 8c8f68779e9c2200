//! Keeps a command out of the log unless all members would decode it the same way.
//!
//! Members *announce* the versions of their replicated types, and the group then makes one version
//! *active*. Until then, a command must not use anything that the active version lacks.
//!
//! Only the node that receives a command runs these checks. Their results are not replicated, so
//! they may differ between versions of the program.

use quorate_replicator::ShardKey;
use quorate_replicator::support::frozen_text::NOT_ACTIVE;

use super::catalog::{Definition, GroupTypes, Unstorable};
use super::encoding::error::DecodeError;
use super::fields::{Fields, TRIALS_MAX, Without, is_blank, places};
use super::incompatible::UnknownType;
use super::registry::{Registry, Type};
use super::request::{FieldCheckError, check_received};
use super::schema::{Mismatch, Schema};
use super::wire::{ACTIVATE, COMMAND, COMPLETE_EFFECT, read_command};
use crate::envelope::{decode_body, open_op};

/// Why a node refuses to propose an operation of a replicated type.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error(transparent)]
    UnknownType(#[from] UnknownType),
    /// The operation would switch the group to a new version of the type, and that version needs a
    /// migration of the values. But the operation is `ACTIVATE`, which unlike `DEFINE` runs none.
    #[error(
        "this activation would skip the migration of type `{name}`; upgrade the operator's program"
    )]
    SkipsMigration { name: &'static str },
    /// The command is for a value that checkpoints cannot store.
    #[error("{0}; correct the program, or remove the value")]
    Unstorable(#[source] Box<Unstorable>),
    /// This node's own program cannot read all fields of the command.
    #[error(transparent)]
    Fields(#[from] FieldCheckError),
    /// This node understands the command, but other members may not understand `part` of it.
    #[error("{NOT_ACTIVE}not all members have announced {part} in the commands of type `{name}`")]
    Unannounced { name: &'static str, part: UnknownPart },
}

/// A part of a command that other members may not understand yet.
///
/// During an upgrade, this node has a newer version of a replicated type than the *active* one,
/// which the group has agreed on. Other members may still have only the active version.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnknownPart {
    /// The application declares that the command needs this version, which is not active yet.
    #[error("the additions of version {0}")]
    Version(u32),
    /// The active version may not know this field.
    #[error("the field `{name:.128}`")]
    Field { name: String },
    /// A variant, a number or the type of a field does not fit the active version's schema.
    #[error(transparent)]
    Schema(#[from] Mismatch),
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Checks an operation on `namespace`. A malformed one is refused when it is applied.
pub(crate) fn check(
    registry: &Registry,
    types: &GroupTypes,
    (namespace, operation): (&ShardKey, &[u8]),
) -> Result<(), AdmissionError> {
    match open_op(operation) {
        Ok((ACTIVATE, body)) => {
            let Ok((name, Definition { version, .. })) = decode_body(body) else { return Ok(()) };
            let active = types.catalog().active.get(name).map(|active| active.version);
            let own = registry.get(name)?;
            if active.is_some_and(|active| own.migrates(active, version)) {
                return Err(AdmissionError::SkipsMigration { name: own.name });
            }
            Ok(())
        }
        Ok((kind @ (COMMAND | COMPLETE_EFFECT), body)) => {
            let Some((name, command)) = read_command(kind, body) else { return Ok(()) };
            let own = registry.get(name)?;
            if let Some(problem) = types.why_unstorable(namespace, own.name) {
                return Err(AdmissionError::Unstorable(Box::new(problem)));
            }
            check_command(own, types, command)
        }
        _ => Ok(()),
    }
}

/// Checks that all members decode an encoded command the same way: first this node, and then a
/// member that runs the active version.
///
/// `own` is the type as this program has it, and `types` has what the group has activated.
pub(crate) fn check_command(
    own: &Type,
    types: &GroupTypes,
    command: &[u8],
) -> Result<(), AdmissionError> {
    check_received(own.codecs.command, command)?;
    check_others(own, types, command)
        .map_err(|part| AdmissionError::Unannounced { name: own.name, part })
}

/// Checks that a member which runs the type's active version can decode the command. This node's
/// program may be newer than that version.
fn check_others(own: &Type, types: &GroupTypes, command: &[u8]) -> Result<(), UnknownPart> {
    let (catalog, unknown) = (types.catalog(), Schema::default());
    let version = catalog.version(own.name);
    if version < own.version()
        && let Ok(since) = (own.since)(command)
        && since > version
    {
        return Err(UnknownPart::Version(since));
    }
    let is_newer =
        catalog.active.get(own.name).is_some_and(|it| it.version < own.definition.version);
    let active = match catalog.shape(own.name) {
        Some(shape) if shape.hash == own.shape.hash => return Ok(()),
        Some(shape) if is_newer || shape.commands != own.shape.commands => &shape.commands,
        None if is_newer => &unknown,
        _ => return Ok(()),
    };
    let fields = Fields::of(own.codecs.command, command)?;
    let mut doubts = active.doubts(&fields.outline)?;
    let declared = own.codecs.command.fields(command);
    doubts.hidden.retain(|[key, _]| declared.contains(key.bytes));
    // Until they learn of another version, older members stop at a hidden field that is not blank.
    let is_mixed = catalog.is_mixed(own.name);
    let stopping = doubts.hidden.iter().filter(|[_, value]| !is_mixed && !is_blank(value));
    let stopping = places(&Vec::from_iter(stopping.map(|[key, _]| key)));
    // Older members ignore a new field, which is harmless if it has its default value. Where the
    // schema does not show the fields, a required field is harmless too: new fields must have a
    // default, so a required one is old.
    let lacking = fields.by_field(&doubts.lacking, &declared).into_iter().map(|it| (it, false));
    let hidden = Vec::from_iter(doubts.hidden.iter().map(|[key, _]| key));
    let hidden = fields.by_field(&hidden, &declared).into_iter().map(|it| (it, true));
    for (trial, (([name, _], keys), is_hidden)) in lacking.chain(hidden).enumerate() {
        let is_harmless = || match fields.without(&keys) {
            Without::Same => !keys.iter().any(|key| stopping.contains(&key.bytes.as_ptr())),
            Without::Undecodable => is_hidden,
            Without::Different => false,
        };
        if trial == 8 * TRIALS_MAX || !is_harmless() {
            return Err(UnknownPart::Field { name: name.into() });
        }
    }
    Ok(())
}
