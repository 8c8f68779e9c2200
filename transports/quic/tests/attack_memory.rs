//! A12, A13 and A16: attacks that exhaust memory or handshake capacity.
//!
//! The attackers keep almost no state. The tests measure the memory of the whole process, so they
//! run one at a time.

#[path = "network/cluster/mod.rs"]
mod cluster;

#[allow(dead_code, reason = "shared with `attacks.rs`, which needs the rest")]
#[path = "network/attacks"]
mod attacks {
    pub(crate) use crate::cluster::receiver::TIMEOUT;

    pub(crate) mod attacker;
    pub(crate) mod honest;
    pub(crate) mod initial;
    pub(crate) mod memory;
    pub(crate) mod wire;
}

use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use attacks::attacker::{Line, dial, tls_client};
use attacks::honest::{BAD, Honest};
use attacks::initial::{FRAME_BYTES_MAX, Initial, begin, client_hello, crypto, drain, socket};
use attacks::memory::Growth;
use attacks::wire;
use cluster::receiver::until;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_transport_quic::Limits;

type Tested = quorate_transport_quic::Quic;

/// The maximum memory growth under any of these attacks.
const GROWTH_BYTES_MAX: u64 = 64 << 20;

/// The maximum memory per unauthenticated connection.
const HANDSHAKE_BYTES_MAX: u64 = 64 << 10;

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Runs one attack while no other one runs.
fn alone(attack: impl Future<Output = ()>) {
    let _alone = ONE_AT_A_TIME.lock();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().unwrap().block_on(attack);
}

/// Binds sockets on `count` loopback addresses. Returns `None` if the system has only one.
fn sockets(count: u32) -> Option<Vec<UdpSocket>> {
    let sockets: Option<Vec<_>> = (0..count).map(socket).collect();
    if sockets.is_none() {
        quorate_conformance::skip("the loopback has one address here");
    }
    sockets
}

#[test]
fn a12_ten_thousand_first_packets_leave_room_for_a_good_peer() {
    alone(async {
        let honest = Honest::open(Limits::default());
        let to = honest.at();
        honest.serves("A12, before").await;
        let Some(sockets) = sockets(250) else { return };
        let growth = Growth::from_here();
        let flood = tokio::task::spawn_blocking(move || {
            let frames = crypto(0, &client_hello());
            for number in 0..10_000 {
                let socket = &sockets[number % sockets.len()];
                socket.send_to(&Initial::new().packet(&frames), to).unwrap();
                if number % 100 == 0 {
                    std::thread::yield_now();
                }
            }
            // Discard the replies, which an attacker with a spoofed address would never see.
            sockets.iter().map(drain).sum::<usize>()
        });
        let dials = honest.serves("A12, under ten thousand first packets").await;
        let came = flood.await.unwrap();
        let handshakes = honest.node.status().handshakes;
        println!("A12: {came} bytes came back, {handshakes} handshakes are in flight");
        assert!(handshakes <= Limits::default().handshakes_max);
        assert!(growth.bytes("A12") < GROWTH_BYTES_MAX);
        assert!(dials <= 2, "a good peer had to dial {dials} times");
        honest.explains("A12", "the dialler sent no hello within").await;
        honest.assert_unharmed("A12").await;
    });
}

/// Keeps as many handshakes half open as possible, from all sockets, while `until` is alive.
fn hold(to: SocketAddr, sockets: &[UdpSocket], until: &Weak<()>) -> usize {
    let frames = crypto(0, &client_hello());
    let mut held = 0;
    for socket in sockets.iter().cycle().take_while(|_| until.strong_count() > 0) {
        drain(socket);
        held += usize::from(begin(socket, to, &frames).is_some());
    }
    held
}

#[test]
fn a12_handshakes_that_are_held_open_leave_room_for_a_good_peer() {
    alone(async {
        let honest = Honest::open(Limits::default());
        let to = honest.at();
        honest.serves("A12 held, before").await;
        let Some(sockets) = sockets(40) else { return };
        let growth = Growth::from_here();
        let attack = Arc::new(());
        let until_then = Arc::downgrade(&attack);
        let holding = tokio::task::spawn_blocking(move || hold(to, &sockets, &until_then));
        let max = Limits::default().handshakes_max;
        until("the handshake limit is reached", || honest.node.status().handshakes >= max - 2)
            .await;
        let mut dials = Vec::new();
        for number in 1..=5 {
            dials.push(honest.serves(&format!("A12 held, good peer {number}")).await);
        }
        drop(attack);
        let held = holding.await.unwrap();
        println!("A12: {held} handshakes were held open, good peers dialled {dials:?} times");
        assert!(growth.bytes("A12 held") < GROWTH_BYTES_MAX);
        assert!(honest.node.status().handshakes <= max);
        assert!(dials.iter().all(|dials| *dials <= 2), "good peers had to dial {dials:?} times");
        honest.assert_unharmed("A12 held").await;
    });
}

