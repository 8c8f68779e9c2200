//! Fuzzes the stream framing and frame bodies that QUIC and TCP carry.

use quorate_transport_quic::fuzzing;

use crate::input::{Input, SeedBuilder, reaches_fixed_point};

/// Reads a mode byte and a chunk size, followed by a raw stream or by bodies to frame and checksum.
pub(crate) fn check(bytes: &[u8]) {
    let mut input = Input(bytes);
    let (how, piece) = (input.u8(), usize::from(input.u8()));
    if how.is_multiple_of(2) {
        let whole = fuzzing::stream(input.0, input.0.len());
        assert_eq!(whole, fuzzing::stream(input.0, piece), "chunking changed the result");
        assert!(input.0.starts_with(&whole.0), "decoded frames that were not sent");
        return;
    }
    let mut stream = Vec::new();
    while !input.is_empty() {
        let (kind, body) = (input.u8() % 14, input.piece());
        let Some(frame) = fuzzing::seal(kind, body) else {
            assert_eq!(fuzzing::body(kind, body), None, "decoded a body that cannot be framed");
            continue;
        };
        if let Some(written) = fuzzing::body(kind, body) {
            // Invalid UTF-8 is decoded lossily. All other bodies have a canonical encoding.
            if written != frame {
                reaches_fixed_point(body, |body| {
                    fuzzing::body(kind, body).map(|frame| frame.slice(8..))
                });
                assert!(
                    String::from_utf8(body.to_vec()).is_err(),
                    "non-canonical frame of kind {kind}"
                );
            }
        }
        stream.extend_from_slice(&frame);
    }
    let (read, whole) = fuzzing::stream(&stream, piece);
    assert!(whole && read == stream, "a frame with a valid checksum was not decoded");
    // A single bit flip must be detected.
    if !stream.is_empty() {
        let at = (stream.len() - 1).min(usize::from(how) * piece);
        stream[at] ^= 1 << (how % 8);
        let (read, whole) = fuzzing::stream(&stream, piece);
        assert!(!whole && read.len() <= at, "a bit flip went undetected");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let hello = [&1_u32.to_le_bytes()[..], &[0xa5; 16], &[2; 32]].concat();
    let client = [&1_u32.to_le_bytes()[..], &[0xa5; 16], b"ops"].concat();
    let welcome = [&1_u32.to_le_bytes()[..], &[0xa5; 16], &[3; 20]].concat();
    let bodies: [(u8, &[u8]); 14] = [
        (1, &hello),
        (2, &[1]),
        (3, b"a message"),
        (4, &[3, 0, b'a', b'b', b'c', 0, 0]),
        (5, &[9; 28]),
        (6, &[1; 8]),
        (7, &[1; 40]),
        (8, &[1; 8]),
        (9, &[]),
        (10, b"no room"),
        (11, &client),
        (12, &welcome),
        (13, b"an introduction"),
        (14, &[]),
    ];
    let mut seeds: Vec<_> = bodies
        .iter()
        .map(|(kind, body)| SeedBuilder::default().u8(1).u8(3).u8(*kind).piece(body).0)
        .collect();
    let frames = bodies.iter().filter_map(|(kind, body)| fuzzing::seal(*kind, body));
    seeds.push([&[0, 5][..], &frames.collect::<Vec<_>>().concat()].concat());
    seeds
}
