//! The hello exchange, which both ends complete before they count as connected.
//!
//! A *hello* is the first message after the TLS handshake. It names the sender and its protocol
//! version.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use quorate_replicator::{ClusterId, NodeId};

use crate::Subject;
use crate::codec::{Decoder, Frame, FrameError, Kind, frame};
use crate::frame_stream::{FrameStream, StreamError};
use crate::protocol::{Connection, SendStream};

/// The version of the stream protocol. The ALPN version separately defines the hello format.
pub(crate) const PROTOCOL: u32 = 1;

/// Why a well-formed hello is refused. `who` is its sender, `said` is what the hello claims, and
/// `certified` is what the sender's TLS certificate proves.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(
        "{who} speaks version {protocol} of the protocol, the other end speaks {PROTOCOL}; upgrade \
         the older one"
    )]
    Protocol { who: String, protocol: u32 },
    #[error("{who} claims to be in cluster {said}, but its certificate is for {certified}")]
    Cluster { who: String, said: ClusterId, certified: ClusterId },
    #[error("the certificate belongs to {certified}, but the hello names {said}")]
    Name { certified: String, said: String },
    /// The sender `node` meant to reach the node `to`, but has reached this node, `me`.
    #[error("{node} tried to reach {to}, but this is {me}; check its table of peers")]
    Receiver { node: NodeId, to: NodeId, me: NodeId },
}

/// Identifies a node to a peer.
///
/// The TLS certificate already proves the node and the cluster. The hello repeats them so that both
/// ends detect a mismatch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) protocol: u32,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// The node's incarnation, which increases with each start.
    pub(crate) incarnation: u64,
    /// The number of the sender's latest dial to the receiver, which may be this connection.
    /// Numbers increase within an incarnation, so the receiver can detect a stale hello.
    pub(crate) attempt: u64,
    /// The intended receiver.
    pub(crate) to: NodeId,
}

impl Hello {
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = begin(self.protocol, self.cluster);
        for number in [self.node.number(), self.incarnation, self.attempt, self.to.number()] {
            body.extend_from_slice(&number.to_le_bytes());
        }
        frame(Kind::Hello, &body)
    }

    /// Parses a frame body. Accepts any bytes of the right length; `check` validates the fields.
    pub(crate) fn decode(body: Bytes) -> Result<Self, FrameError> {
        decode(Kind::Hello, body, |protocol, cluster, body| {
            let mut number = || body.try_get_u64_le().ok();
            Some(Self {
                protocol,
                cluster,
                node: NodeId::new(number()?),
                incarnation: number()?,
                attempt: number()?,
                to: NodeId::new(number()?),
            })
        })
    }

    /// Checks a hello that this node, `me`, has received. It must have this protocol version, be
    /// addressed to `me`, and name the `cluster` and `node` of the sender's TLS certificate.
    pub(crate) fn check(
        &self,
        cluster: ClusterId,
        node: NodeId,
        me: NodeId,
    ) -> Result<(), HelloError> {
        check(&node, self.protocol, self.cluster, cluster)?;
        check_name(&node, &self.node)?;
        if self.to != me {
            return Err(HelloError::Receiver { node, to: self.to, me });
        }
        Ok(())
    }
}

/// Identifies a client to a node. The client need not know which node it has dialled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientHello {
    pub(crate) protocol: u32,
    pub(crate) cluster: ClusterId,
    pub(crate) name: String,
}

impl ClientHello {
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = begin(self.protocol, self.cluster);
        body.extend_from_slice(self.name.as_bytes());
        frame(Kind::ClientHello, &body)
    }

    /// Parses a frame body, which must contain a valid client name.
    pub(crate) fn decode(body: Bytes) -> Result<Self, FrameError> {
        decode(Kind::ClientHello, body, |protocol, cluster, body| {
            let name = body.split_off(0);
            match Subject::client(cluster, std::str::from_utf8(&name).ok()?).ok()? {
                Subject::Client { name, .. } => Some(Self { protocol, cluster, name }),
                Subject::Node { .. } => None,
            }
        })
    }

    /// Checks a hello from the authenticated client `name`.
    pub(crate) fn check(&self, cluster: ClusterId, name: &str) -> Result<(), HelloError> {
        let who = format!("client {name}");
        check(&who, self.protocol, self.cluster, cluster)?;
        check_name(&who, &format!("client {}", self.name))
    }
}

