//! Adds what the host knows about each peer to the status that the engine reports.

use quorate_replicator::{GroupId, GroupStatus, NodeId, PeerState, PeerStatus};

use crate::peers::snapshots::Snapshots;

/// Appends the connection state and snapshot progress to the engine's note on each peer.
pub(crate) fn add(
    groups: &mut [GroupStatus],
    states: &[(NodeId, PeerState)],
    snapshots: &Snapshots,
) {
    for group in groups {
        for peer in &mut group.peers {
            add_to_peer(group.group, peer, states, snapshots);
        }
    }
}

fn add_to_peer(
    group: GroupId,
    peer: &mut PeerStatus,
    states: &[(NodeId, PeerState)],
    snapshots: &Snapshots,
) {
    let mut notes = Vec::new();
    if !peer.note.is_empty() {
        notes.push(std::mem::take(&mut peer.note));
    }
    if let Some((_, PeerState::Connecting { reason })) =
        states.iter().find(|(node, _)| *node == peer.node)
    {
        let reason = reason.as_deref().unwrap_or("still connecting");
        notes.push(format!("not connected: {reason}"));
    }
    let transfers = snapshots.progress(group).into_iter();
    notes.extend(transfers.filter(|it| it.peer == peer.node).map(|it| it.to_string()));
    let problem = snapshots.problem(group, peer.node);
    notes.extend(problem.map(|why| format!("the last snapshot did not arrive: {why}")));
    peer.note = notes.join("; ");
}
