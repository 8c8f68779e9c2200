//! The values of `--driver`.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DriverName {
    /// One node.
    Local,
    /// One to seven nodes.
    Raft,
    /// One to seven validators, some of which may be Byzantine.
    Quorum,
    /// Whole nodes with several groups of Raft or validators, between which namespaces move.
    Moves,
    /// Whole Raft nodes with several groups, whose members are added and replaced.
    Replacements,
}
