//! Lanes: bidirectional message streams that a client opens and a node serves.
//!
//! ```text
//!   LaneSender::send --> frames of messages --> one stream --> LaneReceiver::next
//! ```
//!
//! 1. While the connection lasts, a lane delivers each message once and in order. Lanes do not
//!    block one another.
//! 2. Flow control blocks the sender when the receiver stops reading.
//! 3. A protocol violation on a lane closes the connection, as on any other stream.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::frame_stream::{FrameStream, StreamError};
use crate::packing::{Packing, own_head};
use crate::protocol::{CloseCode, Connection, ConnectionError, Ended, RecvStream, SendStream};
use crate::wire::Messages;
use crate::{certificate, explain};

/// Either end of a connection that carries lanes.
#[derive(Debug)]
pub(crate) struct Carrier {
    pub(crate) connection: Arc<dyn Connection>,
    /// The names of the local and the remote end, for error messages.
    me: &'static str,
    who: String,
    stall_timeout: Duration,
    /// The reason, if the local end closed the connection.
    ended: OnceLock<String>,
    /// Notifies the receiver, if any, when the carrier is dropped.
    _alive: Option<oneshot::Sender<()>>,
}

impl Carrier {
    pub(crate) fn new(
        connection: Arc<dyn Connection>,
        me: &'static str,
        who: String,
        stall_timeout: Duration,
        alive: Option<oneshot::Sender<()>>,
    ) -> Self {
        Self { connection, me, who, stall_timeout, ended: OnceLock::new(), _alive: alive }
    }

    /// Returns whether the local end has closed the connection.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    /// Closes the connection with a reason. Only the first call has an effect.
    pub(crate) fn end(&self, code: CloseCode, description: &str) {
        if self.ended.set(description.to_owned()).is_ok() {
            self.connection.close(code, description);
        }
    }

    /// Waits until the connection is closed, and returns the reason.
    pub(crate) async fn closed(&self) -> String {
        self.explain(&self.connection.closed().await)
    }

    /// Describes why the connection ended.
    pub(crate) fn explain(&self, error: &ConnectionError) -> String {
        match (error, self.ended.get()) {
            (ConnectionError::LocallyClosed, Some(description)) => description.clone(),
            _ => explain::lost_by(self.me, &self.who, error),
        }
    }

    fn lost(&self, error: &ConnectionError) -> LaneError {
        LaneError::Closed { reason: self.explain(error) }
    }

    /// Converts a stream error to a lane error. Closes the connection on a protocol violation.
    fn failed(&self, error: StreamError) -> LaneError {
        match error {
            StreamError::Lost(error) => self.lost(&error),
            StreamError::GivenUp => LaneError::GivenUp,
            other => {
                let problem = format!("{} broke the protocol: {other}", self.who);
                self.end(CloseCode::Protocol, &problem);
                LaneError::Protocol { problem }
            }
        }
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        // The empty reason must not change: nodes, including released versions, match it.
        self.connection.close(CloseCode::Closed, "");
    }
}

/// A bidirectional message stream that a client opens and a node serves. Either end may close its
/// direction first.
pub struct Lane {
    sender: LaneSender,
    receiver: LaneReceiver,
}

impl Lane {
    /// Creates a lane from the halves of a stream.
    pub(crate) fn new(
        carrier: &Arc<Carrier>,
        send: Box<dyn SendStream>,
        recv: Box<dyn RecvStream>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let permit = permit.map(Arc::new);
        let sender = LaneSender {
            stream: send,
            packing: Packing::default(),
            writing: Vec::new(),
            carrier: Arc::clone(carrier),
            _permit: permit.clone(),
        };
        let receiver = LaneReceiver {
            frames: FrameStream::new(&carrier.connection, recv, carrier.stall_timeout),
            messages: None,
            failed: None,
            carrier: Arc::clone(carrier),
            _permit: permit,
        };
        Self { sender, receiver }
    }

    /// Opens a lane on an outgoing connection. The permit is released when both halves are dropped.
    pub(crate) async fn open(
        carrier: &Arc<Carrier>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Self, LaneError> {
        let opened = carrier.connection.open_bi().await;
        let (send, recv) = opened.map_err(|error| carrier.lost(&error))?;
        Ok(Self::new(carrier, send, recv, Some(permit)))
    }

    /// Returns the [id](crate::CertificateInfo::key_id) of the TLS key of the other end.
    pub fn remote_key_id(&self) -> Option<String> {
        certificate::key_id(self.sender.carrier.connection.certificates().first()?).ok()
    }

    /// Splits the lane into halves that separate tasks can use.
    pub fn split(self) -> (LaneSender, LaneReceiver) {
        (self.sender, self.receiver)
    }
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane").field("with", &self.sender.carrier.who).finish_non_exhaustive()
    }
}

