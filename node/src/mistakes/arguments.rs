//! The arguments and help texts of `skip`, `repair` and `compare`.

use clap::Args;
use quorate::{GroupId, Position};

pub(crate) const SKIP_HELP: &str = "\
Run it on the machine of one node, with its --config or --data-dir; under driver quorum, on each.
All members must be running, and none may have completed the step before.

Examples:
  quorate skip g0/1/42.0 --config n1/node.toml
  quorate skip g0/1/42.0 --config n1/node.toml --accept-data-loss    all nodes are stopped";

pub(crate) const REPAIR_HELP: &str = "\
The node keeps its log and its votes. Its old state goes to set-aside-N in the data directory, \
and it gets a snapshot at its next start. If no other node has a state, use --undo.";

pub(crate) const COMPARE_HELP: &str = "\
Prints one line for each group: equal, the difference, or why it was not compared. The exit code \
is 1 unless all are equal. Under driver raft, a node that differs from the majority stops.";

#[derive(Debug, Args)]
pub(crate) struct SkipArgs {
    /// The position of the step that panics, from `status`; several need --accept-data-loss
    #[arg(required = true, value_name = "POSITION", value_parser = position)]
    pub(crate) positions: Vec<Position>,
    /// Skip the step even if it was acknowledged, by recovering from this stopped node
    ///
    /// The recovery starts a new timeline.
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// The group, as in g0 [default: all groups in which the node has found its state to be wrong]
    #[arg(long, value_parser = group)]
    pub(crate) group: Option<GroupId>,
    /// Restore the old state, unless a snapshot has already replaced it
    #[arg(long)]
    pub(crate) undo: bool,
}

fn position(text: &str) -> Result<Position, &'static str> {
    Position::from_text(text).ok_or("expected a position, as in g0/1/42.0")
}

fn group(text: &str) -> Result<GroupId, &'static str> {
    let number = text.strip_prefix('g').unwrap_or(text).parse();
    number.map(GroupId::new).map_err(|_| "expected a group, as in g0")
}
