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
    /// Keys and values, in a state machine that works beside consensus and takes its time.
    Slow,
    /// Like `Slow`, and the state machine keeps its state in a database on redb.
    Database,
    /// Keys and values, in a Raft cluster that forms and heals itself instead of by an operator.
    Forming,
    /// Transactions, leases, compactions and watches of the etcd API.
    Etcd,
}

impl Workload {
    /// All workloads.
    pub const ALL: &[Self] = &[
        Self::Keys,
        Self::Locks,
        Self::Events,
        Self::Types,
        Self::Slow,
        Self::Database,
        Self::Forming,
        Self::Etcd,
    ];

    /// Returns whether the state machine works in jobs, whose durations the simulator draws.
    pub(crate) const fn has_jobs(self) -> bool {
        matches!(self, Self::Slow | Self::Database)
    }

    /// Returns the name of the workload on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Locks => "locks",
            Self::Events => "events",
            Self::Types => "types",
            Self::Slow => "slow",
            Self::Database => "database",
            Self::Forming => "forming",
            Self::Etcd => "etcd",
        }
    }
}
