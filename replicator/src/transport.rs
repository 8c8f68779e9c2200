//! Communication between nodes: small messages on channels, and separate bulk transfers.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{ErrorKind, Member, NodeId, into_error};

/// Carries messages between the nodes of one cluster.
///
/// A transport is independent of consensus. It works with every driver and serves all groups of a
/// node.
///
/// # Contract
///
/// - **Order.** Messages from one node to another on one [`Channel`] arrive in order and at most
///   once, unless the implementation documents otherwise (the memory hub can inject such faults).
///   Messages may be lost silently at any time; the driver retransmits as needed.
/// - **Isolation.** A full or slow channel does not delay other channels. A bulk transfer delays no
///   channel.
/// - **Identity.** `from` in [`Inbound::message`] is the sender's authenticated identity, and is
///   never taken from the message.
/// - **One cluster.** Other clusters use the same node ids. The transport refuses their nodes, even
///   if a wrong address leads them here. A group can distinguish them only after its first write.
/// - **Bounded.** Queues have limits. [`send`](Self::send) fails instead of waiting for capacity.
/// - **Reconnect.** The transport reconnects automatically, with backoff and jitter.
///
/// The node calls `send` and `members` in the context of its tokio runtime, so they can spawn
/// tasks. It may call `peers` and `revoked` on any thread. The transport may call
/// [`Inbound::message`] on any thread, too.
///
/// A transport that wraps another must forward every method, also those with a default.
///
/// The [`Any`] bound lets the application downcast to the concrete transport.
#[async_trait]
pub trait Transport: Any + fmt::Debug + Send + Sync + 'static {
    /// Returns this node's id.
    fn local_id(&self) -> NodeId;

    /// Returns the peers and their connection states, sorted by id.
    fn peers(&self) -> Vec<(NodeId, PeerState)>;

    /// Starts delivering to `inbound`. Called once; messages that arrive earlier are lost.
    fn receive(&self, inbound: Arc<dyn Inbound>);

    /// Queues a message for `to` without blocking. `Ok` does not mean that the message arrived.
    ///
    /// # Errors
    ///
    /// The message was dropped. Messages are never sent partially.
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> Result<(), SendError>;

    /// Sends a bulk body and waits until the receiver has all of it.
    ///
    /// After a lost connection, the transport reconnects and resumes at [`BulkSink::resume_at`].
    ///
    /// # Errors
    ///
    /// The receiver refused, or the transfer cannot finish. The receiver keeps any partial data.
    ///
    /// # Cancel safety
    ///
    /// A dropped future ends the transfer; offering the same [`BulkId`] again resumes it.
    async fn send_bulk(
        &self,
        to: NodeId,
        offer: BulkOffer,
        source: Arc<dyn BulkSource>,
    ) -> Result<(), BulkError>;

    /// Closes all connections, waits for the transport's tasks to end, and drops the [`Inbound`].
    /// Idempotent.
    ///
    /// # Cancel safety
    ///
    /// Closing continues if the future is dropped. Call again to wait for completion.
    async fn close(&self);

    /// Updates the members of the cluster.
    ///
    /// A transport that needs addresses connects to new members, and stops all traffic with removed
    /// ones. If a member has no address, the transport uses its own configuration.
    ///
    /// The default does nothing, which suits a transport that can already reach every node.
    fn members(&self, members: &[Member]) {
        let _ = members;
    }

    /// Refuses these credentials from now on, and ends their connections. Must not block.
    ///
    /// The node passes each revocation of its access policy once: those that it has stored before
    /// [`receive`](Self::receive), and later ones before it applies the next write. A revocation of
    /// a key is the SHA-256 hash of its `SubjectPublicKeyInfo`, in hexadecimal.
    /// `quorate::tls::CertificateInfo::is_revoked` checks a certificate against all forms.
    ///
    /// The default does nothing, which suits a transport without the cluster's TLS certificates.
    fn revoked(&self, revocations: &[String]) {
        let _ = revocations;
    }

    /// Returns a seed for the node, if the transport is a simulation that repeats from a seed.
    ///
    /// The seed must differ between nodes, and between restarts of a node. The default is `None`.
    fn seed(&self) -> Option<u64> {
        None
    }
}

/// Convenience methods, implemented for every [`Transport`].
pub trait TransportExt: Transport {
    /// Sends `message` to all peers without copying it. Returns the peers for which queueing
    /// failed.
    fn broadcast(&self, channel: Channel, message: &Bytes) -> Vec<(NodeId, SendError)> {
        let peers = self.peers().into_iter();
        peers
            .filter_map(|(peer, _)| Some((peer, self.send(peer, channel, message.clone()).err()?)))
            .collect()
    }
}

impl<T: Transport + ?Sized> TransportExt for T {}

/// A class of messages. Channels are independent, so that one class never blocks another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(clippy::exhaustive_enums, reason = "a transport must handle every channel")]
pub enum Channel {
    /// Votes and heartbeats: small and urgent.
    Control,
    /// Log entries and proposals of the group.
    Entries,
    /// Forwarded requests and their answers.
    Requests,
}

