//! The facts from which the host decides whether an edited program may use stored data.

use std::collections::BTreeSet;

/// How one replicated type of this program differs from stored values.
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
    /// The paths with stored content that this program drops, although it does not declare that.
    pub lost: BTreeSet<String>,
    /// The lines of code that would declare it.
    pub removal: String,
    /// The paths whose content it drops as declared.
    pub removed: BTreeSet<String>,
    /// The paths whose content it reads, but does not write.
    pub unwritten: BTreeSet<String>,
    /// The paths that this program writes, and the stored values lack.
    pub filled: BTreeSet<String>,
}

/// How the shape of a type relates to the one that is active in a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "the host must decide about each")]
pub enum Program {
    /// It is that shape.
    Active,
    /// It has a newer version.
    NewVersion,
    /// It has the same version, and may have other fields or commands.
    #[default]
    Other,
}
