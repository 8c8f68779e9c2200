//! Peer states, partitions and shutdown.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{Channel, PeerState, SendError};

use super::factory::TransportFactory;
use super::fixture::Fixture;
use super::numbered::{number, numbered};
use crate::eventually::{eventually, within};

/// `peers` lists the other nodes and their connection states by id. State changes are announced.
pub async fn peers_are_listed_and_announced<F: TransportFactory>(factory: &F) {
    let fixture = Fixture::open("peers_are_listed_and_announced", factory, 3).await;
    for node in 0..3 {
        let listed: Vec<_> =
            fixture.transports[node].peers().into_iter().map(|(peer, _)| peer).collect();
        let mut others: Vec<_> =
            (0..3).filter(|other| *other != node).map(|other| fixture.id(other)).collect();
        others.sort();
        assert_eq!(
            listed, others,
            "{}: peers() lists the other nodes, in the order of their ids, without the local node",
            fixture.case
        );
    }
    let lost = fixture.clause("a peer that cannot be reached is announced as Connecting");
    let back = fixture.clause("a peer that can be reached again is announced as Connected");
    // Announcements are asynchronous, and rapid changes may be coalesced.
    for (node, peer) in [(0, 1), (1, 0)] {
        let last = || fixture.recorders[node].announced(fixture.id(peer)).pop();
        eventually(&back, || last() == Some(PeerState::Connected)).await;
    }
    fixture.network.cut(fixture.id(0), fixture.id(1)).await;
    for (node, peer) in [(0, 1), (1, 0)] {
        let last = || fixture.recorders[node].announced(fixture.id(peer)).pop();
        eventually(&lost, || matches!(last(), Some(PeerState::Connecting { .. }))).await;
        assert!(
            matches!(fixture.state(node, peer), Some(PeerState::Connecting { .. })),
            "{}: peers() agrees with what was announced",
            fixture.case
        );
        assert_eq!(
            fixture.state(node, 2),
            Some(PeerState::Connected),
            "{}: a partition does not change the state of other peers",
            fixture.case
        );
    }
    fixture.network.heal(fixture.id(0), fixture.id(1)).await;
    for (node, peer) in [(0, 1), (1, 0)] {
        let last = || fixture.recorders[node].announced(fixture.id(peer)).pop();
        eventually(&back, || last() == Some(PeerState::Connected)).await;
        fixture.connected(node, peer).await;
    }
    fixture.close().await;
}

/// No message crosses a blocked link, and transports reconnect on their own once it is restored.
pub async fn transport_reconnects_after_a_partition<F: TransportFactory>(factory: &F) {
    let fixture = Fixture::open("transport_reconnects_after_a_partition", factory, 3).await;
    let (a, b) = (fixture.id(0), fixture.id(1));
    for _ in 0..3 {
        fixture.network.cut(a, b).await;
        // The receiver may still be processing a message that arrived before the partition.
        let lost = fixture.clause("a blocked link is detected");
        eventually(&lost, || fixture.state(0, 1) != Some(PeerState::Connected)).await;
        eventually(&lost, || fixture.state(1, 0) != Some(PeerState::Connected)).await;
        let before = fixture.recorders[1].calls();
        for channel in Channel::ALL {
            match fixture.transports[0].send(b, channel, Bytes::from_static(b"into the cut")) {
                Ok(()) | Err(SendError::QueueFull) => {}
                Err(error) => {
                    panic!("{}: send must accept an unreachable peer; got: {error}", fixture.case)
                }
            }
        }
        // Wait for a delivery on another link, to give these messages time to arrive.
        let count = fixture.recorders[2].count(a, Channel::Control);
        fixture.send(0, 2, Channel::Control, numbered(0, 8)).await;
        fixture.arrived(2, 0, Channel::Control, count + 1).await;
        assert_eq!(
            fixture.recorders[1].calls(),
            before,
            "{}: no message crosses a blocked link",
            fixture.case
        );

        fixture.network.heal(a, b).await;
        for channel in Channel::ALL {
            fixture.carries(0, 1, channel).await;
            fixture.carries(1, 0, channel).await;
        }
    }
    fixture.close().await;
}