/// Identifies a node to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Welcome {
    pub(crate) protocol: u32,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// The node's incarnation, which increases with each start.
    pub(crate) incarnation: u64,
    /// The maximum number of concurrent lanes for the client.
    pub(crate) lanes_max: u32,
}

impl Welcome {
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = begin(self.protocol, self.cluster);
        body.extend_from_slice(&self.node.number().to_le_bytes());
        body.extend_from_slice(&self.incarnation.to_le_bytes());
        body.extend_from_slice(&self.lanes_max.to_le_bytes());
        frame(Kind::Welcome, &body)
    }

    /// Parses a frame body. Accepts any bytes of the right length; `check` validates the fields.
    pub(crate) fn decode(body: Bytes) -> Result<Self, FrameError> {
        decode(Kind::Welcome, body, |protocol, cluster, body| {
            Some(Self {
                protocol,
                cluster,
                node: NodeId::new(body.try_get_u64_le().ok()?),
                incarnation: body.try_get_u64_le().ok()?,
                lanes_max: body.try_get_u32_le().ok()?,
            })
        })
    }

    /// Checks a welcome from the authenticated `node`.
    pub(crate) fn check(&self, cluster: ClusterId, node: NodeId) -> Result<(), HelloError> {
        check(&node, self.protocol, self.cluster, cluster)?;
        check_name(&node, &self.node)
    }
}

/// Sends the hello on an outgoing connection, and returns the body of the reply.
pub(crate) async fn greet(
    connection: &Arc<dyn Connection>,
    hello: Bytes,
    answer: Kind,
    stall_timeout: Duration,
) -> Result<Bytes, StreamError> {
    let (mut send, recv) = connection.open_bi().await.map_err(StreamError::Lost)?;
    // If the write fails, the following read reports the cause.
    let _ = send.write_all(&mut [hello]).await;
    send.finish();
    FrameStream::greeting(connection, recv, Decoder::only(answer), stall_timeout)
        .expect_kind(answer)
        .await
}

/// Waits for the first frame on an incoming connection. Returns it and the stream for the reply.
pub(crate) async fn greeted(
    connection: &Arc<dyn Connection>,
    decoder: Decoder,
    stall_timeout: Duration,
) -> Result<(Frame, Box<dyn SendStream>), StreamError> {
    let (send, recv) = connection.accept_bi().await.map_err(StreamError::Lost)?;
    Ok((FrameStream::greeting(connection, recv, decoder, stall_timeout).expect().await?, send))
}

/// Encodes the prefix that all hellos share.
fn begin(protocol: u32, cluster: ClusterId) -> Vec<u8> {
    let mut body = protocol.to_le_bytes().to_vec();
    body.extend_from_slice(&cluster.bytes());
    body
}

/// Parses the shared prefix, and then calls `rest`, which must consume the remaining bytes.
fn decode<T>(
    kind: Kind,
    mut body: Bytes,
    rest: impl FnOnce(u32, ClusterId, &mut Bytes) -> Option<T>,
) -> Result<T, FrameError> {
    let wrong = |_| FrameError::Body(kind);
    let protocol = body.try_get_u32_le().map_err(wrong)?;
    let cluster = ClusterId::new(body.try_get_u128().map_err(wrong)?.to_be_bytes());
    let read = rest(protocol, cluster, &mut body);
    read.filter(|_| body.is_empty()).ok_or(FrameError::Body(kind))
}

fn check(
    who: &dyn Display,
    protocol: u32,
    theirs: ClusterId,
    cluster: ClusterId,
) -> Result<(), HelloError> {
    if protocol != PROTOCOL {
        return Err(HelloError::Protocol { who: who.to_string(), protocol });
    }
    if theirs != cluster {
        return Err(HelloError::Cluster { who: who.to_string(), said: theirs, certified: cluster });
    }
    Ok(())
}

fn check_name<T: Display + PartialEq>(certified: &T, said: &T) -> Result<(), HelloError> {
    if said == certified {
        Ok(())
    } else {
        Err(HelloError::Name { certified: certified.to_string(), said: said.to_string() })
    }
}
