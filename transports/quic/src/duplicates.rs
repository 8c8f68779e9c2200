//! Handles two processes that run as the same node, such as a cloned machine and its original.
//!
//! Each peer keeps the process that it is connected to, and refuses the other (`contact.rs`). The
//! refused process keeps dialling, because the connected one may have just crashed.
//!
//! Only one process may vote as the node. If peers are trusted not to be Byzantine, the refused
//! process therefore also restricts itself:
//!
//! - While one peer refuses it, it makes no new connection to the other peers.
//! - Once the connected process has proved to be alive, the refused process never connects, because
//!   its data lacks what the connected process has acknowledged since. This state is not persisted,
//!   so an operator can choose the refused process by restarting it.

use quorate_replicator::NodeId;

use crate::contact::Refusal;
use crate::node::Node;
use crate::peer::Peer;
use crate::protocol::CloseCode;

/// Returns why this process must not connect to `peer` now, or `None` if it may.
///
/// It must not if it is a known duplicate, or if a different, trusted peer has refused it in favour
/// of another process of this node.
pub(crate) fn reason_to_wait(node: &Node, peer: &Peer) -> Option<String> {
    if let Some(witness) = node.duplicate_at.get() {
        return Some(stays_away(node, *witness));
    }
    let mut others = node.peers().into_values().filter(|other| other.id != peer.id);
    let other = others.find(|other| other.contact(|contact| contact.refused().is_some()))?;
    node.trusts_peers().then(|| waits(node, other.id))
}

/// Returns why this process must stop dialling `peer`, if it is a known duplicate. It still dials
/// the peers that refuse it, so that they keep reporting the duplicate in their status.
pub(crate) fn reason_not_to_dial(node: &Node, peer: &Peer) -> Option<String> {
    let witness = node.duplicate_at.get()?;
    peer.contact(|contact| contact.refused().is_none()).then(|| stays_away(node, *witness))
}

/// Handles a refusal by `peer`, which is connected to another process of this node.
///
/// If peers are trusted, this closes the connections that were established within the last
/// handshake timeout, and may mark this process as a duplicate until it restarts.
pub(crate) fn give_way(node: &Node, peer: &Peer, refusal: Refusal) {
    if !node.trusts_peers() {
        return;
    }
    // Connections made since then may have raced with the refused dial.
    let (peers, since) = (node.peers(), node.now().saturating_sub(node.limits.handshake_timeout));
    // A process that is still connected to other peers may be the original, so do not mark it as
    // the duplicate.
    let is_kept = peers.values().any(|other| other.contact(|contact| contact.is_linked()));
    if refusal == Refusal::Duplicate && !is_kept {
        node.duplicate_at.get_or_init(|| peer.id);
    }
    for other in peers.values() {
        other.close_if_newer(since, CloseCode::Superseded, &waits(node, peer.id));
    }
}

/// The message for a process that `peer` refuses for now, in favour of another one of this node.
fn waits(node: &Node, peer: NodeId) -> String {
    format!("{peer} is connected to another process of {}, so this one waits", node.id)
}

/// The message for a known duplicate, which stays disconnected until it restarts. `witness` is the
/// peer that has seen the other process alive.
fn stays_away(node: &Node, witness: NodeId) -> String {
    format!("{witness} has seen another process of {} run, so this one waits for good", node.id)
}

/// Returns a message for the status if this node or a peer runs in two processes at once.
pub(crate) fn describe(node: &Node) -> Option<String> {
    if let Some(witness) = node.duplicate_at.get() {
        return Some(stays_away(node, *witness));
    }
    node.peers().into_values().find_map(|peer| {
        let (id, (refused, rival)) = (peer.id, peer.contact(|it| (it.refused(), it.rival())));
        // The peer has refused this process, because another live process of this node is
        // connected.
        if refused == Some(Refusal::Duplicate) {
            return Some(waits(node, id));
        }
        // Or this node refuses a second process of the peer. Report that while it keeps dialling.
        let rival = rival.filter(|rival| rival.refusal == Refusal::Duplicate)?;
        (node.now() < rival.last + node.limits.idle_timeout)
            .then(|| format!("a second process of {id} dials from {}, and is refused", rival.from))
    })
}
