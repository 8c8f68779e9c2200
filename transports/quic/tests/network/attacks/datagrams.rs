//! A10 and A11: spoofed and replayed packets.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_replicator::{Bytes, Channel, NodeId, PeerState, Transport};
use rustls::server::ProducesTickets;

use super::attacker::{Line, dialler, dials, listener, tls_client, tls_server};
use super::honest::{BAD, GOOD, HONEST, Honest};
use super::initial::{Initial, client_hello, crypto, drain};
use super::wire::Hello;
use crate::cluster::limits;
use crate::cluster::receiver::{Receiver, connected, state, until};

/// How many datagrams to send before draining the replies, so that no socket buffer overflows.
const DRAIN_INTERVAL: usize = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a10_invalid_datagrams_are_not_amplified() {
    let honest = Honest::open(limits());
    let to = honest.at();
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let counted = tokio::task::spawn_blocking(move || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut random = fastrand::Rng::with_seed(seed);
        let plain = [
            &b"GET / HTTP/1.1\r\nHost: quorate\r\n\r\n"[..],
            b"SSH-2.0-OpenSSH_9.9\r\n",
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
            b"",
        ];
        let (mut sent, mut came) = (0, 0);
        for number in 0..20_000 {
            let mut datagram: Vec<u8> = match number % 8 {
                0 => plain[number / 8 % plain.len()].into(),
                _ => (0..random.usize(0..1400)).map(|_| random.u8(..)).collect(),
            };
            match number % 8 {
                // Plausible headers: an Initial packet, an unknown version, an unknown connection.
                1..=3 if datagram.len() > 30 => {
                    datagram[0] |= 0xc0;
                    datagram[1..5].copy_from_slice(&1_u32.to_be_bytes());
                    datagram[5] = 8;
                }
                4 if datagram.len() > 30 => (datagram[0], datagram[5]) = (0xc0, 8),
                5 if datagram.len() > 30 => datagram[0] = 0x40 | datagram[0] & 0x3f,
                _ => {}
            }
            sent += datagram.len();
            socket.send_to(&datagram, to).unwrap();
            if number % DRAIN_INTERVAL == 0 {
                std::thread::yield_now();
                came += drain(&socket);
            }
        }
        (sent, came)
    });
    let (sent, came) = counted.await.unwrap();
    println!("A10: {sent} bytes were sent, {came} came back");
    assert!(came < sent / 2, "{came} bytes for {sent}");
    honest.assert_unharmed("A10").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a10_arbitrary_initial_packets_are_harmless() {
    let mut limits = limits();
    limits.handshakes_per_address_max = 1000;
    (limits.handshakes_max, limits.handshakes_unproved_max) = (1000, 1000);
    let honest = Honest::open(limits);
    let to = honest.at();
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let counted = tokio::task::spawn_blocking(move || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut random = fastrand::Rng::with_seed(seed);
        let hello = client_hello();
        let (mut sent, mut came) = (0, 0);
        for number in 0..2_000 {
            let mut initial = Initial::new();
            for _ in 0..random.usize(1..4) {
                let frames = match random.u8(0..4) {
                    0 => (0..random.usize(1..900)).map(|_| random.u8(..)).collect(),
                    1 => crypto(0, &hello[..random.usize(0..=hello.len())]),
                    2 => crypto(random.u64(0..1 << 30), &hello),
                    _ => {
                        let mut flipped = crypto(0, &hello);
                        let bit = random.usize(0..flipped.len() * 8);
                        flipped[bit / 8] ^= 1 << (bit % 8);
                        flipped
                    }
                };
                let packet = initial.packet(&frames);
                sent += packet.len();
                socket.send_to(&packet, to).unwrap();
            }
            if number % DRAIN_INTERVAL == 0 {
                came += drain(&socket);
            }
        }
        (sent, came)
    });
    let (sent, came) = counted.await.unwrap();
    println!("A10: {sent} bytes in first packets, {came} came back");
    assert!(came <= 3 * sent, "an address that was not proved is sent at most three times as much");
    honest.assert_unharmed("A10 first packets").await;
}

