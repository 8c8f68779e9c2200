//! Building blocks of the errors and messages that operators see.

use std::fmt;

use quorate_replicator::{AdminError, NodeId};

/// Returns the error for an admin request that had no effect.
pub(crate) fn refused(reason: impl Into<String>) -> AdminError {
    AdminError::Refused { reason: reason.into() }
}

/// Returns the error for an admin request that was started, and may still take effect.
pub(crate) fn unfinished(reason: impl Into<String>) -> AdminError {
    AdminError::Unfinished { reason: reason.into() }
}

/// The part of the stored data that this driver did not write.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    Checkpoint,
    Log,
    /// The record in the log with this node's identity, term and vote.
    State,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::Checkpoint => "checkpoint",
            Self::Log => "log",
            Self::State => "state in the log",
        };
        write!(
            f,
            "the {what} was not written by the raft driver; if another driver was used before, \
             convert the data with `quorate driver switch`"
        )
    }
}

/// Formats a list of nodes, such as "n1, n2 and n3".
pub(crate) fn format_nodes(nodes: impl IntoIterator<Item = NodeId>) -> String {
    let nodes: Vec<_> = nodes.into_iter().map(|node| node.to_string()).collect();
    match &nodes[..] {
        [] => "no node".into(),
        [one] => one.clone(),
        [all @ .., last] => format!("{} and {last}", all.join(", ")),
    }
}
