//! Handles two processes that run as the same node, such as a cloned machine and its original.
//!
//! Each peer keeps the process that it is connected to, and refuses the other (`contact.rs`). The
//! refused process keeps dialling, because the connected one may have just crashed.
//!
//! If it can believe the refusal, it does more, because only one process may vote as the node:
//!
//! - While one peer refuses it, it stays away from the others.
//! - Once the connected process has shown that it still runs, the refused one never connects. Its
//!   data lacks what the other has acknowledged since. It stores nothing about that, so a restart
//!   lets an operator choose it.

use quorate_replicator::NodeId;

use crate::contact::Refusal;
use crate::node::Node;
use crate::peer::Peer;
use crate::protocol::CloseCode;

/// Returns why this process must not connect to `peer` now.
pub(crate) fn reason_to_wait(node: &Node, peer: &Peer) -> Option<String> {
    if let Some(witness) = node.duplicate_at.get() {
        return Some(stays_away(node, *witness));
    }
    let mut others = node.peers().into_values().filter(|other| other.id != peer.id);
    let other = others.find(|other| other.contact(|contact| contact.refused().is_some()))?;
    node.trusts_peers().then(|| waits(node, other.id))
}

/// Returns why this process dials `peer` no more. A duplicate still dials those that refuse it, so
/// that they report it.
pub(crate) fn reason_not_to_dial(node: &Node, peer: &Peer) -> Option<String> {
    let witness = node.duplicate_at.get()?;
    peer.contact(|contact| contact.refused().is_none()).then(|| stays_away(node, *witness))
}

/// Follows a refusal by `peer`, and closes the connections that were made just before it.
pub(crate) fn give_way(node: &Node, peer: &Peer, refusal: Refusal) {
    if !node.trusts_peers() {
        return;
    }
    let (peers, since) = (node.peers(), node.now().saturating_sub(node.limits.handshake_timeout));
    // An original that the other peers have kept goes on serving them.
    let is_kept = peers.values().any(|other| other.contact(|contact| contact.is_linked()));
    if refusal == Refusal::Duplicate && !is_kept {
        node.duplicate_at.get_or_init(|| peer.id);
    }
    for other in peers.values() {
        other.close_if_newer(since, CloseCode::Superseded, &waits(node, peer.id));
    }
}

fn waits(node: &Node, peer: NodeId) -> String {
    format!("{peer} is connected to another process of {}, so this one waits", node.id)
}

fn stays_away(node: &Node, witness: NodeId) -> String {
    format!("{witness} has seen another process of {} run, so this one waits for good", node.id)
}

/// Describes a node that runs twice: this one, or a peer.
pub(crate) fn describe(node: &Node) -> Option<String> {
    if let Some(witness) = node.duplicate_at.get() {
        return Some(stays_away(node, *witness));
    }
    node.peers().into_values().find_map(|peer| {
        let (id, (refused, rival)) = (peer.id, peer.contact(|it| (it.refused(), it.rival())));
        if refused == Some(Refusal::Duplicate) {
            return Some(waits(node, id));
        }
        let rival = rival.filter(|rival| rival.refusal == Refusal::Duplicate)?;
        (node.now() < rival.last + node.limits.idle_timeout)
            .then(|| format!("a second process of {id} dials from {}, and is refused", rival.from))
    })
}