/// Returns limits that admit `count` concurrent handshakes, with long timeouts.
fn crowded(count: usize) -> Limits {
    let mut limits = cluster::limits();
    (limits.handshakes_max, limits.handshakes_unproved_max) = (count + 10, count + 10);
    (limits.handshakes_per_address_max, limits.incoming_max) = (count + 10, count + 10);
    limits.accepts_per_second = 1_000_000;
    limits.handshake_timeout = Duration::from_secs(60);
    limits.idle_timeout = Duration::from_secs(60);
    limits
}

/// Returns the memory per dialler that sends these frames, one per packet, and then goes silent.
async fn strangers(case: &str, count: usize, frames: Vec<Vec<u8>>) -> u64 {
    let honest = Honest::open(crowded(count));
    let to = honest.at();
    honest.serves(&format!("{case}, before")).await;
    let growth = Growth::from_here();
    let sending = tokio::task::spawn_blocking(move || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        for _ in 0..count {
            let mut initial = Initial::new();
            for frame in &frames {
                socket.send_to(&initial.packet(frame), to).unwrap();
                // Wait for each acknowledgement to avoid packet loss.
                let _ = socket.recv_from(&mut [0; 2048]);
            }
            drain(&socket);
        }
    });
    sending.await.unwrap();
    let in_flight = honest.node.status().handshakes;
    let each = growth.bytes(case) / in_flight.max(1) as u64;
    println!("{case}: {in_flight} connections of strangers, {} KiB each", each >> 10);
    let refusals = honest.node.status().refusals;
    // Some packets are still lost, but the remaining connections suffice for the average.
    assert!(in_flight >= count / 2, "{case}: {in_flight} of {count}; {refusals:#?}");
    honest.serves(&format!("{case}, with {in_flight} strangers")).await;
    honest.close(case).await;
    each
}

#[test]
fn a12_unauthenticated_connection_costs_less_than_64_kib() {
    alone(async {
        let hello = client_hello();
        let whole = vec![crypto(0, &hello)];
        let each = strangers("A12 greeted by TLS", 800, whole).await;
        assert!(each < HANDSHAKE_BYTES_MAX, "{each} bytes for each");
    });
}

#[test]
fn a13_slow_handshake_costs_less_than_64_kib() {
    alone(async {
        // The largest TLS hello that rustls accepts, in order, without its last byte.
        let words = [&[1, 0, 0xff, 0xff][..], &[0; 0xffff - 1]].concat();
        let pieces: Vec<_> = words.chunks(FRAME_BYTES_MAX).collect();
        let slow = pieces.iter().enumerate();
        let slow: Vec<_> =
            slow.map(|(at, piece)| crypto((at * FRAME_BYTES_MAX) as u64, piece)).collect();
        // Data within the limit stays buffered until the handshake times out.
        let each = strangers("A13 half a greeting of TLS", 200, slow[..20].into()).await;
        assert!(each < HANDSHAKE_BYTES_MAX, "{each} bytes for each");
        // A dialler that exceeds the limit is refused.
        let honest = Honest::open(crowded(10));
        let to = honest.at();
        tokio::task::spawn_blocking(move || {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            let mut initial = Initial::new();
            for frame in &slow {
                socket.send_to(&initial.packet(frame), to).unwrap();
                let _ = socket.recv_from(&mut [0; 2048]);
            }
        })
        .await
        .unwrap();
        honest.explains("A13", "send only one certificate").await;
        honest.assert_unharmed("A13 a long greeting of TLS").await;
    });
}

