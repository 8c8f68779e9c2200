//! The genesis of the simulated validators.

use std::sync::Arc;

use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};

/// How far the genesis lets a batch's timestamp run ahead of a validator's clock.
pub(crate) const DRIFT_MS: u64 = 500;

pub(super) fn genesis(
    cluster: u8,
    model: FaultModel,
    scheme: Scheme,
    keys: &[Arc<SigningKey>],
) -> Genesis {
    let validator = |(node, key): (u64, &Arc<SigningKey>)| Validator {
        node,
        power: 1,
        key: key.public().clone(),
    };
    let validators = (1..).zip(keys).map(validator).collect();
    Genesis::new([cluster; 16], model, scheme, DRIFT_MS, validators).expect("the genesis is valid")
}
