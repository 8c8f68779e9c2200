//! The parameters of a height, and the core's initial state for them.

use malachitebft_core_consensus::{Params, State};
use malachitebft_core_types::{ThresholdParam, ThresholdParams, ValuePayload};
use quorate_certificate::{FaultModel, ValidatorSet};
use quorate_replicator::planted;

use super::context::{Address, Context, Height, Validators};

/// The parameters of a height.
#[derive(Clone, Debug)]
pub(crate) struct HeightParams {
    pub(crate) height: u64,
    pub(crate) node: u64,
    pub(crate) validators: ValidatorSet,
    /// The position of the round 0 proposer in the validator set.
    pub(crate) first: usize,
    pub(crate) fault_model: FaultModel,
}

impl HeightParams {
    /// Returns the state of the core before the height starts.
    pub(super) fn initial_state(&self) -> State<Context> {
        let params = Params {
            address: Address(self.node),
            threshold_params: thresholds(self.fault_model),
            value_payload: ValuePayload::ProposalAndParts,
            // The engine starts a height only if this node votes in it.
            enabled: true,
        };
        let (context, validators) =
            (Context { first: self.first }, Validators::new(&self.validators));
        // The engine buffers messages for later heights, because it knows their senders.
        State::new(context, Height(self.height), validators, params, 1, 1)
    }
}

fn thresholds(fault_model: FaultModel) -> ThresholdParams {
    planted!(HalfIsQuorum, fault_model = FaultModel::Crash);
    match fault_model {
        FaultModel::Byzantine => ThresholdParams::default(),
        // Any two majorities have a node in common, and every node is honest.
        FaultModel::Crash => {
            ThresholdParams { quorum: ThresholdParam::new(1, 2), honest: ThresholdParam::new(0, 1) }
        }
    }
}
