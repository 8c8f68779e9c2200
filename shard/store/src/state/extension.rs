//! Plugs the values of replicated types into a namespace: their table, rights, queries and
//! deadlines.

use std::ops::RangeInclusive;

use super::catalog::{Definition, GroupTypes, NotActive, Shape};
use super::checkpoint::TypesState;
use super::encoding::error::DecodeError;
use super::hidden_fields::{self, HiddenField};
use super::incompatible::{Incompatible, UnknownType};
use super::outbox;
use super::registry::Registry;
use super::row::{self, TABLE};
use super::wire::{
    self, ACTIVATE, ANNOUNCE, ANNOUNCE_SHAPES, COMMAND, COMPLETE_EFFECT, DEFINE, DROP_EFFECT,
    EFFECTS_DONE, RELEASE_EFFECTS, REMOVE,
};
use crate::access::Permission;
use crate::envelope::{self, decode_body, write_body};
use crate::{Awaited, Extension, Refusal, ShardContext, ShardView, Table};

/// Owns the kinds and the tables of all types. The machine itself applies their operations and
/// deadlines. A data directory records the names of the types, and not that of this extension.
#[derive(Debug, Default)]
pub(crate) struct TypesExtension(pub(crate) Registry);

/// Why this program cannot apply an operation as the other members do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnknownOperation {
    /// The program lacks the type. It needs the type as long as the log has commands to replay for
    /// it.
    #[error("{0}, at least until a checkpoint covers its last command")]
    Type(#[from] UnknownType),
    #[error(
        "the command cannot be decoded as one of type `{name}`: {:.160}; is it from another \
         version of the program?",
        .source.to_string()
    )]
    Command { name: &'static str, source: DecodeError },
    /// The program would silently ignore a field of the command.
    #[error(transparent)]
    Field(#[from] HiddenField),
    /// The operation activates a version of the type that has something which this program lacks.
    #[error(transparent)]
    Definition(Box<Incompatible>),
}

impl TypesExtension {
    /// Checks that this program can apply an operation as the other members do.
    ///
    /// `kind` and `body` are the operation of a replicated type. If it is a command, this program
    /// must decode it without losing a field. If it switches the group to a version of the type,
    /// this program must have that version, with its commands and their fields.
    pub(crate) fn check_known(
        &self,
        types: &TypesState,
        kind: u16,
        body: &[u8],
    ) -> Result<(), UnknownOperation> {
        let check = |name, definition: &Definition, shape: Option<&Shape>| {
            // A group with a single member may drop commands, since no other member can send them.
            let is_alone = types.group.catalog().is_alone();
            let checked = self.0.check(name, definition, shape, is_alone);
            checked.map_err(|error| UnknownOperation::Definition(Box::new(error)))
        };
        // A malformed body is malformed in every version, and is refused when it is applied.
        match kind {
            COMMAND | COMPLETE_EFFECT => {
                let Some((name, command)) = wire::read_command(kind, body) else { return Ok(()) };
                let own = self.0.get(name)?;
                // Call `since` only because it decodes the command. Ignore its result, the version
                // that has introduced the command.
                (own.since)(command)
                    .map_err(|source| UnknownOperation::Command { name: own.name, source })?;
                Ok(hidden_fields::check(own, types, command)?)
            }
            // Both kinds activate a version. `DEFINE` also has its shape: the command schema and
            // the default value.
            ACTIVATE => decode_body(body)
                .map_or(Ok(()), |(name, definition)| check(name, &definition, None)),
            DEFINE => wire::read_definition(body)
                .map_or(Ok(()), |(name, definition, shape)| check(name, &definition, Some(&shape))),
            _ => Ok(()),
        }
    }
}

/// Refuses a command that its group does not accept yet.
pub(crate) fn validate(operation: &[u8], types: &GroupTypes) -> Result<(), NotActive> {
    let Ok((kind, body)) = envelope::open_op(operation) else { return Ok(()) };
    let Some((name, command)) = wire::read_command(kind, body) else { return Ok(()) };
    types.catalog().version_for(name, command).map(drop)
}

impl Extension for TypesExtension {
    fn name(&self) -> &'static str {
        // The refusal to remove a namespace has this text, and is hashed.
        "types"
    }

    fn is_optional(&self) -> bool {
        true
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        wire::KINDS
    }

    fn knows(&self, kind: u16) -> bool {
        matches!(
            kind,
            COMMAND
                ..=DEFINE
                    | ANNOUNCE_SHAPES
                    | EFFECTS_DONE
                    | RELEASE_EFFECTS
                    | COMPLETE_EFFECT
                    | DROP_EFFECT
        )
    }

    fn permission(&self, kind: u16, _body: &[u8]) -> Permission {
        match kind {
            // A removal would bypass the checks of the type's own commands.
            REMOVE | EFFECTS_DONE | COMPLETE_EFFECT | DROP_EFFECT => Permission::Admin,
            ANNOUNCE | ANNOUNCE_SHAPES | ACTIVATE | DEFINE | RELEASE_EFFECTS => {
                Permission::ClusterAdmin
            }
            _ => Permission::ReadWrite,
        }
    }

    fn is_essential(&self, kind: u16, _: &[u8]) -> bool {
        kind == REMOVE
    }

    fn tables(&self) -> &'static [Table] {
        row::TABLES
    }

    fn apply(
        &self,
        kind: u16,
        _body: &[u8],
        _context: &mut ShardContext<'_>,
        _answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        Err(Refusal::UnknownKind { kind })
    }

    fn query(
        &self,
        kind: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let revision = |name: &str| row::revision(view.get(TABLE, name.as_bytes()));
        match kind {
            wire::REVISION => {
                let (name, _): (_, u64) = decode_body(body)?;
                self.0.get(name)?;
                write_body(answer, &revision(name));
            }
            wire::EFFECTS => {
                write_body(answer, &outbox::page(view, decode_body::<(_,)>(body)?.0, None))
            }
            wire::EFFECTS_AFTER => {
                let (name, after) = decode_body(body)?;
                write_body(answer, &outbox::page(view, name, Some(after)));
            }
            wire::HAS_VALUES => write_body(answer, &!view.is_empty(TABLE)),
            _ => return Err(Refusal::UnknownKind { kind }),
        }
        Ok(())
    }

    fn awaited(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
        let (name, seen): (&str, u64) =
            decode_body(body).ok().filter(|_| kind == wire::REVISION)?;
        let is_unchanged = row::revision(view.get(TABLE, name.as_bytes())) == seen;
        (is_unchanged && self.0.get(name).is_ok()).then(|| Awaited::new(TABLE, name))
    }

    fn check_row(&self, table: u8, key: &[u8], _row: &[u8]) -> Result<(), String> {
        match table == row::OUTBOX && wire::EffectId::of_key(key).is_none() {
            true => Err("it is no effect".into()),
            false => Ok(()),
        }
    }
}