/// A partition may lose messages, but never duplicates or reorders them.
pub async fn partition_never_duplicates_messages<F: TransportFactory>(factory: &F) {
    const ROUNDS: u64 = 10;
    const IN_ROUND: u64 = 200;
    let fixture = Fixture::open("partition_never_duplicates_messages", factory, 2).await;
    let (a, b) = (fixture.id(0), fixture.id(1));
    for round in 0..ROUNDS {
        for i in 0..IN_ROUND {
            let message = numbered(round * IN_ROUND + i, 500);
            // Ignore a full queue: the partition could lose the message anyway.
            let _ = fixture.transports[0].send(b, Channel::Entries, message);
            if i == IN_ROUND / 4 {
                // Ensure that some messages arrive before the partition; others will be in flight.
                fixture.carries(0, 1, Channel::Entries).await;
            }
            if i == IN_ROUND / 2 {
                fixture.network.cut(a, b).await;
            }
        }
        fixture.network.heal(a, b).await;
        fixture.carries(0, 1, Channel::Entries).await;
    }
    let got = fixture.recorders[1].messages(a, Channel::Entries);
    let numbers: Vec<_> = got.iter().filter(|m| *m != "marker").map(number).collect();
    let whole: Option<Vec<_>> = numbers.into_iter().collect();
    let Some(numbers) = whole else {
        panic!("{}: a message arrives whole or not at all", fixture.case)
    };
    let once: BTreeSet<_> = numbers.iter().collect();
    assert_eq!(
        once.len(),
        numbers.len(),
        "{}: a message must arrive at most once, even across reconnects",
        fixture.case
    );
    assert!(
        numbers.is_sorted(),
        "{}: a channel must preserve message order across reconnects",
        fixture.case
    );
    fixture.close().await;
}

/// Closing stops all activity and is idempotent. Later sends fail with `Closed`.
pub async fn closed_transport_refuses_sends<F: TransportFactory>(factory: &F) {
    let fixture = Fixture::open("closed_transport_refuses_sends", factory, 3).await;
    let (a, b) = (fixture.id(0), fixture.id(1));
    // A receiver that is stalled in a message must not block `close`.
    fixture.recorders[1].stall(a, Channel::Entries);
    fixture.send(0, 1, Channel::Entries, numbered(0, 100)).await;
    let begun = fixture.clause("a message reaches its receiver");
    eventually(&begun, || fixture.recorders[1].calls() > 0).await;

    let clause = fixture.clause("close returns, also when called twice at once");
    let closing = &fixture.transports[1];
    within(&clause, async { tokio::join!(closing.close(), closing.close()) }).await;
    within(&fixture.clause("close may be called again"), closing.close()).await;
    for channel in Channel::ALL {
        assert_eq!(
            closing.send(a, channel, Bytes::from_static(b"late")),
            Err(SendError::Closed),
            "{}: a send after close is refused as Closed",
            fixture.case
        );
    }
    assert_eq!(
        Arc::strong_count(&fixture.recorders[1]),
        1,
        "{}: close must drop the receiver",
        fixture.case
    );

    let calls = fixture.recorders[1].calls();
    let lost = fixture.clause("the peers of a closed transport notice that it is gone");
    eventually(&lost, || fixture.state(0, 1) != Some(PeerState::Connected)).await;
    match fixture.transports[0].send(b, Channel::Control, Bytes::from_static(b"anyone?")) {
        Ok(()) | Err(SendError::QueueFull) => {}
        Err(error) => {
            panic!("{}: send must accept a disconnected peer; got: {error}", fixture.case)
        }
    }
    // The other nodes keep working.
    fixture.send(0, 2, Channel::Control, numbered(0, 8)).await;
    fixture.arrived(2, 0, Channel::Control, 1).await;
    assert_eq!(
        fixture.recorders[1].calls(),
        calls,
        "{}: no message may arrive after close returns",
        fixture.case
    );
    fixture.close().await;
}