impl Channel {
    /// All channels.
    pub const ALL: [Self; 3] = [Self::Control, Self::Entries, Self::Requests];
}

/// The state of the connection to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerState {
    /// The connection is established and mutually authenticated.
    Connected,
    /// The transport is connecting or reconnecting.
    Connecting {
        /// Why the last attempt failed, if one did.
        reason: Option<String>,
    },
}

/// Handles the inbound traffic of a transport.
#[async_trait]
pub trait Inbound: fmt::Debug + Send + Sync + 'static {
    /// Handles one message.
    ///
    /// A pending future applies backpressure: it delays only later messages from the same peer on
    /// the same channel.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped when the connection ends or the transport closes; the message is then
    /// lost.
    async fn message(&self, from: NodeId, channel: Channel, message: Bytes);

    /// Called when the connection state of a peer changes.
    fn peer(&self, peer: NodeId, state: PeerState);

    /// Hints that the process of `peer` has died, for example because its port refuses packets.
    ///
    /// The node then replaces a leader without waiting for the election timeout. A transport need
    /// not give hints, and a wrong one is safe. Wrong hints cause a needless election only if a
    /// majority of the voters receives them.
    fn peer_gone(&self, peer: NodeId) {
        let _ = peer;
    }

    /// Accepts a peer's bulk offer by returning a sink for the body.
    ///
    /// # Errors
    ///
    /// An error refuses the offer. Its message is sent to the peer.
    fn bulk(&self, from: NodeId, offer: BulkOffer) -> Result<Box<dyn BulkSink>, String>;
}

/// Why a message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The peer is not one this transport knows.
    #[error("{0} is not a peer of this node")]
    UnknownPeer(NodeId),
    /// The queue of this peer and channel is full.
    #[error("queue to the peer is full; the message was dropped")]
    QueueFull,
    /// The message is larger than [`MESSAGE_BYTES_MAX`](crate::limits::MESSAGE_BYTES_MAX).
    #[error("message has {0} bytes, which exceeds the message size limit")]
    TooLarge(usize),
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

impl SendError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::UnknownPeer(_) | Self::TooLarge(_) => ErrorKind::Invalid,
            Self::QueueFull => ErrorKind::Unavailable,
            Self::Closed => ErrorKind::Closed,
        }
    }
}

into_error!(SendError);

/// Identifies a bulk body, so that an interrupted transfer can be resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BulkId(pub u128);

/// The announcement that precedes a bulk body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkOffer {
    /// The id of the body, the same for each attempt.
    pub id: BulkId,
    /// Its length in bytes.
    pub bytes: u64,
    /// Driver metadata, at most [`BULK_HEAD_BYTES_MAX`](crate::limits::BULK_HEAD_BYTES_MAX) bytes.
    pub head: Bytes,
}

/// Random access to a bulk body, on the sender's side.
#[async_trait]
pub trait BulkSource: fmt::Debug + Send + Sync + 'static {
    /// Reads at `offset`. Returns between 1 and `bytes_max` bytes if `offset` is before the end.
    ///
    /// # Errors
    ///
    /// The body cannot be read. The transfer fails with this message.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn read(&self, offset: u64, bytes_max: usize) -> Result<Bytes, String>;
}

/// Receives a bulk body. Chunks arrive complete, verified, in order and without gaps, starting at
/// [`resume_at`](Self::resume_at).
#[async_trait]
pub trait BulkSink: fmt::Debug + Send + 'static {
    /// Returns the number of bytes retained from an earlier attempt. The sender resumes there.
    fn resume_at(&self) -> u64;

    /// Writes the next chunk. A pending future applies backpressure to the sender.
    ///
    /// # Errors
    ///
    /// An error ends the transfer. Its message is reported to the sender.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped when the connection ends. A chunk counts as written once this returns.
    async fn write(&mut self, chunk: Bytes) -> Result<(), String>;

    /// Completes the transfer after the last chunk.
    ///
    /// # Errors
    ///
    /// The complete body is invalid. The error is reported to the sender.
    ///
    /// # Cancel safety
    ///
    /// Called once; the future is dropped only when the transport closes.
    async fn finish(self: Box<Self>) -> Result<(), String>;
}

/// Why a bulk transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BulkError {
    /// The peer is not one this transport knows.
    #[error("{0} is not a peer of this node")]
    UnknownPeer(NodeId),
    /// The receiver refused the body.
    #[error("the receiver refused: {0}")]
    Refused(String),
    /// The sender could not read the body.
    #[error("the body could not be read: {0}")]
    Source(String),
    /// The peer stayed unreachable until the transfer timed out.
    #[error("the peer cannot be reached: {0}")]
    Unreachable(String),
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

impl BulkError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::UnknownPeer(_) => ErrorKind::Invalid,
            Self::Refused(_) | Self::Unreachable(_) => ErrorKind::Unavailable,
            Self::Source(_) => ErrorKind::Fault,
            Self::Closed => ErrorKind::Closed,
        }
    }
}

into_error!(BulkError);
