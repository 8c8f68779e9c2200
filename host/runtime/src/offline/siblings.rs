//! Creates the state machines of a node's groups.

use quorate_replicator::{GroupId, OpenError, StateMachine};

/// Returns a state machine for each group: `first` and its siblings.
pub(crate) fn machines(
    first: Box<dyn StateMachine>,
    groups: u32,
) -> Result<Vec<Box<dyn StateMachine>>, OpenError> {
    let mut machines = vec![first];
    for number in 1..groups {
        let sibling = machines[0].sibling(GroupId::new(number));
        machines.push(sibling.ok_or_else(|| OpenError::Config {
            problem: format!(
                "the state machine serves one group, but groups = {groups} is configured; set \
                 groups = 1 or implement `StateMachine::sibling`"
            ),
        })?);
    }
    Ok(machines)
}