#[tokio::test]
async fn a10_unvalidated_address_is_not_flooded() {
    let honest = Honest::open(limits());
    let to = honest.at();
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let mut initial = Initial::new();
    let packet = initial.packet(&crypto(0, &client_hello()));
    socket.send_to(&packet, to).unwrap();
    // After the refusal, the node sends nothing more on this connection.
    until("it is refused", || honest.node.status().refused == 1).await;
    let came = drain(&socket);
    println!("A10: {} bytes were sent, {came} came back", packet.len());
    // The amplification limit of three (RFC 9000, 8.1), plus the close frame.
    let most = 3 * packet.len() + 100;
    assert!((1..=most).contains(&came), "{came} bytes for {}", packet.len());
    honest.assert_unharmed("A10 amplification").await;
}

#[tokio::test]
async fn a11_node_issues_no_session_tickets() {
    let honest = Honest::open(limits());
    let mut tls = tls_client(Some(&honest.credentials(BAD)));
    tls.enable_early_data = true;
    let config = dials(tls);
    let endpoint = dialler(Ipv4Addr::LOCALHOST);
    let bad = NodeId::new(BAD);
    for _ in 0..3 {
        let connecting = endpoint.connect_with(config.clone(), honest.at(), "quorate").unwrap();
        let connection = match connecting.into_0rtt() {
            Ok(_) => panic!("a ticket was given, and early data may be sent with it"),
            Err(connecting) => connecting.await.unwrap(),
        };
        let line = Line { connection, _endpoint: endpoint.clone() };
        let (_, mut recv) = line.write_bi(&honest.hello().frame()).await.unwrap();
        recv.read_to_end(1 << 10).await.unwrap();
        // Any ticket from the handshake arrives before this message.
        honest.node.send(bad, Channel::Control, Bytes::from("hello")).unwrap();
        let mut stream = line.connection.accept_uni().await.unwrap();
        let mut bytes = [0; 16];
        stream.read_exact(&mut bytes).await.unwrap();
    }
    drop(endpoint);
    honest.assert_unharmed("A11").await;
}

/// Counts issued and presented session tickets.
#[derive(Debug, Default)]
struct Tickets {
    given: AtomicUsize,
    shown: AtomicUsize,
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        3600
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.given.fetch_add(1, Ordering::SeqCst);
        Some(plain.to_vec())
    }

    fn decrypt(&self, cipher: &[u8]) -> Option<Vec<u8>> {
        self.shown.fetch_add(1, Ordering::SeqCst);
        Some(cipher.to_vec())
    }
}

#[tokio::test]
async fn a11_node_never_uses_session_tickets() {
    let honest = Honest::open(limits());
    let tickets = Arc::new(Tickets::default());
    let mut tls = tls_server(&honest.credentials(BAD));
    tls.ticketer = Arc::clone(&tickets) as _;
    tls.max_early_data_size = u32::MAX;
    tls.send_tls13_tickets = 2;
    let attacker = listener(tls);
    honest.node.add_peer(NodeId::new(BAD), attacker.local_addr().unwrap().to_string());
    for _ in 0..4 {
        let connection = attacker.accept().await.unwrap().await.unwrap();
        let line = Line { connection, _endpoint: attacker.clone() };
        let (mut send, mut recv) = line.connection.accept_bi().await.unwrap();
        recv.read_to_end(1 << 10).await.unwrap();
        send.write_all(&Hello { to: HONEST, ..honest.hello() }.frame()).await.unwrap();
        until("it is connected", || state(&honest.node, BAD) == Some(PeerState::Connected)).await;
        line.connection.close(0_u32.into(), b"once more");
    }
    let (given, shown) = (&tickets.given, &tickets.shown);
    assert!(given.load(Ordering::SeqCst) > 0, "tickets were given");
    assert_eq!(shown.load(Ordering::SeqCst), 0, "tickets were used");
    honest.node.remove_peer(NodeId::new(BAD));
    honest.assert_unharmed("A11 tickets").await;
}

