//! Logs peers that stay unreachable.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{NodeId, PeerState};
use tokio::time::{Instant, timeout};

use crate::peer::{ConnectionState, Peer};

/// Long enough that an ordinary restart of a peer causes no warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// A peer that is down for days must not flood the log.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Warns about each outage of `peer`, until the peer is removed.
pub(crate) async fn log_outages(node: NodeId, peer: Arc<Peer>) {
    let mut connection_state = peer.connection_state();
    let has_ended = |connection_state: &ConnectionState| {
        !matches!(connection_state, ConnectionState::Connecting(_))
    };
    while !peer.is_removed() {
        let began = Instant::now();
        let mut pause = WARN_AFTER;
        while timeout(pause, connection_state.wait_for(has_ended)).await.is_err() {
            let PeerState::Connecting { reason } = peer.peer_state() else { break };
            let reason = reason.as_deref().unwrap_or("no answer yet");
            let (address, seconds) = (peer.address(), began.elapsed().as_secs());
            tracing::warn!(
                %node, peer = %peer.id, %address,
                "unreachable for {seconds} s: {reason}"
            );
            pause = REPEAT_INTERVAL;
        }
        // The peer owns the sender, so waiting cannot fail.
        let _ = connection_state
            .wait_for(|connection_state| !matches!(connection_state, ConnectionState::Connected(_)))
            .await;
    }
}
