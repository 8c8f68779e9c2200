//! Mixed clusters: some founders support only the previous protocol version until they restart.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_driver_api::ProtocolVersion;
use quorate_replicator::{GroupStatus, NodeId};

use crate::violation::{Checked, violation};

/// The version of the old nodes. The others propose it too, as they would during a rolling upgrade.
const OLD: ProtocolVersion = ProtocolVersion::V5;

/// One in this many seeds begins with a mixed cluster.
const MIXED_IN: u64 = 3;

#[derive(Debug)]
pub(super) struct Upgrades {
    /// The nodes whose next start is with the old version.
    starting_old: BTreeSet<NodeId>,
    /// The nodes that have never supported the new version.
    old: BTreeSet<NodeId>,
    is_mixed: bool,
    has_risen: bool,
}

impl Upgrades {
    /// Picks the old nodes among the honest founders. This bypasses the RNG.
    pub(super) fn new(seed: u64, honest: impl Iterator<Item = NodeId>) -> Self {
        let is_old = |node: &NodeId| ((seed / MIXED_IN) >> (node.number() % 4)) & 1 == 1;
        let old: BTreeSet<_> = honest.filter(|it| seed % MIXED_IN == 1 && is_old(it)).collect();
        Self { starting_old: old.clone(), is_mixed: !old.is_empty(), old, has_risen: false }
    }

    /// Returns the versions that a starting node proposes.
    pub(super) fn start(&mut self, node: NodeId) -> RangeInclusive<ProtocolVersion> {
        if self.starting_old.remove(&node) {
            return OLD..=OLD;
        }
        self.old.remove(&node);
        (if self.is_mixed { OLD } else { ProtocolVersion::OLDEST_PROPOSED })
            ..=ProtocolVersion::newest_for(false)
    }

    /// Checks that the version does not rise while an old node votes. Returns `true` when the
    /// version of a mixed cluster has just risen.
    ///
    /// `voters` are those that the node's engine has reported. The members in `status` may lag.
    pub(super) fn check(&mut self, status: &GroupStatus, voters: &[NodeId]) -> Checked<bool> {
        if self.has_risen || status.protocol <= Some(OLD.number()) {
            return Ok(false);
        }
        self.has_risen = true;
        match voters.iter().find(|member| self.old.contains(member)) {
            Some(old) => violation(format!("the protocol version rose before {old} supported it")),
            None => Ok(self.is_mixed),
        }
    }
}
