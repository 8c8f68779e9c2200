//! The errors when this program lacks a type that its group uses, or a part of that type.
//!
//! A group records the *active definition* of each replicated type: the version and the commands
//! that it accepts. A program that lacks any of them could not apply the group's log.

use super::encoding::error::DecodeError;
use crate::envelope::refusal::Refusal;

/// The advice at the end of the error when this program cannot decode a stored value.
pub(super) const ADD_DEFAULTS: &str = "if another version of the program has stored it, give new \
    fields a `#[serde(default)]`, and keep the names and types of the others";

/// No registered type has this name.
#[derive(Debug, thiserror::Error)]
#[error("this program has no type `{name:.64}`; register it on every node")]
pub(crate) struct UnknownType {
    pub(super) name: String,
}

impl From<UnknownType> for Refusal {
    fn from(error: UnknownType) -> Self {
        Self::malformed(error.to_string())
    }
}

/// Why this program cannot run the active definition of a type.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Incompatible {
    /// The program lacks `part` of the type `name`.
    #[error("the group uses {part} of type `{name}`, which this program lacks; {advice}")]
    Lacks { name: &'static str, part: Part, advice: Advice },
    /// The program cannot decode the recorded default value, from which each new value starts.
    #[error(
        "this program cannot decode the first value of `{name}`: {:.200}; {ADD_DEFAULTS}",
        .source.to_string()
    )]
    FirstValue { name: &'static str, source: DecodeError },
}

/// The part of a type that this program lacks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Part {
    #[error("version {0}")]
    Version(u32),
    #[error("the command `{name:.64}`")]
    Command { name: String },
    /// A field or a nested variant of a command.
    #[error("`{path:.200}` in the commands")]
    WithinCommand { path: String },
}

/// What the author of the program can do if a replicated type lacks a [`Part`] that the consensus
/// group uses: a version, a command, or a field or variant within a command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Advice {
    /// The program has an older version of the type than the group.
    #[error("run the newest version of the program")]
    Upgrade,
    /// Keep the field, or declare its removal. `lines` is the Rust code of that declaration.
    #[error("{keep}; to drop it, declare that in `impl Replicated`: `{lines}`")]
    DeclareRemoval { keep: KeepName, lines: String },
    /// A single node may drop a command if it raises the type's `VERSION`. Here the removal cannot
    /// be verified, because serde does not show `Command` as an enum with its variants.
    #[error("keep `Command` an ordinary enum")]
    KeepEnum,
    /// The program raises `VERSION` and drops a command, but the group has other members.
    #[error("keep it, because other members of a cluster may still send it")]
    KeepForMembers,
    /// The program of a single node drops a command or a nested variant without raising `VERSION`.
    #[error("{0}; to drop it, raise `VERSION`")]
    RaiseVersion(KeepName),
    /// The program of a cluster member drops a command or a nested variant without raising
    /// `VERSION`.
    #[error("{0}")]
    Keep(KeepName),
}

/// The advice to keep a field or variant. If it was renamed, serde's `attribute` (`alias` or
/// `rename`) can keep its old name.
#[derive(Debug, thiserror::Error)]
#[error("keep it, or its name as `#[serde({attribute} = \"…\")]`")]
pub(crate) struct KeepName {
    pub(super) attribute: &'static str,
}
