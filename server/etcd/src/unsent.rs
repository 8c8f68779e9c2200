//! Encoded messages, which stay charged to their principal's account until the connection has sent
//! them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use quorate_client::account::{Holder, Share, Transfer, Transfers};

/// Messages are sent in pieces of this size. Each piece that a client takes shows that it has not
/// stalled.
const PIECE_BYTES: usize = 64 << 10;

/// The connection of a request, and the transfers of its principal, once that is known.
pub(crate) struct Recipient {
    pub(crate) holder: Holder,
    pub(crate) transfers: Option<Transfers>,
}

impl Recipient {
    /// Returns the pieces for the connection.
    pub(crate) fn pieces(
        &self,
        encoded: Vec<u8>,
        shares: Vec<Share>,
    ) -> impl Stream<Item = Bytes> + use<> {
        let (transfer, end) =
            (self.transfers.as_ref().map(|it| it.begin(&self.holder)), encoded.len());
        let whole = Arc::new(Unsent { encoded, transfer, _shares: shares });
        let piece = move |at| Piece(Arc::clone(&whole), at..end.min(at + PIECE_BYTES));
        stream::iter((0..end).step_by(PIECE_BYTES).map(piece).map(Bytes::from_owner))
    }
}

struct Unsent {
    encoded: Vec<u8>,
    transfer: Option<Transfer>,
    _shares: Vec<Share>,
}

struct Piece(Arc<Unsent>, Range<usize>);

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.0.encoded[self.1.clone()]
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        if self.1.end < self.0.encoded.len() {
            self.0.transfer.iter().for_each(Transfer::advance);
        }
    }
}
