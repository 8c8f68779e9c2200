//! The errors when this program lacks a type that its group uses, or a part of that type.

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
    #[error("the group uses {part} of type `{name}`, which this program lacks; {advice}")]
    Lacks { name: &'static str, part: Part, advice: Advice },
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
    #[error("`{path:.200}` in the commands")]
    WithinCommand { path: String },
}

/// What the author of the program can do about a missing [`Part`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Advice {
    #[error("run the newest version of the program")]
    Upgrade,
    /// Keep the field, or declare its removal. `lines` is the Rust code of that declaration.
    #[error("{keep}; to drop it, declare that in `impl Replicated`: `{lines}`")]
    DeclareRemoval { keep: KeepName, lines: String },
    #[error("keep `Command` an ordinary enum")]
    KeepEnum,
    #[error("keep it, because other members of a cluster may still send it")]
    KeepForMembers,
    #[error("{0}; to drop it, raise `VERSION`")]
    RaiseVersion(KeepName),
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
