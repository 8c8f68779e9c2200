//! Hints to the receiver that a peer's process has died.

use std::convert::Infallible;
use std::sync::Arc;

use crate::hint_limit::PAUSE_MIN;
use crate::names::lookup;
use crate::node::Node;
use crate::peer::{Link, Peer};
use crate::protocol::{CloseCode, ConnectionError};
use crate::resolve::fitting;

/// Watches a connection until it ends.
pub(crate) async fn watch(node: Arc<Node>, peer: Arc<Peer>, link: Arc<Link>) {
    let hint = || {
        if peer.hint_limit(|limit| limit.take(link.incarnation, node.now()))
            && let Some(inbound) = node.inbound()
        {
            inbound.peer_gone(peer.id);
        }
    };
    let error = tokio::select! {
        biased;
        error = link.connection.closed() => error,
        never = hint_at_each(|| link.connection.refused(), hint) => match never {},
    };
    if means_death(&node, &peer, error).await {
        hint();
    }
}

/// A connection can outlive a refusal, such as that of a firewall which is being reloaded.
async fn hint_at_each<F: Future>(refusal: impl Fn() -> F, hint: impl Fn()) -> Infallible {
    loop {
        refusal().await;
        hint();
        tokio::time::sleep(PAUSE_MIN).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn false_hint_is_not_the_last() {
        let hints = std::cell::Cell::new(0);
        let hinting = hint_at_each(|| async {}, || hints.set(hints.get() + 1));
        tokio::time::timeout(PAUSE_MIN * 3 / 2, hinting).await.unwrap_err();
        assert_eq!(hints.get(), 2);
    }
}
