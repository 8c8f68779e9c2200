//! Handles two processes that run as the same node, such as a cloned machine and its original.
//!
//! Each peer keeps the process that it is connected to, and refuses the other (`contact.rs`). The
//! refused process keeps dialling. It cannot tell whether it is the copy, or whether the connected
//! process has just crashed, so it never gives up.
//!
//! Two processes must not share the peers between them, because each would vote as the node. A
//! refused process therefore stays away from its other peers too, if it can believe the refusal.

use crate::contact::Wait;
use crate::node::Node;
use crate::peer::Peer;
use crate::protocol::CloseCode;

/// Returns why this process must not connect to `peer` now.
pub(crate) fn reason_to_wait(node: &Node, peer: &Peer) -> Option<String> {
    let mut others = node.peers().into_values().filter(|other| other.id != peer.id);
    let other = others.find(|other| other.contact(|contact| contact.refused().is_some()))?;
    node.trusts_peers().then(|| waits_for(node, &other))
}

/// Closes the connections that this process has made just before `peer` refused it.
pub(crate) fn close_new_connections(node: &Node, peer: &Peer) {
    if node.trusts_peers() {
        let since = node.now().saturating_sub(node.limits.handshake_timeout);
        for other in node.peers().into_values() {
            other.close_if_newer(since, CloseCode::Superseded, &waits_for(node, peer));
        }
    }
}

fn waits_for(node: &Node, peer: &Peer) -> String {
    format!("this process waits while {} is connected to another process of {}", peer.id, node.id)
}

/// Describes a node that runs twice: this one, or a peer.
pub(crate) fn describe(node: &Node) -> Option<String> {
    let (me, limits) = (node.id, &node.limits);
    // The connection of a crashed process has timed out by then.
    let proves_life =
        |wait: &Wait| wait.last - wait.first > limits.idle_timeout + 2 * limits.keep_alive;
    let is_recent = |wait: &Wait| node.now() < wait.last + limits.idle_timeout;
    node.peers().into_values().find_map(|peer| {
        let (id, (refused, rival)) = (peer.id, peer.contact(|it| (it.refused(), it.rival())));
        if refused.is_some_and(|wait| proves_life(&wait)) {
            return Some(format!(
                "{id} is connected to another process of {me}, so this one waits"
            ));
        }
        let from = rival.filter(|rival| proves_life(&rival.wait) && is_recent(&rival.wait))?.from;
        Some(format!("a second process of {id} dials from {from}, and is refused"))
    })
}
