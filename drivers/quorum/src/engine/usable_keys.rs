//! Keeps unusable public keys out of new clusters and out of the changes that this node approves.
//!
//! Both checks are local. Votes, replay and audits accept such keys, so that existing histories
//! stay valid and validators of different versions agree.

use quorate_certificate::{Genesis, Malformed, Validator, ValidatorSet};
use quorate_replicator::NodeId;

/// Checks the keys of a genesis before a founder starts with an empty data directory.
pub(super) fn check_genesis(genesis: &Genesis) -> Result<(), UnusableKey> {
    genesis.validators().validators().iter().try_for_each(check)
}

/// Checks only the keys that a change introduces, so that an unusable key can still be replaced.
pub(super) fn check_change(before: &ValidatorSet, after: &ValidatorSet) -> Result<(), UnusableKey> {
    let is_new = |new: &&Validator| before.get(new.node).is_none_or(|old| old.key != new.key);
    after.validators().iter().filter(is_new).try_for_each(check)
}

#[derive(Debug, thiserror::Error)]
#[error("the key of {0} is unusable: {problem}", problem = .1.problem)]
pub(crate) struct UnusableKey(NodeId, #[source] Malformed);

fn check(validator: &Validator) -> Result<(), UnusableKey> {
    validator.key.check_usable().map_err(|error| UnusableKey(NodeId::new(validator.node), error))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_certificate::{
        ChangeProposal, FaultModel, PublicKey, Scheme, Signature, ValidatorChange,
    };
    use quorate_driver_api::Output;

    use super::*;
    use crate::config::QuorumConfig;
    use crate::engine::members::check_valid;
    use crate::engine::testing::{genesis, key, open, opening};
    use crate::setup::Setup;
    use crate::state_record::StateRecord;

    /// Values of the coordinate `y`.
    const NEUTRAL: u8 = 1;
    const OFF_CURVE: u8 = 2;

    fn fourth_validator(y: u8) -> Validator {
        let bytes = [&[y][..], &[0; 31]].concat();
        Validator {
            node: 4,
            power: 1,
            key: PublicKey::from_bytes(Scheme::Ed25519, &bytes).unwrap(),
        }
    }

    fn genesis_with_fourth(y: u8) -> Genesis {
        let model = FaultModel::Byzantine;
        let mut validators = genesis(model, 1..=3).validators().validators().to_vec();
        validators.push(fourth_validator(y));
        Genesis::new([7; 16], model, Scheme::Ed25519, 500, validators).unwrap()
    }

    #[test]
    fn founder_refuses_a_genesis_with_an_unusable_key() {
        for y in [NEUTRAL, OFF_CURVE] {
            let genesis = genesis_with_fourth(y);
            let (timing, opening) =
                (QuorumConfig::default().check().unwrap(), opening(&genesis, 1));
            let setup = Setup::new(genesis, Arc::new(key(1)));
            let opened =
                crate::engine::opening::open(timing, setup, opening, &mut Output::default());
            let error = opened.map(drop).unwrap_err().to_string();
            assert!(error.contains("the key of n4 is unusable"), "{error}");
        }
    }

    #[test]
    fn existing_cluster_with_an_unusable_key_restarts_and_changes_validators() {
        let genesis: Genesis = toml::from_str(&genesis_with_fourth(OFF_CURVE).to_toml()).unwrap();
        let mut restart = opening(&genesis, 1);
        restart.log.state = Some(StateRecord::default().encode(&genesis.chain(0)));
        let founder = open(&genesis, restart);
        open(&genesis, opening(&genesis, 5));
        let add = ValidatorChange::add(&genesis.key_chain(), 5, 1, &key(5)).unwrap();
        for change in [add, ValidatorChange::Remove { node: 4 }] {
            let change_proposal = ChangeProposal::new(vec![change], Vec::new()).unwrap();
            check_valid(&change_proposal, &founder.view, &founder.keys).unwrap();
        }
    }

    #[test]
    fn change_with_a_weak_key_stays_valid_but_is_not_approved() {
        let genesis = genesis(FaultModel::Byzantine, 1..=3);
        // The neutral point accepts this signature for every message.
        let proof = Signature::from_bytes([&[NEUTRAL][..], &[0; 63]].concat().into()).unwrap();
        let changes = vec![ValidatorChange::Add { validator: fourth_validator(NEUTRAL), proof }];
        genesis.validators().change(&genesis.key_chain(), &changes).unwrap();
        let engine = open(&genesis, opening(&genesis, 1));
        let change_proposal = ChangeProposal::new(changes, Vec::new()).unwrap();
        let error =
            check_valid(&change_proposal, &engine.view, &engine.keys).unwrap_err().to_string();
        assert!(error.contains("the key of n4 is unusable"), "{error}");
    }
}
