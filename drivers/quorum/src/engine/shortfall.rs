//! Describes why the available validators do not form a quorum.

use quorate_certificate::{FaultModel, ValidatorSet};
use quorate_replicator::NodeId;

#[derive(Debug)]
pub(super) struct Shortfall {
    /// The size of a quorum, as in "3 of 4 validators".
    pub(super) needed: String,
    /// The validators that do not take part, as in "n2 and n3".
    pub(super) missing: String,
}

impl Shortfall {
    /// Returns `None` if the validators that take part are a quorum.
    pub(super) fn of(
        validators: &ValidatorSet,
        fault_model: FaultModel,
        takes_part: impl Fn(NodeId) -> bool,
    ) -> Option<Self> {
        let (mut power, mut missing) = (0, Vec::new());
        for known in validators.validators() {
            match NodeId::new(known.node) {
                node if takes_part(node) => power += known.power,
                node => missing.push(node.to_string()),
            }
        }
        if validators.is_quorum(power, fault_model) {
            return None;
        }
        let total = validators.total_power();
        let unit =
            if total == validators.validators().len() as u64 { "validators" } else { "votes" };
        let needed = format!("{} of {total} {unit}", total - fault_model.tolerates(total));
        Some(Self { needed, missing: missing.join(" and ") })
    }
}
