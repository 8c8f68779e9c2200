//! Driver switches, which move a node's data to another consensus protocol. To leave this driver, a
//! node must have all decided batches. To enter it, the node creates a group with itself as the
//! only validator, on the state that it *inherits* from the previous driver.
//!
//! The first header links to the inherited state instead of a previous header, so the validator
//! signs the origin of the history. See `docs/decisions/0016`.

use bytes::Bytes;
use quorate_certificate::ValidatorSet;
use quorate_driver_api::{Founding, Inherited, Recovered, Tag};
use quorate_replicator::NodeId;

use super::own_key::{self, KeyError};
use super::unreadable::Unreadable;
use super::view::View;
use crate::mark::Mark;
use crate::setup::Setup;
use crate::state_record::StateRecord;
use crate::tendermint::commitment_of;

/// Why a node cannot switch to this driver, or away from it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SwitchError {
    /// This node lacks the signing key that is registered for it.
    #[error(transparent)]
    OwnKey(#[from] KeyError),
    /// The genesis (the file with the first validators) does not name exactly this node.
    #[error(
        "a switch to the quorum driver must start with {node} as the only validator, but \
         genesis_file has {} as validators; create a genesis for {node} with `quorate \
         init-cluster --driver quorum --from DATA --nodes {node}=HOST:PORT,...`, and add the \
         other nodes once it runs; to restore a backup, first do so without `--config`",
        names(validators)
    )]
    NotSoleFounder { node: NodeId, validators: Vec<NodeId> },
    #[error(
        "{node} is not a validator, and may lack batches decided by the validators ({}); run the \
         switch on a validator that forms a quorum by itself",
        names(validators)
    )]
    NotValidator { node: NodeId, validators: Vec<NodeId> },
    /// This validator is not voting. `reason` is the explanation from the node's status.
    #[error("{reason}")]
    NotVoting { reason: String },
    /// This node cannot rule out that batches were decided without it. `others` are the nodes that
    /// the operator must remove.
    #[error(
        "{node} is one of {} validators ({}), and may lack decisions that the others made without \
         it: start the cluster, remove the others while {node} runs ({}), and stop {node} when it \
         is the only validator",
        validators.len(),
        names(validators),
        removal_commands(others)
    )]
    NoQuorumAlone { node: NodeId, validators: Vec<NodeId>, others: Vec<NodeId> },
}

/// Founds a single-validator group that has decided everything up to the inherited index.
///
/// Other validators would have to vote on state that they lack, so they are added later.
pub(crate) fn found(setup: &Setup, inherited: &Inherited) -> Result<Founding, SwitchError> {
    let Setup { genesis, key, .. } = setup;
    let Inherited { group, node, index, state, .. } = inherited;
    let all = genesis.validators();
    own_key::check(all, node.number(), key, false)?;
    if all.get(node.number()).is_none() || all.validators().len() != 1 {
        return Err(SwitchError::NotSoleFounder { node: *node, validators: nodes(all) });
    }
    let chain = genesis.chain(group.number());
    let mark = Mark::inherited(all, &chain, *index, *state);
    // This node has not voted at any later height.
    let record = StateRecord::alone(index + 1);
    Ok(Founding { mark: mark.encode(), state: Some(record.encode(&chain)) })
}

/// Treats this node's last precommit as decided. The batch may have been decided and acknowledged,
/// because the decision record is written later.
pub(crate) fn take_for_decided(node: NodeId, log: &mut Recovered) -> Result<(), Unreadable> {
    let mut newest = None;
    for (index, note) in &log.notes {
        let committed = commitment_of(node.number(), note).map_err(|_| Unreadable::Journal)?;
        if let Some((round, value)) = committed {
            newest = newest.max(Some((*index, round, value)));
        }
    }
    let last = log.decided.last().map_or(0, |(index, ..)| *index);
    if let Some((index, _, value)) = newest.filter(|(index, ..)| *index > last) {
        log.decided.push((index, Tag(value), Bytes::new()));
    }
    Ok(())
}

/// Checks that this node has all decisions, which is certain only if it is a quorum by itself.
///
/// `frontier` is the [last height](super::frontiers) that this node has precommitted or knows to be
/// decided, or the reason why it does not vote.
pub(super) fn knows_all(
    view: &View,
    frontier: Result<u64, SwitchError>,
) -> Result<(), SwitchError> {
    let node = view.node;
    let (set, next) = (view.validators(), &view.mark.next_validators);
    if !view.is_validator() {
        return Err(SwitchError::NotValidator { node, validators: nodes(set) });
    }
    let frontier = frontier?;
    let decides_alone = |set: &ValidatorSet| {
        let own = set.get(node.number()).map_or(0, |own| own.power);
        view.fault_model.is_quorum(own, set.total_power())
    };
    // The node must be a quorum both before and after a pending validator change. It must also have
    // no precommit above `view.mark.height`, the last decided height, because it does not know
    // whether that batch was decided.
    if decides_alone(set) && decides_alone(next) && frontier == view.mark.height {
        return Ok(());
    }
    let others = view.others().to_vec();
    Err(SwitchError::NoQuorumAlone { node, validators: nodes(set), others })
}

