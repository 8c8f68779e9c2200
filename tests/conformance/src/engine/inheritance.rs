//! Taking over the state that another driver has decided.

use quorate_driver_api::{Checkpointed, Demand, EngineDriver, Inherited};
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{Index, Recovered};

use super::factory::EngineFactory;
use crate::harness::Group;
use crate::skip::skip_case;

/// The last index that the previous driver decided.
const LAST: Index = 7;

const NODE: NodeId = NodeId::new(1);

/// The number of batches to decide after each start.
const BATCHES: Index = 5;

/// A driver that inherits a state founds a single-node group on it.
///
/// The engine delivers no earlier entries, decides from the next index on, and recovers its
/// decisions after a restart. It then reports that it knows all decided entries. A driver that does
/// not support inheriting must refuse with a reason.
pub fn inherited_state_continues_on_a_single_node<F: EngineFactory>(factory: &F) {
    for seed in 0..factory.seeds() {
        let case = "inherited_state_continues_on_a_single_node";
        let context = format!("{case}: (seed {seed})");
        let inherited = Inherited {
            group: GroupId::new(0),
            node: NODE,
            incarnation: [9; 16],
            index: LAST,
            state: [3; 32],
        };
        let (driver, config) = (factory.driver(), factory.config());
        let founding = match driver.inherit(&config, &inherited) {
            Ok(founding) => founding,
            Err(text) => {
                assert!(!text.is_empty(), "{context} a refusal must give a reason");
                return skip_case(case, &text);
            }
        };
        let mut group = Group::stopped((case, seed), driver, (), 1, 1);
        group.config = config;
        let node = &mut group.host_mut(1).node;
        node.incarnation = inherited.incarnation;
        node.log.durable = Recovered {
            first: LAST + 1,
            reset: Some(LAST),
            state: founding.state,
            ..Recovered::default()
        };
        let checkpoint = Checkpointed { index: LAST, mark: founding.mark, state: inherited.state };
        node.checkpoints.insert(LAST, checkpoint);
        let patience = factory.patience();
        for before in [LAST, LAST + BATCHES] {
            group.start(1);
            let applied = group.host(1).node.running().applied.index;
            assert!(applied >= before, "{context} decided entries must be delivered again");
            for _ in 0..BATCHES {
                let is_wanted =
                    group.run(patience, |it| matches!(it.engine(1).demand(), Demand::Here { .. }));
                assert!(is_wanted, "{context} the engine must demand a batch within {patience:?}");
                group.offer();
            }
            assert!(group.has_delivered_all(1), "{context} proposed batches must be delivered");
            assert_eq!(
                group.status(1).members,
                [NODE],
                "{context} the node must be the only voter"
            );
            let knows = group.engine(1).knows_all();
            assert!(knows.is_ok(), "{context} the engine must know all decided entries: {knows:?}");
        }
    }
}
