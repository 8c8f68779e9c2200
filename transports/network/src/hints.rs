//! Hints to the receiver that a peer's process has died.

use std::sync::Arc;

use crate::names::lookup;
use crate::node::Node;
use crate::peer::{Link, Peer};
use crate::protocol::{CloseCode, ConnectionError};
use crate::resolve::fitting;

/// Watches a connection until it ends, and gives at most one hint.
pub(crate) async fn watch(node: Arc<Node>, peer: Arc<Peer>, link: Arc<Link>) {
    let has_died = tokio::select! {
        biased;
        error = link.connection.closed() => means_death(&node, &peer, error).await,
        () = link.connection.refused() => true,
    };
    if has_died
        && peer.hint_limit(|limit| limit.take(link.incarnation, node.now()))
        && let Some(inbound) = node.inbound()
    {
        inbound.peer_gone(peer.id);
    }
}

async fn means_death(node: &Node, peer: &Peer, error: ConnectionError) -> bool {
    match error {
        // A connection that is merely dropped has this code too, but no reason.
        ConnectionError::Closed { code, reason } => {
            code == CloseCode::Closed as u64 && !reason.is_empty()
        }
        ConnectionError::Reset => {
            let (address, failed) = peer.next_address();
            let found = lookup(&address).await;
            let at = found.and_then(|found| fitting(&found, node.listens_on, failed));
            match (node.endpoint(), at) {
                (Some(endpoint), Ok(at)) => endpoint.was_reset_by_death(at).await,
                _ => false,
            }
        }
        _ => false,
    }
}
