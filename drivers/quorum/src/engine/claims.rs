//! An upper bound on the decided height, derived from the claims of validators.
//!
//! A validator's claim is the last height that it has precommitted to or knows to be decided. Every
//! validator that helps decide a height claims it first. So if enough validators of a height claim
//! less, neither that height nor a later one was decided when they answered. "Enough" means that
//! they share an honest validator with every quorum. Only the validators of that height count,
//! because a change may have replaced those of other heights.

use quorate_certificate::ValidatorSet;
use quorate_replicator::NodeId;

/// Returns the lowest height such that enough validators claim at most that height. An inflated
/// claim is ignored if the other claims suffice.
pub(super) fn claimed_by_enough(
    validators: &ValidatorSet,
    claims: impl Iterator<Item = (NodeId, u64)>,
    is_enough: impl Fn(u64) -> bool,
) -> Option<u64> {
    let power = |node: NodeId| validators.get(node.number()).map(|known| known.power);
    let mut claims: Vec<_> =
        claims.filter_map(|(node, claim)| Some((claim, power(node)?))).collect();
    claims.sort_unstable();
    let mut sum = 0;
    claims.into_iter().find_map(|(claim, power)| {
        sum += power;
        is_enough(sum).then_some(claim)
    })
}