/// The sending half of a lane.
///
/// Dropping it closes this direction after the messages already sent. Dropping it in the middle of
/// a message resets the stream instead.
pub struct LaneSender {
    stream: Box<dyn SendStream>,
    packing: Packing,
    /// The unwritten remainder of the current batch.
    writing: Vec<Bytes>,
    carrier: Arc<Carrier>,
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl LaneSender {
    /// Sends messages in order.
    ///
    /// Waits while the receiver's window is full. Written data is transmitted immediately. Small
    /// messages in one call share frames, which is much cheaper than separate calls.
    ///
    /// # Errors
    ///
    /// - A message is too large. No message of this call is sent.
    /// - The lane is closed. Some messages may have arrived.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, unwritten data stays buffered, and the next call sends it first.
    pub async fn send(&mut self, messages: Vec<Bytes>) -> Result<(), LaneError> {
        let large = messages.iter().map(Bytes::len).find(|bytes| *bytes > MESSAGE_BYTES_MAX);
        if let Some(bytes) = large {
            return Err(LaneError::TooLarge { bytes });
        }
        for message in messages {
            let head = own_head(&message);
            self.packing.push(message, head);
        }
        self.flush().await
    }

    /// Closes this direction, so that the receiver sees the end of the lane. Messages already sent
    /// still arrive if the connection lasts long enough.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send), because this method first writes any data left by a cancelled call.
    ///
    /// # Cancel safety
    ///
    /// When the future is dropped the direction ends as if the sender were dropped.
    pub async fn finish(mut self) -> Result<(), LaneError> {
        self.flush().await?;
        self.stream.finish().then_some(()).ok_or(LaneError::GivenUp)
    }

    async fn flush(&mut self) -> Result<(), LaneError> {
        loop {
            if self.writing.is_empty() {
                self.writing = self.packing.take().pieces;
            }
            if self.writing.is_empty() {
                return Ok(());
            }
            match self.stream.write(&mut self.writing).await {
                Ok(whole) => drop(self.writing.drain(..whole)),
                Err(error) => {
                    // Later writes will fail too, so do not let unsent data accumulate.
                    self.packing = Packing::default();
                    self.writing.clear();
                    return Err(match error {
                        Ended::Lost(error) => self.carrier.lost(&error),
                        Ended::GivenUp => LaneError::GivenUp,
                    });
                }
            }
        }
    }
}

impl Drop for LaneSender {
    fn drop(&mut self) {
        if !self.writing.is_empty() {
            // Finishing the stream would truncate a frame.
            self.stream.reset();
        }
    }
}

impl fmt::Debug for LaneSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LaneSender").field("to", &self.carrier.who).finish_non_exhaustive()
    }
}

/// The receiving half of a lane. Dropping it asks the other end to stop sending.
pub struct LaneReceiver {
    frames: FrameStream,
    /// The remaining messages of the latest frame.
    messages: Option<Messages>,
    /// The first error. It is permanent, because message boundaries are unknown afterwards.
    failed: Option<LaneError>,
    carrier: Arc<Carrier>,
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl LaneReceiver {
    /// Returns the next message, or `None` once the other end has closed its direction.
    ///
    /// A small message is a slice of a frame of up to 4 KiB. The frame stays allocated until all of
    /// its messages are dropped.
    ///
    /// # Errors
    ///
    /// The lane or its connection has ended. A protocol violation also closes the connection.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing: received data stays buffered for the next call.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LaneError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let next = self.read().await;
        next.map_err(|error| {
            let error = self.carrier.failed(error);
            self.failed.insert(error).clone()
        })
    }

    async fn read(&mut self) -> Result<Option<Bytes>, StreamError> {
        loop {
            if let Some(messages) = &mut self.messages {
                if let Some(message) = messages.next()? {
                    return Ok(Some(message));
                }
                self.messages = None;
            }
            // A lane that is always ready must not starve other tasks.
            tokio::task::coop::consume_budget().await;
            match self.frames.next().await? {
                Some(frame) => self.messages = Some(Messages::of(frame)?),
                None => return Ok(None),
            }
        }
    }
}

impl fmt::Debug for LaneReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LaneReceiver").field("from", &self.carrier.who).finish_non_exhaustive()
    }
}

/// An error in opening or using a lane.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LaneError {
    /// The connection has ended, and all its lanes with it.
    #[error("{reason}")]
    Closed {
        /// The cause.
        reason: String,
    },
    /// The other end abandoned this lane. The connection is still usable.
    #[error("the other end abandoned this lane; open another one")]
    GivenUp,
    /// The other end violated the protocol, so the connection was closed.
    #[error("{problem}")]
    Protocol {
        /// A description of the violation.
        problem: String,
    },
    /// A message exceeds the size limit.
    #[error("a message has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}; split it")]
    TooLarge {
        /// The size of the message.
        bytes: usize,
    },
    /// The connection has reached its lane limit.
    #[error("{max} lanes are open, which is the limit (limits.client_lanes_max); close one first")]
    TooMany {
        /// The limit.
        max: usize,
    },
}
