//! The facts from which the host decides whether a new build of a program may use stored data.

use std::collections::BTreeSet;

/// The effect of a code change on stored data: how a replicated type, as this program defines it,
/// differs from the values that an earlier build has stored.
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
    /// The type's *shape* in this program: a hash of its version and its schemas.
    pub shape: u64,
    /// How that shape relates to the *active* shape, which the cluster has recorded as in use.
    pub program: Program,
    /// The stored paths whose content this program would drop without declaring the removal.
    pub lost: BTreeSet<String>,
    /// The lines of code that would declare the removal of the `lost` paths, for an error message.
    pub removal: String,
    /// The stored paths that this program drops, and declares as removed.
    pub removed: BTreeSet<String>,
    /// The stored paths that this program reads but does not write back, as with
    /// `skip_serializing`.
    pub unwritten: BTreeSet<String>,
    /// The paths that this program writes but the stored values lack.
    pub filled: BTreeSet<String>,
}

/// How this program's shape of a type (its version and schemas) relates to the shape that is active
/// in a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "the host must decide about each")]
pub enum Program {
    /// The program has exactly the active shape.
    Active,
    /// The program has a newer version of the type.
    NewVersion,
    /// The program has the same version, but may have other fields or commands.
    #[default]
    Other,
}
