//! The status and the events of a node for a principal that may not monitor it.
//!
//! Every client needs a status to find the leader. Indexes, counters and hashes would show when
//! others write, and the cause of a fault can quote their data.

use quorate_replicator::{Event, GroupStatus, Health, Role, Status};

const FAULT: &str = "the log of the node names the cause";

/// Keeps only what a client needs to choose a node, and the log time if it may have to sign a
/// session's opening. `log_first` becomes 0, which marks the status as redacted.
///
/// If a group `is_faulted`, the reasons may include the cause.
pub(crate) fn redact(mut status: Status, may_write: bool, is_faulted: bool) -> Status {
    let reason = |reason: String| {
        if is_faulted { format!("a fault has stopped a group; {FAULT}") } else { reason }
    };
    status.health = match status.health {
        Health::Faulted { .. } => Health::Faulted { cause: FAULT.into() },
        Health::Waiting { reason: full } => Health::Waiting { reason: reason(full) },
        health => health,
    };
    for full in std::mem::take(&mut status.groups) {
        let mut group = GroupStatus::new(full.group, full.role);
        group.log_first = 0;
        group.leader = full.leader;
        group.members = full.members;
        group.learners = full.learners;
        group.reason = full.reason.map(reason);
        group.protocol = full.protocol;
        group.timeline = full.timeline;
        // The term of a validator is its height.
        if full.role != Role::Validator {
            group.term = full.term;
        }
        if may_write {
            group.log_time = full.log_time;
        }
        status.groups.push(group);
    }
    status
}

/// Returns an event unless it shows the activity of others.
pub(super) fn redact_event(event: Event) -> Option<Event> {
    match event {
        Event::Ready { .. }
        | Event::Leader { .. }
        | Event::Members { .. }
        | Event::Storage { .. }
        | Event::Missed { .. } => Some(event),
        Event::Faulted { group, .. } => Some(Event::Faulted { group, cause: FAULT.into() }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Durability, GroupId, NodeId};

    use super::*;

    #[test]
    fn cause_of_a_fault_and_checkpoints_stay_private() {
        let (group, cause) = (GroupId::new(0), || "secret".to_owned());
        for health in [Health::Faulted { cause: cause() }, Health::Waiting { reason: cause() }] {
            let mut status = Status::new(NodeId::new(1), "raft", Durability::Disk, health);
            status.groups.push(GroupStatus::new(group, Role::Follower));
            status.groups[0].reason = Some(cause());
            assert!(!format!("{:?}", redact(status, true, true)).contains("secret"));
        }
        let faulted = redact_event(Event::Faulted { group, cause: cause() });
        assert_eq!(faulted, Some(Event::Faulted { group, cause: FAULT.into() }));
        assert_eq!(redact_event(Event::Checkpoint { group, index: 7 }), None);
    }
}