fn nodes(set: &ValidatorSet) -> Vec<NodeId> {
    set.validators().iter().map(|known| NodeId::new(known.node)).collect()
}

/// Formats one `quorate member remove` command for each node, for an error message.
fn removal_commands(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    format!("`quorate member remove {}`", names.join("`, `quorate member remove "))
}

/// Formats the nodes as "n1, n2 and n3".
fn names(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
    use quorate_replicator::GroupId;

    use super::*;
    use crate::tendermint::signed_vote_of;

    const NODE: NodeId = NodeId::new(2);

    fn key() -> Arc<SigningKey> {
        Arc::new(SigningKey::generate(Scheme::Ed25519).unwrap())
    }

    fn setup(nodes: &[u64]) -> Setup {
        let keys: Vec<_> = nodes.iter().map(|node| (*node, key())).collect();
        let validator = |(node, key): &(u64, Arc<SigningKey>)| Validator {
            node: *node,
            power: 1,
            key: key.public().clone(),
        };
        let all = keys.iter().map(validator).collect();
        let genesis = Genesis::new([7; 16], FaultModel::Byzantine, Scheme::Ed25519, 500, all);
        let own = keys.into_iter().find(|(node, _)| *node == NODE.number());
        Setup::new(genesis.unwrap(), own.map_or_else(key, |(_, key)| key))
    }

    fn inherited() -> Inherited {
        let (group, incarnation) = (GroupId::new(3), [9; 16]);
        Inherited { group, node: NODE, incarnation, index: 7, state: [4; 32] }
    }

    #[test]
    fn first_height_links_to_inherited_state() {
        let setup = setup(&[2]);
        let founding = found(&setup, &inherited()).unwrap();
        let chain = setup.genesis.chain(3);
        let mark = Mark::decode(&chain, &founding.mark).unwrap();
        assert_eq!((mark.height, mark.value), (7, chain.origin(7, &[4; 32])));
        assert_eq!(mark.encode(), founding.mark);
        // A different index, state or group gives a different origin.
        let other = setup.genesis.chain(2);
        let values =
            [chain.origin(6, &[4; 32]), chain.origin(7, &[5; 32]), other.origin(7, &[4; 32])];
        assert!(!values.contains(&mark.value));
        for length in 0..founding.mark.len() {
            assert!(Mark::decode(&chain, &founding.mark[..length]).is_err(), "{length}");
        }
        let record = StateRecord::decode(&chain, &founding.state.unwrap()).unwrap();
        assert_eq!(record.votes_from, Some(8));
    }

    #[test]
    fn switch_requires_genesis_with_only_this_node() {
        for (nodes, expected) in [
            (&[1, 2, 3, 4][..], "has n1, n2, n3 and n4 as validators"),
            (&[3], "has n3 as validators"),
        ] {
            let refused = found(&setup(nodes), &inherited()).unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        let refused =
            found(&Setup { key: key(), ..setup(&[2]) }, &inherited()).unwrap_err().to_string();
        assert!(refused.contains("a key that the genesis does not know"), "{refused}");
    }

    #[test]
    fn last_own_precommit_is_treated_as_decided() {
        let (chain, key) = (setup(&[2]).genesis.chain(3), key());
        let note = |node, is_precommit, height, round, value: Option<u8>| {
            let vote = (is_precommit, height, round, value.map(|value| [value; 32]));
            (height, signed_vote_of((&chain, 0), vote, node, &key).unwrap().encode())
        };
        let mut log = Recovered {
            decided: vec![(5, Tag([5; 32]), Bytes::from_static(b"certificate"))],
            notes: vec![
                note(2, true, 5, 0, Some(5)),
                note(2, true, 6, 0, Some(60)),
                note(1, true, 6, 2, Some(61)),
                note(2, true, 6, 1, Some(62)),
                note(2, false, 6, 2, Some(63)),
                note(2, true, 6, 2, None),
            ],
            ..Recovered::default()
        };
        take_for_decided(NODE, &mut log).unwrap();
        assert_eq!(log.decided[1..], [(6, Tag([62; 32]), Bytes::new())]);
        // A second call does not add the decision again.
        let before = log.decided.clone();
        take_for_decided(NODE, &mut log).unwrap();
        assert_eq!(log.decided, before);
        log.notes.push((7, Bytes::from_static(b"?")));
        assert!(take_for_decided(NODE, &mut log).unwrap_err().to_string().contains("journal"));
    }
}
