//! The facts from which the host decides whether an edited program may use stored data.

use std::collections::BTreeSet;

/// How one replicated type of this program differs from a checkpoint.
///
/// A *path* lists the field names from the root of a value, with `*` for the items of a list or a
/// map, as in `users.*.mail`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Edit {
    /// The name of the type.
    pub name: &'static str,
    /// Its version in this program.
    pub version: u32,
    /// The hash of its version and its schemas in this program.
    pub shape: u64,
    /// How that shape relates to the active one.
    pub program: Program,
    /// The paths with stored content that this program does not write.
    pub lost: BTreeSet<String>,
    /// Those of them that it still reads, as for a migration.
    pub unwritten: BTreeSet<String>,
    /// Whether it also ignores a zero or a `false` that is probably a default.
    pub drops_zeros: bool,
    /// The paths that this program writes, and the checkpoint lacks.
    pub filled: BTreeSet<String>,
    /// A field of the active commands that this program lacks, beside one that it adds.
    pub renamed_in_commands: Option<String>,
}

/// How the shape of a type relates to the one that is active in a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "the host must decide about each")]
pub enum Program {
    /// It is that shape.
    Active,
    /// It has the same version, and the checkpoint is too old to record a shape.
    Unrecorded,
    /// It has a newer version.
    NewVersion,
    /// It has the same version, but other fields or commands.
    #[default]
    Other,
}
