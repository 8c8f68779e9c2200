//! The entry point for `fuzz/`, which feeds untrusted bytes to the multiplexer.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use crate::tcp::mux::{Class, Mux, Side};
use crate::tcp::stream::Sending;

/// Feeds `input` to an admitted listener, `piece` bytes at a time. Returns the data of each stream,
/// and why the connection has ended.
///
/// If `serves`, the listener echoes and releases streams between the pieces, so that the result
/// depends on `piece`.
pub fn receive(
    input: &[u8],
    piece: usize,
    serves: bool,
) -> (BTreeMap<u64, Vec<u8>>, Option<String>) {
    let mut listener = Listener { mux: Mux::new(Side::Listener), open: Vec::new() };
    let mut data = BTreeMap::new();
    listener.mux.admit(2, 2, 32 << 10);
    listener.serve(&mut data);
    for piece in input.chunks(piece.max(1)) {
        listener.mux.receive(piece, Duration::ZERO);
        if serves {
            listener.serve(&mut data);
        }
    }
    listener.serve(&mut data);
    (data, listener.mux.ended().map(ToString::to_string))
}

struct Listener {
    mux: Mux,
    open: Vec<(u64, Class)>,
}

impl Listener {
    /// Reads all streams. Releases one at its end, and after a chunk that begins with 0.
    fn serve(&mut self, data: &mut BTreeMap<u64, Vec<u8>>) {
        let (Self { mux, open }, waker) = (self, Waker::noop());
        for class in [Class::Bi, Class::Uni] {
            open.extend(std::iter::from_fn(|| Some((mux.accept(class)?, class))));
        }
        open.retain(|(stream, class)| {
            let mut chunks = [Bytes::new()];
            let mut is_left = false;
            while let Poll::Ready(read) = mux.read(*stream, &mut chunks, waker) {
                is_left |= read != Ok(Some(1)) || chunks[0][0] == 0;
                if read != Ok(Some(1)) {
                    break;
                }
                data.entry(*stream).or_default().extend_from_slice(&chunks[0]);
                if *class == Class::Bi {
                    let _ = mux.write(*stream, &mut chunks, waker);
                }
            }
            if is_left {
                mux.release_receiving(*stream);
                if *class == Class::Bi {
                    mux.change_sending(*stream, Sending::release);
                }
            }
            !is_left
        });
        mux.emit(&mut Vec::new(), waker);
    }
}
