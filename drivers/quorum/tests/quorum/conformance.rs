//! Runs the engine conformance suite against the quorum engine.

use std::sync::Arc;

use quorate_certificate::{
    ChangeProposal, FaultModel, Genesis, Scheme, SigningKey, Validator, ValidatorChange,
};
use quorate_conformance::EngineFactory;
use quorate_conformance::engine::{
    CASES, an_offered_batch_is_decided, engine, lost_state_is_replaced_by_a_snapshot,
};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_replicator::{MemberChange, MemberRole, NodeId};

/// Maximum number of nodes that a case adds.
const NEWCOMERS: u8 = 8;

/// Builds groups with a given size and fault model.
#[derive(Debug)]
struct Factory {
    model: FaultModel,
    nodes: usize,
    keys: Vec<Arc<SigningKey>>,
}

impl Factory {
    fn new(nodes: u8, model: FaultModel) -> Self {
        let key = |number| {
            // The scheme code, followed by the secret.
            let bytes = [vec![1], vec![number; 32]].concat();
            Arc::new(SigningKey::from_bytes(&bytes).unwrap())
        };
        // Include keys for nodes that join later.
        let keys = (1..=nodes + NEWCOMERS).map(key).collect();
        Self { model, nodes: nodes.into(), keys }
    }

    fn genesis(&self) -> Genesis {
        let founders = (1..).zip(&self.keys).take(self.nodes);
        let validators =
            founders.map(|(node, key)| Validator { node, power: 1, key: key.public().clone() });
        Genesis::new([7; 16], self.model, Scheme::Ed25519, 500, validators.collect()).unwrap()
    }
}

impl EngineFactory for Factory {
    type Driver = QuorumDriver;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn driver(&self) -> QuorumDriver {
        let genesis = self.genesis();
        QuorumDriver::with_setups(
            (1..).zip(&self.keys).map(|(node, key)| {
                (NodeId::new(node), Setup::new(genesis.clone(), Arc::clone(key)))
            }),
        )
    }

    fn changes_members(&self) -> bool {
        // Smaller groups cannot replace a validator in one step, and larger ones behave like four.
        self.nodes == 4 && self.model == FaultModel::Byzantine
    }

    fn change(&self, change: MemberChange) -> Option<MemberChange> {
        let add = |node: NodeId, address: String| {
            let key = self.keys.get(node.number() as usize - 1).expect("each node has a key");
            let chain = self.genesis().key_chain();
            let change = ValidatorChange::add(&chain, node.number(), 1, key).unwrap();
            (change, (node, address))
        };
        let remove = |node: NodeId| ValidatorChange::Remove { node: node.number() };
        let (changes, new) = match change {
            MemberChange::Add { node, address, role: MemberRole::Voter } => {
                let (change, new) = add(node, address);
                (vec![change], vec![new])
            }
            MemberChange::Remove { node } => (vec![remove(node)], Vec::new()),
            MemberChange::Replace { old, new, address } => {
                let (change, new) = add(new, address);
                (vec![remove(old), change], vec![new])
            }
            _ => return None,
        };
        let addresses = new.iter().map(|(node, address)| (node.number(), address.clone()));
        let proposal = ChangeProposal::new(changes, addresses.collect()).unwrap();
        Some(MemberChange::Approve { change: proposal.encode(), new })
    }

    fn config(&self) -> QuorumConfig {
        QuorumConfig::default()
    }

    fn seeds(&self) -> u64 {
        quorate_conformance::budget(1, 2, 50)
    }
}

/// Runs the suite. The quick budget runs only two cases, except for the usual cluster size.
fn check(factory: Factory) {
    if quorate_conformance::budget(factory.nodes != 4, false, false) {
        an_offered_batch_is_decided(&factory);
        lost_state_is_replaced_by_a_snapshot(&factory);
    } else {
        assert_eq!(engine(factory), CASES);
    }
}

macro_rules! groups {
    ($($name:ident: $nodes:expr, $model:ident;)*) => {
        $(#[test]
        fn $name() {
            check(Factory::new($nodes, FaultModel::$model));
        })*
    };
}

groups! {
    one_node_passes: 1, Byzantine;
    two_nodes_pass: 2, Byzantine;
    three_nodes_pass: 3, Byzantine;
    four_nodes_pass: 4, Byzantine;
    five_nodes_pass: 5, Byzantine;
    seven_nodes_pass: 7, Byzantine;
    one_node_passes_under_crash_model: 1, Crash;
    two_nodes_pass_under_crash_model: 2, Crash;
    three_nodes_pass_under_crash_model: 3, Crash;
    five_nodes_pass_under_crash_model: 5, Crash;
}
