//! Fuzzes the multiplexer of the TCP transport.

use quorate_transport_quic::tcp::fuzzing;

use crate::input::Input;

/// Reads a chunk size, followed by the bytes of a connection.
pub(crate) fn check(bytes: &[u8]) {
    let mut input = Input(bytes);
    let piece = usize::from(input.u8());
    let whole = fuzzing::receive(input.0, input.0.len(), false);
    assert_eq!(whole, fuzzing::receive(input.0, piece, false), "chunking changed the result");
    let (data, _) = fuzzing::receive(input.0, piece, true);
    let delivered: usize = data.values().map(Vec::len).sum();
    assert!(delivered <= input.0.len(), "delivered bytes that were not sent");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let frame = |kind: u8, subject: u64, value: u32, payload: &[u8]| {
        [&[kind][..], &subject.to_le_bytes(), &value.to_le_bytes(), payload].concat()
    };
    let bi =
        [frame(1, 0, 0, b""), frame(2, 0, 5, b"hello"), frame(6, 0, 9, b""), frame(3, 0, 0, b"")];
    let uni =
        [frame(1, 2, 0, b""), frame(2, 2, 2, b"\0a"), frame(2, 2, 1, b"b"), frame(4, 2, 0, b"")];
    let rest = [
        frame(1, 4, 0, b""),
        frame(5, 4, 0, b""),
        frame(7, 1, 3, b""),
        frame(8, 7, 0, b""),
        frame(9, 7, 0, b""),
        frame(10, 1, 3, b"bye"),
    ];
    let (bi, uni) = (bi.concat(), uni.concat());
    let all = [&bi[..], &uni, &rest.concat()].concat();
    [bi, uni, all].map(|frames| [&[5], &frames[..]].concat()).into()
}
