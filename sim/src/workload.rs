//! What the clients of a run use.

/// The service that the clients use most. All workloads have the same faults, and write keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Workload {
    /// Keys and values only.
    #[default]
    Keys,
    /// Locks and leases.
    Locks,
    /// Event streams and their consumers.
    Events,
    /// A replicated type with maps, plain fields and deadlines.
    Types,
}

impl Workload {
    /// All workloads.
    pub const ALL: &[Self] = &[Self::Keys, Self::Locks, Self::Events, Self::Types];

    /// Returns the name of the workload on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Locks => "locks",
            Self::Events => "events",
            Self::Types => "types",
        }
    }
}
