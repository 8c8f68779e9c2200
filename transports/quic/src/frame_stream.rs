//! Reads frames from a stream.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::codec::{Decoder, Frame, FrameError, Kind};
use crate::protocol::{Connection, ConnectionError, Ended, RecvStream};

/// The number of chunks per read. With QUIC, each chunk is the data of one packet.
const PIECES: usize = 32;

/// Reads frames.
#[derive(Debug)]
pub(crate) struct FrameStream {
    connection: Arc<dyn Connection>,
    stream: Box<dyn RecvStream>,
    decoder: Decoder,
    /// The chunks of the last read.
    pieces: Box<[Bytes; PIECES]>,
    /// The indexes of the chunks that the decoder has not seen.
    unread: Range<usize>,
    stall_timeout: Duration,
    /// The connection's count of arrived data at the last stall check.
    arrived: u64,
}

/// Why a stream yields no more frames.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum StreamError {
    /// The received bytes violate the protocol.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The other end stopped in the middle of a frame, and sent nothing else either.
    #[error("no data arrived for {0:?} in the middle of a frame (limits.stall_timeout)")]
    Stalled(Duration),
    /// The other end reset or stopped the stream.
    #[error("the stream was reset")]
    GivenUp,
    /// The connection has ended.
    #[error("the connection has ended: {0}")]
    Lost(ConnectionError),
}

impl FrameStream {
    /// Wraps a stream of `connection`.
    pub(crate) fn new(
        connection: &Arc<dyn Connection>,
        stream: Box<dyn RecvStream>,
        stall_timeout: Duration,
    ) -> Self {
        let (connection, decoder) = (Arc::clone(connection), Decoder::default());
        let pieces = Box::default();
        Self { connection, stream, decoder, pieces, unread: 0..0, stall_timeout, arrived: 0 }
    }

    /// Wraps a stream that may carry only the kinds of hello that `decoder` accepts.
    pub(crate) fn greeting(
        connection: &Arc<dyn Connection>,
        stream: Box<dyn RecvStream>,
        decoder: Decoder,
        stall_timeout: Duration,
    ) -> Self {
        Self { decoder, ..Self::new(connection, stream, stall_timeout) }
    }

    /// Returns the next frame, or `None` at the end of the stream.
    ///
    /// Cancel safe: received data stays buffered.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, StreamError> {
        loop {
            if let Some(frame) = self.decoder.next()? {
                return Ok(Some(frame));
            }
            if let Some(index) = self.unread.next() {
                self.decoder.push(std::mem::take(&mut self.pieces[index]));
                continue;
            }
            let reading = poll_fn(|context| self.stream.poll_read(context, &mut *self.pieces));
            let read = if self.decoder.in_frame() {
                match tokio::time::timeout(self.stall_timeout, reading).await {
                    Ok(read) => read,
                    Err(_) => {
                        // Streams with a higher priority can starve this one, which is not a stall.
                        let before =
                            std::mem::replace(&mut self.arrived, self.connection.arrived());
                        if self.arrived == before {
                            return Err(StreamError::Stalled(self.stall_timeout));
                        }
                        continue;
                    }
                }
            } else {
                reading.await
            };
            let Some(count) = read? else {
                self.decoder.end()?;
                return Ok(None);
            };
            self.unread = 0..count;
        }
    }

    /// Returns the next frame, treating the end of the stream as an error.
    pub(crate) async fn expect(&mut self) -> Result<Frame, StreamError> {
        self.next().await?.ok_or(StreamError::Frame(FrameError::Truncated))
    }

    /// Returns the body of the next frame, which must be of this kind.
    pub(crate) async fn expect_kind(&mut self, kind: Kind) -> Result<Bytes, StreamError> {
        Ok(self.expect().await?.expect(kind)?)
    }
}

impl From<Ended> for StreamError {
    fn from(ended: Ended) -> Self {
        match ended {
            Ended::Lost(error) => Self::Lost(error),
            Ended::GivenUp => Self::GivenUp,
        }
    }
}
