//! A compromised client impersonates others, sends invalid frames, or uses peer-only features.

use quorate_replicator::ClusterId;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_transport_quic::LaneError;
use rcgen::ExtendedKeyUsagePurpose as Usage;

use super::attacker::{Credentials, Line, dial, listener, tls_client, tls_server};
use super::honest::{BAD, Honest};
use super::wire;
use crate::cluster::clients::Echo;
use crate::cluster::receiver::until;
use crate::cluster::{Cluster, limits};

/// Returns valid credentials for the client `ops`.
fn credentials(honest: &Honest, cluster: ClusterId) -> Credentials {
    let claim = honest.claim(BAD).with(|claim| {
        claim.uris = vec![format!("quorate://{cluster}/client/ops")];
        claim.usages = vec![Usage::ClientAuth];
    });
    claim.signed_by(&honest.signer())
}

/// Dials, sends `greeting` as the hello, and returns the close reason.
async fn greets(honest: &Honest, credentials: &Credentials, greeting: &[u8]) -> String {
    let line = dial(honest.at(), tls_client(Some(credentials))).await.unwrap();
    if let Some((mut send, _recv)) = line.write_bi(greeting).await {
        let _ = send.finish();
        return line.end().await;
    }
    line.end().await
}

/// Connects as the client, and completes the hello exchange.
async fn joined(honest: &Honest, credentials: &Credentials) -> Line {
    let line = dial(honest.at(), tls_client(Some(credentials))).await.unwrap();
    let hello = wire::client_hello(1, honest.cluster.id, b"ops");
    let (mut send, mut recv) = line.write_bi(&hello).await.unwrap();
    send.finish().unwrap();
    let reply = tokio::time::timeout(super::TIMEOUT, recv.read_to_end(1 << 10)).await.unwrap();
    assert_eq!(reply.unwrap().len(), 48, "the client is greeted before it does anything");
    line
}

#[tokio::test]
async fn client_with_false_hello_is_refused() {
    let honest = Honest::open(limits());
    let echo = Echo::at(&honest.node);
    let cluster = honest.cluster.id;
    let credentials = credentials(&honest, cluster);
    let hello = |name: &[u8]| wire::client_hello(1, cluster, name);
    let unreadable = "client ops sent no valid hello: a frame of kind ClientHello cannot be read";
    for (greeting, text) in [
        (honest.hello().frame(), "client ops cannot connect as a node"),
        (hello(b"root"), "the certificate belongs to client ops, but the hello names client root"),
        (hello(b"OPS"), "belongs to client ops, but the hello names client OPS"),
        (hello(b"a b"), unreadable),
        (hello(b"\x1b[2J"), unreadable),
        (hello(b"\xff\xfe"), unreadable),
        (hello(&[]), "has 20 bytes, which is an invalid length"),
        (hello(&[b'a'; 65]), "has 85 bytes, which is an invalid length"),
        (
            wire::client_hello(1, ClusterId::new([0xee; 16]), b"ops"),
            "client ops claims to be in cluster ee",
        ),
        (wire::client_hello(2, cluster, b"ops"), "client ops speaks version 2 of the protocol"),
        (wire::client_hello(u32::MAX, cluster, b"ops"), "speaks version 4294967295"),
        (wire::frame(wire::MESSAGE, b"m"), "a frame of kind Message arrived where ClientHello"),
        (wire::frame(wire::WELCOME, &[0; 40]), "a frame of kind Welcome arrived where ClientHello"),
        // The node rejects the header without waiting for the large body.
        (
            [wire::head(wire::MESSAGE, MESSAGE_BYTES_MAX as u32), vec![0; 4]].concat(),
            "a frame of kind Message arrived where ClientHello",
        ),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "does not exist"),
        (hello(b"ops")[..20].to_vec(), "the stream ends in the middle of a frame"),
    ] {
        let end = greets(&honest, &credentials, &greeting).await;
        assert!(end.contains(text), "expected {text:?} in {end:?}");
        honest.explains("greeting", text).await;
    }
    // A node cannot connect as a client, nor can a client of another cluster.
    let end = greets(&honest, &honest.credentials(BAD), &hello(b"n2")).await;
    assert!(end.contains("a frame of kind ClientHello arrived where Hello was expected"), "{end}");
    let elsewhere = ClusterId::new([0xee; 16]);
    let end = greets(&honest, &self::credentials(&honest, elsewhere), &hello(b"ops")).await;
    let text = format!("the certificate of ops is for cluster {elsewhere}, not for cluster");
    assert!(end.contains(&text), "{end}");
    honest.explains("another cluster", &text).await;
    assert_eq!(echo.served.load(std::sync::atomic::Ordering::SeqCst), 0);
    assert!(honest.node.status().clients.is_empty());
    honest.assert_unharmed("greetings of clients").await;
}