/// Relays datagrams in both directions, and records those of the dialler.
async fn record(
    socket: Arc<tokio::net::UdpSocket>,
    beyond: Arc<tokio::net::UdpSocket>,
    kept: Arc<Mutex<Vec<Vec<u8>>>>,
) {
    let mut from = None::<SocketAddr>;
    let (mut out, mut back) = (vec![0; 65_535], vec![0; 65_535]);
    loop {
        tokio::select! {
            Ok((bytes, at)) = socket.recv_from(&mut out) => {
                from = Some(at);
                kept.lock().unwrap().push(out[..bytes].into());
                let _ = beyond.send(&out[..bytes]).await;
            }
            Ok(bytes) = beyond.recv(&mut back) => {
                if let Some(from) = from {
                    let _ = socket.send_to(&back[..bytes], from).await;
                }
            }
        }
    }
}

#[tokio::test]
async fn a11_replayed_packets_have_no_effect() {
    let honest = Honest::open(limits());
    let local = (Ipv4Addr::LOCALHOST, 0);
    let socket = Arc::new(tokio::net::UdpSocket::bind(local).await.unwrap());
    let beyond = Arc::new(tokio::net::UdpSocket::bind(local).await.unwrap());
    beyond.connect(honest.at()).await.unwrap();
    let kept = Arc::new(Mutex::new(Vec::new()));
    let relay = tokio::spawn(record(Arc::clone(&socket), Arc::clone(&beyond), Arc::clone(&kept)));
    let good = honest.cluster.node(GOOD, 1);
    let _heard = Receiver::at(&good);
    good.add_peer(NodeId::new(HONEST), socket.local_addr().unwrap().to_string());
    connected(&good, &honest.node).await;
    let send = |count: u64| {
        for number in 0..count {
            let message = Bytes::from(number.to_le_bytes().to_vec());
            good.send(NodeId::new(HONEST), Channel::Requests, message).unwrap();
        }
    };
    send(200);
    until("all arrive", || honest.taken.count(GOOD) == 200).await;
    let recorded = kept.lock().unwrap().clone();

    // Replay into the live connection, from the same address and from another one.
    let other = tokio::net::UdpSocket::bind(local).await.unwrap();
    for _ in 0..3 {
        for datagram in &recorded {
            beyond.send(datagram).await.unwrap();
            other.send_to(datagram, honest.at()).await.unwrap();
        }
    }
    // This message arrives after the replayed datagrams.
    send(1);
    until("the connection goes on", || honest.taken.count(GOOD) >= 201).await;
    good.close().await;
    relay.abort();
    until("the end is noticed", || state(&honest.node, GOOD) != Some(PeerState::Connected)).await;
    // While the node remembers the old connection, it attributes the packets to that connection.
    let began = Instant::now();
    while honest.node.status().handshakes == 0 {
        assert!(began.elapsed() < super::TIMEOUT, "the replay starts a handshake");
        for datagram in &recorded {
            other.send_to(datagram, honest.at()).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A replay cannot complete the new handshake.
    until("it is refused", || honest.node.status().refused > 0).await;
    assert_eq!(honest.taken.count(GOOD), 201, "nothing came twice");
    let connections = |node: u64| {
        let peers = honest.node.status().peers;
        peers.iter().find(|peer| peer.node == NodeId::new(node)).unwrap().connections
    };
    assert_eq!(connections(GOOD), 1, "the replay created no connection");
    println!("A11: {} datagrams were sent again", recorded.len());
    honest.serves("A11 recorded").await;
    honest.close("A11 recorded").await;
}
