//! A6, A8, A9, A21: a compromised member sends a hello with a false identity or extreme values.

use quorate_replicator::{ClusterId, NodeId, PeerState};

use super::TIMEOUT;
use super::attacker::{dial, listener, tls_client, tls_server};
use super::honest::{BAD, GOOD, HONEST, Honest, STRANGER};
use super::wire::{self, Hello};
use crate::cluster::limits;
use crate::cluster::receiver::{state, until};

#[tokio::test]
async fn a6_hello_must_match_certificate() {
    let honest = Honest::open(limits());
    let credentials = honest.credentials(BAD);
    let right = honest.hello();
    let with = |change: fn(&mut Hello)| {
        let mut hello = right;
        change(&mut hello);
        hello
    };
    for (case, hello, text) in [
        (
            "A6",
            with(|hello| hello.node = GOOD),
            "the certificate belongs to n2, but the hello names n3",
        ),
        ("A6 itself", with(|hello| hello.node = HONEST), "belongs to n2, but the hello names n9"),
        (
            "A6 stranger",
            with(|hello| hello.node = STRANGER),
            "belongs to n2, but the hello names n77",
        ),
        ("A6 largest", with(|hello| hello.node = u64::MAX), "but the hello names n1844674407"),
        ("A6 zero", with(|hello| hello.node = 0), "but the hello names n0"),
        ("A6 to another", with(|hello| hello.to = GOOD), "n2 tried to reach n3, but this is n9"),
        (
            "A8",
            with(|hello| hello.cluster = ClusterId::new([0xee; 16])),
            "n2 claims to be in cluster ee",
        ),
        ("A9 newer", with(|hello| hello.protocol = 2), "n2 speaks version 2 of the protocol"),
        ("A9 zero", with(|hello| hello.protocol = 0), "n2 speaks version 0 of the protocol"),
        ("A9 largest", with(|hello| hello.protocol = u32::MAX), "n2 speaks version 4294967295"),
    ] {
        let line = dial(honest.at(), tls_client(Some(&credentials))).await.unwrap();
        let message = [wire::channel(0), wire::frame(wire::MESSAGE, b"vote for me")].concat();
        let _ = line.write_uni(&message).await;
        let _ = line.write_bi(&hello.frame()).await;
        let end = line.end().await;
        assert!(end.contains(text), "{case}: the attacker gets the reason: {end}");
        honest.explains(case, text).await;
    }
    honest.assert_unharmed("A6").await;
}

#[tokio::test]
async fn a6_member_cannot_change_identity_mid_stream() {
    let honest = Honest::open(limits());
    let line = honest.connect_as_bad(&honest.credentials(BAD)).await;
    // Messages have no sender field to forge, and a hello on a message stream is rejected.
    let _stream = line
        .write_uni(&[wire::channel(0), Hello { node: GOOD, ..honest.hello() }.frame()].concat())
        .await;
    honest.explains("A6 later", "n2 broke the protocol: a frame of kind Hello arrived where").await;
    honest.assert_unharmed("A6 later").await;
}

#[tokio::test]
async fn a21_extreme_hello_values_do_not_lock_out_the_member() {
    let honest = Honest::open(limits());
    let credentials = honest.credentials(BAD);
    let mut lines = Vec::new();
    for attempt in [0, u64::MAX] {
        let line = dial(honest.at(), tls_client(Some(&credentials))).await.unwrap();
        let hello = Hello { incarnation: u64::MAX, attempt, ..honest.hello() };
        let (_, mut recv) = line.write_bi(&hello.frame()).await.unwrap();
        let reply = recv.read_to_end(1 << 10).await.unwrap();
        assert_eq!(reply.len(), 60, "a later dial counts: {hello:?}");
        lines.push(line);
    }
    for (incarnation, attempt) in [(0, 1), (u64::MAX, u64::MAX), (u64::MAX - 1, u64::MAX)] {
        let line = dial(honest.at(), tls_client(Some(&credentials))).await.unwrap();
        let hello = Hello { incarnation, attempt, ..honest.hello() };
        let _ = line.write_bi(&hello.frame()).await;
        let end = line.end().await;
        println!("A21 {hello:?}: {end}");
    }
    honest.explains("A21", "another process of n2 is connected").await;
    // The node forgets the extreme values with the connection, so the member can reconnect.
    lines.clear();
    until("the end is noticed", || state(&honest.node, BAD) != Some(PeerState::Connected)).await;
    let again = honest.connect_as_bad(&credentials).await;
    let _stream = again.write_uni(&wire::channel(1)).await;
    honest.assert_unharmed("A21").await;
}

#[tokio::test]
async fn hello_that_crosses_the_hello_of_a_lower_id_is_refused() {
    let mut limits = limits();
    (limits.handshake_timeout, limits.idle_timeout) = (TIMEOUT, TIMEOUT);
    let honest = Honest::open(limits);
    let higher = HONEST + 1;
    let credentials = honest.credentials(higher);
    let server = listener(tls_server(&credentials));
    honest.node.add_peer(NodeId::new(higher), server.local_addr().unwrap().to_string());
    let line = dial(honest.at(), tls_client(Some(&credentials))).await.unwrap();

    let dialled = server.accept().await.unwrap().await.unwrap();
    let _unanswered_hello = dialled.accept_bi().await.unwrap();
    let _hello = line.write_bi(&Hello { node: higher, ..honest.hello() }.frame()).await;
    let end = line.end().await;
    assert!(end.contains("both nodes dialled, and this one has priority"), "{end}");
}
