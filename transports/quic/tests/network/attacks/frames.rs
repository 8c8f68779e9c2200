//! A14 to A17: a compromised member sends malformed or malicious frames.

use quorate_replicator::limits::{BULK_HEAD_BYTES_MAX, MESSAGE_BYTES_MAX};

use super::attacker::{Credentials, dial, tls_client};
use super::honest::{BAD, Honest};
use super::wire::{self, Hello};
use crate::cluster::limits;
use crate::cluster::receiver::until;

/// Where a test injects a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectionPoint {
    /// Instead of the hello.
    Greeting,
    /// First on a stream of messages.
    Channel,
    /// After the channel frame.
    Message,
    /// First on a bulk stream.
    Offer,
    /// After an offer that was accepted.
    Chunk,
}

const INJECTION_POINTS: [InjectionPoint; 5] = [
    InjectionPoint::Greeting,
    InjectionPoint::Channel,
    InjectionPoint::Message,
    InjectionPoint::Offer,
    InjectionPoint::Chunk,
];

/// The size of the offered body.
const BULK_BYTES: u64 = 64;

/// Injects bytes on a new connection, finishes the stream, and returns the close reason.
async fn put(
    honest: &Honest,
    credentials: &Credentials,
    place: InjectionPoint,
    bytes: &[u8],
) -> String {
    if place == InjectionPoint::Greeting {
        let line = dial(honest.at(), tls_client(Some(credentials))).await.unwrap();
        if let Some((mut send, _recv)) = line.write_bi(bytes).await {
            let _ = send.finish();
            return line.end().await;
        }
        return line.end().await;
    }
    let line = honest.connect_as_bad(credentials).await;
    let before = match place {
        InjectionPoint::Greeting | InjectionPoint::Channel | InjectionPoint::Offer => Vec::new(),
        InjectionPoint::Message => wire::channel(0),
        InjectionPoint::Chunk => wire::offer(fastrand::u128(..), BULK_BYTES, b""),
    };
    let bytes = [&before, bytes].concat();
    if matches!(place, InjectionPoint::Channel | InjectionPoint::Message) {
        let mut stream = line.write_uni(&bytes).await;
        let _ = stream.as_mut().map(|stream| stream.finish());
        line.end().await
    } else {
        let mut streams = line.write_bi(&bytes).await;
        let _ = streams.as_mut().map(|(send, _)| send.finish());
        line.end().await
    }
}

/// Injects bytes, and checks the reason that both ends report.
async fn refused(
    honest: &Honest,
    credentials: &Credentials,
    place: InjectionPoint,
    bytes: &[u8],
    text: &str,
) {
    let end = put(honest, credentials, place, bytes).await;
    assert!(end.contains(text), "{place:?}: expected {text:?} in {end:?}");
    honest.explains(&format!("{place:?}"), text).await;
}

#[tokio::test]
async fn a14_invalid_length_is_rejected_by_header() {
    let honest = Honest::open(limits());
    let credentials = honest.credentials(BAD);
    let at = |kind| match kind {
        wire::HELLO => InjectionPoint::Greeting,
        wire::CHANNEL => InjectionPoint::Channel,
        wire::OFFER => InjectionPoint::Offer,
        wire::CHUNK => InjectionPoint::Chunk,
        _ => InjectionPoint::Message,
    };
    for (kind, bytes) in [
        (wire::HELLO, 0),
        (wire::HELLO, 53),
        (wire::CHANNEL, 0),
        (wire::CHANNEL, 2),
        (wire::MESSAGE, MESSAGE_BYTES_MAX as u32 + 1),
        (wire::MESSAGES, 0),
        (wire::MESSAGES, (4 << 10) + 1),
        (wire::OFFER, 0),
        (wire::OFFER, 24 + BULK_HEAD_BYTES_MAX as u32 + 1),
        (wire::CHUNK, 8),
        (wire::CHUNK, 8 + (1 << 20) + 1),
    ] {
        let text = format!("has {bytes} bytes, which is an invalid length");
        // The node rejects the frame before it verifies the checksum.
        let head = [wire::head(kind, bytes), vec![0; 4]].concat();
        refused(&honest, &credentials, at(kind), &head, &text).await;
    }
    for place in INJECTION_POINTS {
        for kind in [0, 14, 0x7f, 0xff] {
            let head = [wire::head(kind, 0xff_ffff), vec![0xff; 4]].concat();
            refused(&honest, &credentials, place, &head, "does not exist").await;
        }
        let head = [wire::head(wire::REFUSE, 0xff_ffff), vec![0xff; 4]].concat();
        refused(&honest, &credentials, place, &head, "16777215 bytes, which is an invalid length")
            .await;
    }
    // Before the hello, the node also rejects any other large frame by its header.
    let head = [wire::head(wire::MESSAGE, MESSAGE_BYTES_MAX as u32), vec![0; 4]].concat();
    refused(
        &honest,
        &credentials,
        InjectionPoint::Greeting,
        &head,
        "arrived where Hello was expected",
    )
    .await;
    honest.assert_unharmed("A14").await;
}