#[test]
fn a13_fragmented_handshake_costs_less_than_64_kib() {
    alone(async {
        // Single bytes with gaps, each in its own padded packet.
        let gaps = (0..30).map(|at| crypto(1000 + at * 80, &[0])).collect();
        let each = strangers("A13 pieces of a greeting of TLS", 100, gaps).await;
        assert!(each < HANDSHAKE_BYTES_MAX, "{each} bytes for each");
    });
}

/// Opens all allowed streams and fills their windows. The first bidirectional stream, which carries
/// the hello, gets only `greeting`.
async fn fill(line: &Line, greeting: &[u8]) -> u64 {
    let soon = Duration::from_millis(30);
    let mut streams = Vec::new();
    let mut answers = Vec::new();
    while let Ok(Ok((stream, answer))) = tokio::time::timeout(soon, line.connection.open_bi()).await
    {
        streams.push(stream);
        answers.push(answer);
    }
    while let Ok(Ok(stream)) = tokio::time::timeout(soon, line.connection.open_uni()).await {
        streams.push(stream);
    }
    // A message of the maximum size whose end never arrives.
    let begin = [wire::head(wire::MESSAGE, MESSAGE_BYTES_MAX as u32), vec![0; 4]].concat();
    let zeros = vec![0; 64 << 10];
    let mut written = 0;
    for (number, stream) in streams.iter_mut().enumerate() {
        let first = if number == 0 { greeting } else { &begin };
        let _ = tokio::time::timeout(soon, stream.write_all(first)).await;
        if number == 0 {
            continue;
        }
        while let Ok(Ok(count)) = tokio::time::timeout(soon, stream.write(&zeros)).await {
            written += count as u64;
        }
    }
    // Keep the streams open as long as the connection.
    streams.into_iter().for_each(std::mem::forget);
    answers.into_iter().for_each(std::mem::forget);
    written
}

/// Checks the memory used for members that send these bytes instead of a complete hello.
async fn flood_without_hello(case: &str, greeting: &[u8]) {
    let mut limits = crowded(100);
    limits.stall_timeout = Duration::from_secs(60);
    let honest = Honest::open(limits);
    let credentials = honest.credentials(BAD);
    honest.serves(&format!("{case}, before")).await;
    let growth = Growth::from_here();
    let mut lines = Vec::new();
    let mut written = 0;
    for _ in 0..24 {
        let line = dial(honest.at(), tls_client(Some(&credentials))).await.unwrap();
        written += fill(&line, greeting).await;
        lines.push(line);
    }
    println!("{case}: {} KiB were written on {} connections", written >> 10, lines.len());
    let growth = growth.bytes(case);
    // Both ends are in this process, and the attacked end uses no more than the attacker.
    assert!(growth < GROWTH_BYTES_MAX / 2, "{case}: {growth} bytes");
    honest.serves(case).await;
    drop(lines);
    honest.close(case).await;
}

#[test]
fn a13_window_stays_small_until_hello() {
    alone(async {
        flood_without_hello("A13 half a greeting", &[1]).await;
    });
}

#[test]
fn a13_idle_streams_are_bounded() {
    alone(async {
        let honest = Honest::open(cluster::limits());
        let growth = Growth::from_here();
        let line = honest.connect_as_bad(&honest.credentials(BAD)).await;
        let mut streams = Vec::new();
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..1000 {
            let connection = line.connection.clone();
            tasks.spawn(async move {
                let opening = async {
                    match number % 2 {
                        0 => connection.open_uni().await.map(|stream| (stream, None)),
                        _ => connection.open_bi().await.map(|(send, recv)| (send, Some(recv))),
                    }
                };
                tokio::time::timeout(Duration::from_millis(500), opening).await
            });
        }
        while let Some(opened) = tasks.join_next().await {
            if let Ok(Ok(Ok((mut stream, answer)))) = opened {
                // The node sees a stream only once it carries data, so send a partial header.
                let _ = stream.write_all(&[1, 0]).await;
                streams.push((stream, answer));
            }
        }
        println!("A13: {} of 1000 streams were opened", streams.len());
        let most = 3 + 1 + Limits::default().bulk_transfers_max as usize;
        assert!((1..=most).contains(&streams.len()), "{} streams", streams.len());
        assert!(growth.bytes("A13 idle streams") < GROWTH_BYTES_MAX);
        honest.serves("A13 idle streams").await;
        let end = line.end().await;
        assert!(
            end.contains("no data arrived for") && end.contains("in the middle of a frame"),
            "{end}"
        );
        honest
            .explains("A13 idle streams", "in the middle of a frame (limits.stall_timeout)")
            .await;
        honest.assert_unharmed("A13 idle streams").await;
    });
}

