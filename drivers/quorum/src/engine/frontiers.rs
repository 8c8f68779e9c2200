//! An upper bound on the decided height, derived from the frontiers of validators.
//!
//! A validator's frontier is the last height that it has precommitted to or knows to be decided.
//! Every validator that helps decide a height raises its frontier first. So if enough validators of
//! a height report less, neither that height nor a later one was decided when they answered.
//! "Enough" means that they share an honest validator with every quorum. Only the validators of
//! that height count, because a change may have replaced those of other heights.

use quorate_certificate::ValidatorSet;
use quorate_replicator::NodeId;

/// Returns the lowest height such that enough validators report at most that height. An inflated
/// frontier is ignored if the other frontiers suffice.
pub(super) fn covered_by_enough(
    validators: &ValidatorSet,
    frontiers: impl Iterator<Item = (NodeId, u64)>,
    is_enough: impl Fn(u64) -> bool,
) -> Option<u64> {
    let power = |node: NodeId| validators.get(node.number()).map(|known| known.power);
    let mut frontiers: Vec<_> =
        frontiers.filter_map(|(node, frontier)| Some((frontier, power(node)?))).collect();
    frontiers.sort_unstable();
    let mut sum = 0;
    frontiers.into_iter().find_map(|(frontier, power)| {
        sum += power;
        is_enough(sum).then_some(frontier)
    })
}