#[tokio::test]
async fn invalid_frame_on_lane_closes_connection() {
    let honest = Honest::open(limits());
    let echo = Echo::at(&honest.node);
    let credentials = credentials(&honest, honest.cluster.id);
    let head = |kind, bytes| [wire::head(kind, bytes), vec![0; 4]].concat();
    let whole = wire::frame(wire::MESSAGES, b"\x03\0abc\0\0\x01\0d");
    let mut cases = vec![
        (head(wire::MESSAGE, MESSAGE_BYTES_MAX as u32 + 1), "bytes, which is an invalid length"),
        (head(wire::MESSAGE, 0xff_ffff), "has 16777215 bytes, which is an invalid length"),
        (head(wire::MESSAGES, (4 << 10) + 1), "has 4097 bytes, which is an invalid length"),
        (head(0, 1), "a frame of kind 0 does not exist"),
        (wire::frame(wire::MESSAGES, b"\xff\xffabc"), "Messages cannot be read"),
        (wire::frame(wire::MESSAGES, b"\x01\0a\x09"), "Messages cannot be read"),
        (wire::offer(7, 7, b"head"), "a frame of kind BulkOffer arrived where Message"),
        (wire::channel(0), "a frame of kind Channel arrived where Message"),
        (honest.hello().frame(), "a frame of kind Hello arrived where Message"),
        (wire::client_hello(1, honest.cluster.id, b"ops"), "ClientHello arrived where Message"),
        (head(wire::MESSAGE, 100), "the stream ends in the middle of a frame"),
    ];
    for cut in [1, 7, 8, whole.len() - 1] {
        cases.push((whole[..cut].to_vec(), "the stream ends in the middle of a frame"));
    }
    for bit in [64, 80, whole.len() * 8 - 1] {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        cases.push((flipped, "the checksum of a frame of kind Messages is wrong"));
    }
    for (bytes, text) in cases {
        let line = joined(&honest, &credentials).await;
        // A valid frame before the invalid one is delivered.
        let (mut send, mut recv) = line.write_bi(&whole).await.unwrap();
        recv.read_chunk(1 << 10, true).await.unwrap().unwrap();
        let _ = send.write_all(&bytes).await;
        let _ = send.finish();
        let end = line.end().await;
        assert!(end.contains("client ops broke the protocol"), "{end}");
        assert!(end.contains(text), "expected {text:?} in {end:?}");
        honest.explains("lane", text).await;
    }
    until("nothing is served any more", || echo.serving() == 0).await;
    until("no client remains", || honest.node.status().clients.is_empty()).await;
    honest.assert_unharmed("lanes").await;
}

#[tokio::test]
async fn a_client_has_no_channel() {
    let honest = Honest::open(limits());
    let _echo = Echo::at(&honest.node);
    let credentials = credentials(&honest, honest.cluster.id);
    for channel in 0..3 {
        let line = joined(&honest, &credentials).await;
        let message = [wire::channel(channel), wire::frame(wire::MESSAGE, b"vote")].concat();
        let _stream = line.write_uni(&message).await;
        let end = line.end().await;
        let text = "client ops broke the protocol: it opened a unidirectional stream";
        assert!(end.contains(text), "{end}");
        honest.explains("channel", text).await;
    }
    honest.assert_unharmed("channels").await;
}

#[tokio::test]
async fn a_client_is_served_no_more_lanes_than_it_may_have() {
    let mut limits = limits();
    limits.client_lanes_max = 2;
    let honest = Honest::open(limits);
    let echo = Echo::at(&honest.node);
    let line = joined(&honest, &credentials(&honest, honest.cluster.id)).await;
    // Before its hello, the client got the stream credit of a peer.
    let message = wire::frame(wire::MESSAGE, b"m");
    let mut lanes = Vec::new();
    for _ in 0..4 {
        lanes.push(line.write_bi(&message).await.unwrap());
    }
    for served in 0..4 {
        let (mut send, mut recv) = lanes.remove(0);
        recv.read_chunk(1 << 10, true).await.unwrap().unwrap();
        assert!(echo.serving() <= 2, "{} lanes are served at once", echo.serving());
        send.finish().unwrap();
        recv.read_to_end(1 << 10).await.unwrap();
        let all = echo.served.load(std::sync::atomic::Ordering::SeqCst);
        assert!(all <= served + 3, "{all} lanes were served when {served} had ended");
    }
    drop(line);
    until("no client remains", || honest.node.status().clients.is_empty()).await;
    honest.assert_unharmed("too many lanes").await;
}

