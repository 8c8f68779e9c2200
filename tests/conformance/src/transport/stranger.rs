//! Nodes of other clusters.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::Channel;

use super::factory::TransportFactory;
use super::fixture::Fixture;
use super::recorder::Recorder;
use crate::eventually::within;

/// No event shows that a message will never arrive, so the stranger tries this often.
const ATTEMPTS: usize = 100;
const PAUSE: Duration = Duration::from_millis(20);

/// A [stranger](super::Network::stranger) with the id of a stopped peer delivers no message.
pub async fn node_of_another_cluster_is_refused<F: TransportFactory>(factory: &F) {
    // A transport may let only the lower id dial, or only the higher.
    for (node, peer) in [(0, 1), (1, 0)] {
        let fixture = Fixture::open("node_of_another_cluster_is_refused", factory, 2).await;
        within(&fixture.clause("close returns"), fixture.transports[peer].close()).await;
        let Some(stranger) = fixture.network.stranger(fixture.id(peer), fixture.id(node)).await
        else {
            eprintln!("{}", fixture.clause("not checked, because `Network::stranger` gives none"));
            return fixture.close().await;
        };
        stranger.receive(Arc::new(Recorder::default()));
        for _ in 0..ATTEMPTS {
            let _ = stranger.send(fixture.id(node), Channel::Requests, Bytes::from_static(b"?"));
            tokio::time::sleep(PAUSE).await;
            let clause = fixture.clause("a node of another cluster must be refused");
            assert!(fixture.recorders[node].senders().is_empty(), "{clause}");
        }
        within(&fixture.clause("close returns"), stranger.close()).await;
        fixture.close().await;
    }
}