#[test]
fn a13_silent_connections_time_out() {
    alone(async {
        let mut limits = cluster::limits();
        limits.handshakes_per_address_max = 20;
        let honest = Honest::open(limits);
        let credentials = honest.credentials(BAD);
        let growth = Growth::from_here();
        let mut lines = Vec::new();
        // Stop in the middle of the hello, before it, and within its header.
        for half in [&honest.hello().frame()[..30], &[], &[1]] {
            let line = dial(honest.at(), tls_client(Some(&credentials))).await.unwrap();
            let stream = line.write_bi(half).await.unwrap();
            lines.push((line, stream));
        }
        honest.serves("A13 silence").await;
        for (line, _) in &lines {
            println!("A13 silence: {}", line.end().await);
        }
        honest.explains("A13 silence", "the dialler sent no hello within 2s").await;
        until("all handshakes end", || honest.node.status().handshakes == 0).await;
        assert!(growth.bytes("A13 silence") < GROWTH_BYTES_MAX);
        honest.assert_unharmed("A13 silence").await;
    });
}

#[test]
fn a16_stalled_receiver_applies_backpressure() {
    alone(async {
        let mut limits = cluster::limits();
        limits.stall_timeout = Duration::from_secs(60);
        let honest = Honest::open(limits);
        honest.taken.stalled.send_replace(true);
        honest.taken.bulk.stalled.send_replace(true);
        let credentials = honest.credentials(BAD);
        let growth = Growth::from_here();
        let line = honest.connect_as_bad(&credentials).await;
        let soon = Duration::from_millis(200);
        let mut streams = Vec::new();
        let mut written = 0;
        // Frames of empty messages, which would take fifty times the memory if unpacked eagerly.
        let frame = wire::frame(wire::MESSAGES, &[0; 4 << 10]);
        for channel in 0..3 {
            let mut stream = line.write_uni(&wire::channel(channel)).await.unwrap();
            while let Ok(Ok(())) = tokio::time::timeout(soon, stream.write_all(&frame)).await {
                written += frame.len();
            }
            streams.push((stream, None));
        }
        for id in 0..4 {
            let offer = wire::offer(id, 1 << 40, &[7; 64 << 10]);
            let (mut stream, answer) = line.write_bi(&offer).await.unwrap();
            let mut offset = 0;
            let chunk = vec![0; 256 << 10];
            loop {
                let chunk = wire::chunk(offset, &chunk);
                let Ok(Ok(())) = tokio::time::timeout(soon, stream.write_all(&chunk)).await else {
                    break;
                };
                written += chunk.len();
                offset += (chunk.len() - 16) as u64;
            }
            streams.push((stream, Some(answer)));
        }
        println!("A16: {} KiB were written", written >> 10);
        let held = growth.bytes("A16");
        assert!(written as u64 > 2 << 20, "the windows were filled");
        assert!(held < GROWTH_BYTES_MAX, "{held} bytes");
        honest.serves("A16, with a member that fills every window").await;
        honest.taken.stalled.send_replace(false);
        honest.taken.bulk.stalled.send_replace(false);
        drop((streams, line));
        honest.close("A16").await;
    });
}

#[test]
fn a16_connections_that_replace_one_another_do_not_add_up() {
    alone(async {
        let mut limits = cluster::limits();
        limits.stall_timeout = Duration::from_secs(60);
        let honest = Honest::open(limits);
        honest.taken.stalled.send_replace(true);
        let credentials = honest.credentials(BAD);
        honest.serves("A16 replaced, before").await;
        let growth = Growth::from_here();
        let mut written = 0;
        // Only the same process may replace a connection.
        let mut hello = honest.hello();
        for attempt in 1..=24 {
            hello.attempt = attempt;
            let line = honest.connect_with(&credentials, &hello).await;
            written += fill(&line, &[1]).await;
        }
        println!("A16: {} MiB were written", written >> 20);
        let held = growth.bytes("A16 replaced");
        assert!(held < GROWTH_BYTES_MAX, "{held} bytes");
        honest.taken.stalled.send_replace(false);
        honest.serves("A16 replaced").await;
        honest.close("A16 replaced").await;
    });
}