#[tokio::test]
async fn a_client_that_stops_in_the_middle_of_a_message_is_cut_off() {
    let mut limits = limits();
    limits.stall_timeout = std::time::Duration::from_millis(300);
    let honest = Honest::open(limits);
    let _echo = Echo::at(&honest.node);
    let line = joined(&honest, &credentials(&honest, honest.cluster.id)).await;
    let mut message = wire::frame(wire::MESSAGE, &[7; 1000]);
    message.truncate(500);
    let _streams = line.write_bi(&message).await;
    let end = line.end().await;
    assert!(end.contains("no data arrived for 300ms in the middle of a frame"), "{end}");
    honest.explains("stall", "limits.stall_timeout").await;
    honest.assert_unharmed("stall").await;
}

/// Dials a fake node that replies with `answer`, and returns the client's error message.
async fn answered(cluster: &Cluster, credentials: &Credentials, answer: Vec<u8>) -> String {
    let attacker = listener(tls_server(credentials));
    let at = attacker.local_addr().unwrap().to_string();
    let serving = tokio::spawn(async move {
        while let Some(incoming) = attacker.accept().await {
            let Ok(connection) = incoming.await else { continue };
            if let Ok((mut send, _recv)) = connection.accept_bi().await {
                let _ = send.write_all(&answer).await;
                let _ = send.finish();
                connection.closed().await;
            }
        }
    });
    let client = cluster.client("ops");
    let text = client.connect(&at).await.unwrap_err().to_string();
    client.close().await;
    serving.abort();
    text
}

#[tokio::test]
async fn client_connects_only_to_authentic_nodes() {
    let honest = Honest::open(limits());
    let cluster = &honest.cluster;
    let welcome = |node| wire::welcome(1, cluster.id, node, 5, 16);
    let node = honest.credentials(BAD);
    for (answer, expected) in [
        (welcome(3), "the certificate belongs to n2, but the hello names n3"),
        (wire::welcome(9, cluster.id, BAD, 5, 16), "n2 speaks version 9 of the protocol"),
        (
            wire::welcome(1, ClusterId::new([0xee; 16]), BAD, 5, 16),
            "n2 claims to be in cluster eeeeee",
        ),
        (
            honest.hello().frame(),
            "sent no valid hello: a frame of kind Hello arrived where Welcome",
        ),
        (
            welcome(BAD)[..30].to_vec(),
            "sent no valid hello: the stream ends in the middle of a frame",
        ),
        (vec![0xff; 100], "sent no valid hello: a frame of kind 255 does not exist"),
    ] {
        let text = answered(cluster, &node, answer).await;
        assert!(text.contains(expected), "expected {expected:?} in {text:?}");
    }
    // A client certificate cannot stand in for a node's, even with the `serverAuth` usage.
    let claim = honest.claim(BAD).with(|claim| {
        claim.uris = vec![format!("quorate://{}/client/eve", cluster.id)];
    });
    let eve = claim.signed_by(&honest.signer());
    let text = answered(cluster, &eve, welcome(BAD)).await;
    assert!(text.contains("a node was dialled, and the client eve answered"), "{text}");
    // Neither can a self-signed or an expired certificate.
    let text = answered(cluster, &honest.claim(BAD).signed_by_itself(), welcome(BAD)).await;
    assert!(text.contains("signed by another CA"), "{text}");
    let expired = honest.claim(BAD).with(|claim| claim.holds = (-600, -60));
    let text = answered(cluster, &expired.signed_by(&honest.signer()), welcome(BAD)).await;
    assert!(text.contains("n2's certificate expired"), "{text}");
    honest.assert_unharmed("answers").await;
}

#[tokio::test]
async fn invalid_frame_from_node_fails_lane_permanently() {
    let honest = Honest::open(limits());
    let welcome = wire::welcome(1, honest.cluster.id, BAD, 5, 16);
    let attacker = listener(tls_server(&honest.credentials(BAD)));
    let at = attacker.local_addr().unwrap().to_string();
    // The bytes after the invalid length would parse as a message.
    let frames = wire::frame(wire::MESSAGES, b"\xff\xff\x01\0a");
    let serving = tokio::spawn(async move {
        let connection = attacker.accept().await.unwrap().await.unwrap();
        for answer in [welcome, frames] {
            let (mut send, _recv) = connection.accept_bi().await.unwrap();
            send.write_all(&answer).await.unwrap();
            let _ = send.finish();
        }
        connection.closed().await.to_string()
    });
    let client = honest.cluster.client("ops");
    let link = client.connect(&at).await.unwrap();
    let (mut sender, mut receiver) = link.open_lane().await.unwrap().split();
    sender.send(vec!["m".into()]).await.unwrap();
    let error = receiver.next().await.unwrap_err();
    let text = format!("n2 at {at} broke the protocol: a frame of kind Messages cannot be read");
    assert_eq!(error, LaneError::Protocol { problem: text.clone() });
    assert_eq!(receiver.next().await, Err(error), "the error is permanent");
    assert_eq!(link.closed().await, text);
    let told = serving.await.unwrap();
    assert!(told.contains(&text), "the node received: {told}");
    client.close().await;
    honest.assert_unharmed("lanes of a node").await;
}