#[tokio::test]
async fn a14_a_frame_where_it_does_not_belong_is_refused() {
    let honest = Honest::open(limits());
    let credentials = honest.credentials(BAD);
    let frames = [
        (wire::HELLO, honest.hello().frame()),
        (wire::CHANNEL, wire::channel(2)),
        (wire::MESSAGE, wire::frame(wire::MESSAGE, b"m")),
        (wire::MESSAGES, wire::frame(wire::MESSAGES, b"\x01\0m")),
        (wire::OFFER, wire::offer(7, 7, b"head")),
        (wire::ACCEPT, wire::place(wire::ACCEPT, u64::MAX)),
        (wire::CHUNK, wire::chunk(0, b"c")),
        (wire::TAKEN, wire::place(wire::TAKEN, u64::MAX)),
        (wire::DONE, wire::frame(wire::DONE, b"")),
        (wire::REFUSE, wire::frame(wire::REFUSE, b"no\x1b[2J")),
    ];
    for place in INJECTION_POINTS {
        for (kind, frame) in &frames {
            let belongs = match place {
                InjectionPoint::Greeting => *kind == wire::HELLO,
                InjectionPoint::Channel => *kind == wire::CHANNEL,
                InjectionPoint::Message => [wire::MESSAGE, wire::MESSAGES].contains(kind),
                InjectionPoint::Offer => *kind == wire::OFFER,
                InjectionPoint::Chunk => *kind == wire::CHUNK,
            };
            if !belongs {
                refused(&honest, &credentials, place, frame, "arrived where").await;
            }
        }
    }
    // Two streams for one channel.
    let line = honest.connect_as_bad(&credentials).await;
    let _streams =
        (line.write_uni(&wire::channel(1)).await, line.write_uni(&wire::channel(1)).await);
    assert!(line.end().await.contains("two streams for Entries"));
    refused(
        &honest,
        &credentials,
        InjectionPoint::Channel,
        &wire::channel(3),
        "Channel cannot be read",
    )
    .await;
    honest.assert_unharmed("A14 places").await;
}

/// Returns deeply nested lists of this size in several formats.
fn depth_bombs(bytes: usize) -> Vec<Vec<u8>> {
    // Single-element MessagePack arrays and maps, JSON, indefinite-length DER, and our shared
    // frames.
    let levels = [&[0x91][..], &[0x81, 0xa0], b"[", b"{\"a\":", &[0x30, 0x80], &[0xff, 0x1f]];
    levels.map(|level| level.repeat(bytes / level.len())).into()
}

#[tokio::test]
async fn a15_deep_nesting_in_frame_is_harmless() {
    let mut limits = limits();
    // Building the large messages is slow.
    limits.idle_timeout = super::TIMEOUT;
    let honest = Honest::open(limits);
    let credentials = honest.credentials(BAD);
    let line = honest.connect_as_bad(&credentials).await;
    let mut stream = line.write_uni(&wire::channel(1)).await.unwrap();
    // The transport treats a message as opaque bytes.
    for (number, bomb) in (1..).zip(depth_bombs(MESSAGE_BYTES_MAX)) {
        stream.write_all(&wire::frame(wire::MESSAGE, &bomb)).await.unwrap();
        until("a message of any depth is a message", || honest.taken.count(BAD) == number).await;
        assert_eq!(*honest.taken.last.lock().unwrap(), bomb);
    }
    drop((stream, line));
    // All other frames are flat, so parsing them never recurses.
    for bomb in depth_bombs(4000) {
        let several = wire::frame(wire::MESSAGES, &bomb);
        refused(
            &honest,
            &credentials,
            InjectionPoint::Message,
            &several,
            "Messages cannot be read",
        )
        .await;
        let chunk = wire::chunk(0, &bomb);
        refused(&honest, &credentials, InjectionPoint::Chunk, &chunk, "BulkChunk cannot be read")
            .await;
        refused(&honest, &credentials, InjectionPoint::Greeting, &bomb, "does not exist").await;
    }
    honest.serves("A15").await;
    honest.close("A15").await;
}

#[tokio::test]
async fn a15_deeply_nested_certificate_is_refused() {
    let honest = Honest::open(limits());
    // Nested sequences, built from the inside out, close to the maximum certificate size.
    let mut nested = vec![0x05, 0x00];
    while nested.len() < 12_000 {
        let length = (nested.len() as u16).to_be_bytes();
        nested.splice(..0, [&[0x30, 0x82][..], &length].concat());
    }
    let endless: Vec<u8> = [0x30, 0x80].repeat(6000);
    for content in [nested, endless, vec![0xff; 12_000]] {
        // In a custom extension, in the alternative names, and in the key usages.
        for oid in [&[1, 3, 6, 1, 4, 1, 99999][..], &[2, 5, 29, 17], &[2, 5, 29, 37]] {
            let claim = honest.claim(BAD).with(|claim| {
                claim.extensions = vec![(oid.into(), content.clone())];
                claim.uris.clear();
                claim.usages.clear();
            });
            // Self-signed and properly signed certificates are parsed on different code paths.
            for credentials in [claim.signed_by_itself(), claim.signed_by(&honest.signer())] {
                let refused = honest.node.status().refused;
                if let Ok(line) = dial(honest.at(), tls_client(Some(&credentials))).await {
                    let _ = line.write_bi(&honest.hello().frame()).await;
                    println!("A15 {oid:?}: {}", line.end().await);
                }
                until("it is refused", || honest.node.status().refused > refused).await;
            }
        }
    }
    honest.explains("A15 certificate", "the certificate").await;
    honest.assert_unharmed("A15 certificate").await;
}

