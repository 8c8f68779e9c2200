//! Warns if the loss of a single validator would stop the cluster.

use quorate::certificate::{
    ChangeProposal, Decided, FaultModel, Genesis, ValidatorHistory, ValidatorSet,
};
use quorate::{Client, ClientConfig, GroupId};

use crate::nodes::target::connect;

/// Returns a warning if, after this change, one validator has more power than the cluster can lose.
///
/// Returns `None` if the client has no genesis or cannot reach the cluster.
pub(crate) async fn warning(
    config: &ClientConfig,
    change_proposal: &ChangeProposal,
) -> Option<String> {
    let text = std::fs::read_to_string(config.genesis_file.as_ref()?).ok()?;
    let genesis: Genesis = toml::from_str(&text).ok()?;
    let client = connect(config.clone()).await.ok()?;
    let present = validators(&client, &genesis).await;
    client.close().await;
    let present = present?;
    let changed = match change_proposal.is_done(&present) {
        true => present,
        false => present.change(&genesis.key_chain(), change_proposal.changes()).ok()?,
    };
    outweighing(&changed, genesis.fault_model())
}

/// Returns the validator set after the last decided change.
async fn validators(client: &Client, genesis: &Genesis) -> Option<ValidatorSet> {
    let group = GroupId::new(0);
    let mut history = ValidatorHistory::new(genesis, group.number());
    for change in client.backend().admin().member_batches(group, 0).await.ok()? {
        let (header, body, certificate) = (&change.head, &change.body, &change.proof);
        history.push(Decided { header, body, certificate }).ok()?;
    }
    Some(history.at(u64::MAX).clone())
}

fn outweighing(validators: &ValidatorSet, fault_model: FaultModel) -> Option<String> {
    let total = validators.total_power();
    let may_fail = fault_model.tolerates(total);
    let heavy = validators.validators().iter().filter(|known| known.power > may_fail);
    let heavy: Vec<_> = heavy.map(|known| format!("n{} has {}", known.node, known.power)).collect();
    (!heavy.is_empty()).then(|| {
        format!(
            "the total voting power is {total}, of which at most {may_fail} may fail, but {}: the \
             cluster stops while such a validator is down, and permanently if its disk is lost. \
             Rebalance with `quorate member power`",
            heavy.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate::certificate::{Scheme, SigningKey, Validator};

    use super::*;

    fn warned(powers: &[u64], fault_model: FaultModel) -> Option<String> {
        let validator = |(node, power): (u64, &u64)| {
            let key = SigningKey::generate(Scheme::Ed25519).unwrap().public().clone();
            Validator { node, power: *power, key }
        };
        let validators = (1..).zip(powers).map(validator).collect();
        let genesis = Genesis::new([7; 16], fault_model, Scheme::Ed25519, 500, validators);
        outweighing(genesis.unwrap().validators(), fault_model)
    }

    #[test]
    fn warning_names_indispensable_validators() {
        let byzantine = |powers: &[u64]| warned(powers, FaultModel::Byzantine);
        assert_eq!(byzantine(&[1, 1, 1, 1]), None);
        let message = byzantine(&[1, 1, 2, 1]).unwrap();
        assert!(
            message.contains("voting power is 5, of which at most 1 may fail, but n3 has 2:"),
            "{message}"
        );
        assert_eq!(byzantine(&[2, 2, 2, 1]), None);
        let message = byzantine(&[1, 1, 1]).unwrap();
        assert!(message.contains("at most 0 may fail, but n1 has 1, n2 has 1"), "{message}");
        assert_eq!(warned(&[1, 1, 1], FaultModel::Crash), None);
    }
}
