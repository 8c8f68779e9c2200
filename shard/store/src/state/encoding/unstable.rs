//! The parts of a type that work, but whose encoding the nodes cannot rely on.

/// A part of a type with an unreliable encoding. The problem `encoding_unstable` and the simulator
/// report it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unstable {
    /// A hash table that looks like a `Vec` or a struct.
    #[error(
        "`{path}` has another order after decoding, so nodes may differ; sort it in its \
         `Serialize`, or use a `BTreeMap` or `BTreeSet`"
    )]
    Order { path: String },
    #[error(
        "the entries of the `Map` at `{path}` have a lock or an atomic, so each checkpoint \
         encodes them all while commands wait; keep plain data in a `Map`"
    )]
    Lock { path: String },
}