#[tokio::test]
async fn a16_empty_messages_cost_no_more_than_their_frame() {
    let honest = Honest::open(limits());
    let line = honest.connect_as_bad(&honest.credentials(BAD)).await;
    let mut stream = line.write_uni(&wire::channel(2)).await.unwrap();
    // 2,048 messages in 4 KiB. The node delivers them one by one before it reads the next frame.
    let frame = wire::frame(wire::MESSAGES, &[0; 4 << 10]);
    for _ in 0..25 {
        stream.write_all(&frame).await.unwrap();
    }
    until("all of them are taken", || honest.taken.count(BAD) == 25 * 2048).await;
    honest.serves("A16").await;
    honest.close("A16").await;
}

/// Returns one frame of each kind that a member sends, with its valid position.
fn samples(hello: Hello) -> Vec<(InjectionPoint, Vec<u8>)> {
    vec![
        (InjectionPoint::Greeting, hello.frame()),
        (InjectionPoint::Channel, wire::channel(1)),
        (InjectionPoint::Message, wire::frame(wire::MESSAGE, b"vote")),
        (InjectionPoint::Message, wire::frame(wire::MESSAGES, b"\x03\0abc\0\0\x01\0d")),
        (InjectionPoint::Offer, wire::offer(5, BULK_BYTES, b"head")),
        (InjectionPoint::Chunk, wire::chunk(0, &[7; BULK_BYTES as usize / 2])),
    ]
}

/// The codec's unit tests cover every bit flip and truncation. This test checks a sample end to
/// end, across the header and at random bits of the body.
#[tokio::test]
async fn a17_flipped_bits_and_truncations_end_the_connection() {
    let honest = Honest::open(limits());
    let credentials = honest.credentials(BAD);
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    for number in 0..samples(honest.hello()).len() {
        let (place, whole) = samples(honest.hello()).swap_remove(number);
        let bits = whole.len() * 8;
        let rest = (0..16).map(|_| random.usize(64..bits));
        let flips: Vec<_> = (0..64).step_by(3).chain(rest).collect();
        for bit in flips {
            let mut flipped = samples(honest.hello()).swap_remove(number).1;
            flipped[bit / 8] ^= 1 << (bit % 8);
            let end = put(&honest, &credentials, place, &flipped).await;
            let what = format!("{place:?}, bit {bit}, seed {seed}: {end}");
            assert!(
                end.contains("n2 broke the protocol") || end.contains("sent no valid hello"),
                "{what}"
            );
        }
        for cut in [1, 3, 4, 7, 8, whole.len() - 1] {
            let end = put(&honest, &credentials, place, &whole[..cut.min(whole.len() - 1)]).await;
            let text = "the stream ends in the middle of a frame";
            assert!(end.contains(text), "{place:?} cut at {cut}: {end}");
        }
        // Trailing bytes must form another valid frame.
        if place != InjectionPoint::Message && place != InjectionPoint::Greeting {
            let longer = [&*whole, &[0; 9]].concat();
            let end = put(&honest, &credentials, place, &longer).await;
            assert!(end.contains("does not exist"), "{place:?}: {end}");
        }
    }
    honest.explains("A17", "the checksum of a frame of kind").await;
    honest.assert_unharmed("A17").await;
}

/// Uses a paused clock, which advances only when all tasks are idle.
#[tokio::test(start_paused = true)]
async fn a_message_that_waits_for_others_has_not_stalled() {
    let honest = Honest::open(limits());
    let line = honest.connect_as_bad(&honest.credentials(BAD)).await;
    let message = wire::frame(wire::MESSAGE, &[7; 1000]);
    let (begin, end) = message.split_at(500);
    let mut waiting = line.write_uni(&[&wire::channel(0), begin].concat()).await.unwrap();
    let mut busy = line.write_uni(&wire::channel(1)).await.unwrap();
    let others = 30;
    for _ in 0..others {
        busy.write_all(&wire::frame(wire::MESSAGE, b"first")).await.unwrap();
        tokio::time::sleep(limits().stall_timeout / 10).await;
    }
    assert_eq!(line.connection.close_reason(), None);
    waiting.write_all(end).await.unwrap();
    until("all messages arrive", || honest.taken.count(BAD) == others + 1).await;
    honest.close("a message that waits").await;
}
