//! The arguments of `quorate namespace`.

use clap::{Args, Subcommand};
use quorate::{GroupId, ShardKey};

pub(crate) const NAMESPACE_HELP: &str = "\
Examples:
  quorate --connect client.toml namespace move acme/orders --to g1
  quorate --connect client.toml namespace rebalance --to g2

Reads continue during a move. Writes to the namespace wait while it is copied. If the command is \
interrupted, they wait until you repeat or cancel the move.";

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// Print each namespace with its group, and its unfinished move if it has one
    List,
    /// Remove an empty namespace to free its space; a later write creates it again
    Remove {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
        shard: ShardKey,
    },
    /// Move a namespace to another group, or finish an interrupted move
    Move {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
        shard: ShardKey,
        /// The group, such as g1
        #[arg(long, value_name = "GROUP", value_parser = group)]
        to: GroupId,
        #[command(flatten)]
        trust: Trust,
    },
    /// Cancel a move; the namespace stays in its group unless the target has already taken over
    Cancel {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
        shard: ShardKey,
        #[command(flatten)]
        trust: Trust,
    },
    /// Move namespaces from the fullest groups to one group, until that group has its fair share
    Rebalance {
        /// The group, such as g1
        #[arg(long, value_name = "GROUP", value_parser = group)]
        to: GroupId,
        /// Only print the namespaces that would move
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        trust: Trust,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Trust {
    /// With driver quorum: trust the connected node, which could alter the namespace
    #[arg(long)]
    pub(crate) trust_node: bool,
}

fn group(text: &str) -> Result<GroupId, &'static str> {
    let number = text.strip_prefix('g').unwrap_or(text).parse();
    number.map(GroupId::new).map_err(|_| "expected a group, such as g1")
}
