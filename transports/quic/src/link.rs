//! Serves a connection between two nodes, from the hello exchange until it closes.
//!
//! ```text
//!   queue of each channel --task--> uni stream -----------> uni stream --task--> Inbound::message
//!   send_bulk ---------------------> bidi stream <---------> bidi stream --task--> BulkSink
//! ```
//!
//! All tasks of a connection end before the next connection to the same peer is served. A message
//! of an old connection therefore never arrives after one of a new connection.

use std::sync::Arc;

use quorate_replicator::{Channel, Inbound, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::bulk_receive;
use crate::codec::{Frame, Kind};
use crate::explain;
use crate::frame_stream::{FrameStream, StreamError};
use crate::hints;
use crate::node::Node;
use crate::peer::{Link, Peer};
use crate::protocol::{CloseCode, Connection, Ended, SendStream};
use crate::wire;

/// Returns the stream priority of a channel. Higher values are sent first.
fn priority(channel: Channel) -> i32 {
    match channel {
        Channel::Control => 3,
        Channel::Requests => 2,
        Channel::Entries => 1,
    }
}

/// The protocol violation for which a task closes its connection.
type Broken = String;

/// Serves an active connection. Returns when all of its tasks have stopped.
pub(crate) async fn serve(node: &Arc<Node>, peer: &Arc<Peer>, link: Arc<Link>) {
    let _serving = tokio::select! {
        biased;
        // The connection may be replaced or lost while it waits for the previous one to end.
        error = link.connection.closed() => {
            peer.lost(link.generation, explain::lost(&peer.id.to_string(), &error));
            node.changed();
            return;
        }
        serving = peer.serving.lock() => serving,
    };
    let _counted = node.serving();
    let _lost = Lost { node, peer, link: &link };
    let Some(inbound) = node.inbound() else { return };
    if !peer.connected(&link) {
        let reason = format!("{} no longer needs this connection", node.id);
        link.connection.close(CloseCode::Superseded, &reason);
        return;
    }
    node.changed();
    tracing::info!(node = %node.id, peer = %peer.id, incarnation = link.incarnation, "connected");
    node.spawn(hints::watch(Arc::clone(node), Arc::clone(peer), Arc::clone(&link)));
    run(node, peer, &link, &inbound).await;
}

/// Cleans up after a connection, even if serving it is cancelled.
struct Lost<'a> {
    node: &'a Node,
    peer: &'a Peer,
    link: &'a Link,
}

impl Drop for Lost<'_> {
    fn drop(&mut self) {
        let connection = &*self.link.connection;
        let reason = match connection.close_reason() {
            Some(error) => explain::lost(&self.peer.id.to_string(), &error),
            None => "this node is shutting down".into(),
        };
        // The connection is still open here only if the node is shutting down.
        connection.close(CloseCode::Closed, "the node is shutting down");
        self.peer.queues().for_each(crate::queue::Queue::close);
        tracing::info!(node = %self.node.id, peer = %self.peer.id, "disconnected: {reason}");
        self.peer.lost(self.link.generation, reason);
        self.node.changed();
    }
}

async fn run(node: &Arc<Node>, peer: &Arc<Peer>, link: &Link, inbound: &Arc<dyn Inbound>) {
    let connection = &link.connection;
    let mut tasks = JoinSet::<Result<(), Broken>>::new();
    for channel in Channel::ALL {
        peer.queue(channel).open();
        tasks.spawn(write(Arc::clone(connection), Arc::clone(peer), channel));
    }
    // The channels for which the peer has opened a stream. Only one per channel is allowed.
    let taken = Arc::new(watch::Sender::new([false; Channel::ALL.len()]));
    let distrusted = node.distrusts(&**connection);
    tokio::pin!(distrusted);
    let broken = loop {
        tokio::select! {
            _ = connection.closed() => break None,
            stream = connection.accept_uni() => {
                let Ok(stream) = stream else { continue };
                let stall = node.limits.stall_timeout;
                let frames = FrameStream::new(connection, stream, stall);
                let task = read(frames, Arc::clone(peer), Arc::clone(&taken), Arc::clone(inbound));
                tasks.spawn(task);
            }
            streams = connection.accept_bi() => {
                let Ok((send, recv)) = streams else { continue };
                let frames = FrameStream::new(connection, recv, node.limits.stall_timeout);
                let (node, peer) = (Arc::clone(node), Arc::clone(peer));
                tasks.spawn(receive_bulk(node, peer, Arc::clone(inbound), send, frames));
            }
            Some(ended) = tasks.join_next() => {
                if let Ok(Err(reason)) = ended {
                    break Some((CloseCode::Protocol, reason));
                }
            }
            reason = &mut distrusted => break Some((CloseCode::Distrusted, reason)),
        }
    };
    if let Some((code, reason)) = broken {
        node.refuse(connection.remote_address(), &reason);
        connection.close(code, &reason);
    }
    tasks.shutdown().await;
}

/// Writes the queued messages of a channel to a new stream.
async fn write(
    connection: Arc<dyn Connection>,
    peer: Arc<Peer>,
    channel: Channel,
) -> Result<(), Broken> {
    // These errors mean that the connection is lost, which is reported separately.
    let Ok(mut stream) = connection.open_uni().await else { return Ok(()) };
    stream.set_priority(priority(channel));
    if stream.write_all(&mut [wire::channel(channel)]).await.is_err() {
        return Ok(());
    }
    let queue = peer.queue(channel);
    loop {
        let mut batch = queue.next().await;
        if let Err(error) = stream.write_all(&mut batch.pieces).await {
            return match error {
                Ended::Lost(_) => Ok(()),
                Ended::GivenUp => Err(format!("{} stopped the {channel:?} stream", peer.id)),
            };
        }
        queue.written(&batch);
    }
}

/// Delivers the messages of a stream to `inbound`.
async fn read(
    mut frames: FrameStream,
    peer: Arc<Peer>,
    taken: Arc<watch::Sender<[bool; Channel::ALL.len()]>>,
    inbound: Arc<dyn Inbound>,
) -> Result<(), Broken> {
    let broken = |error: StreamError| match error {
        StreamError::Lost(_) => Ok(()),
        other => Err(format!("{} broke the protocol: {other}", peer.id)),
    };
    let first = frames.expect().await.and_then(|frame| {
        Ok(frame.expect(Kind::Channel).and_then(|body| wire::read_channel(&body))?)
    });
    let channel = match first {
        Ok(channel) => channel,
        Err(error) => return broken(error),
    };
    let mut twice = false;
    taken.send_modify(|taken| twice = std::mem::replace(&mut taken[channel as usize], true));
    if twice {
        return Err(format!("{} broke the protocol: two streams for {channel:?}", peer.id));
    }
    loop {
        let taken = match frames.expect().await {
            Ok(frame) => deliver(frame, peer.id, channel, &*inbound).await,
            Err(error) => Err(error),
        };
        if let Err(error) = taken {
            return broken(error);
        }
        // A receiver that is always ready must not starve other tasks.
        tokio::task::coop::consume_budget().await;
    }
}

/// Delivers the messages of a frame to `inbound`.
async fn deliver(
    frame: Frame,
    from: NodeId,
    channel: Channel,
    inbound: &dyn Inbound,
) -> Result<(), StreamError> {
    let mut messages = wire::Messages::of(frame)?;
    while let Some(message) = messages.next()? {
        inbound.message(from, channel, message).await;
    }
    Ok(())
}

async fn receive_bulk(
    node: Arc<Node>,
    peer: Arc<Peer>,
    inbound: Arc<dyn Inbound>,
    send: Box<dyn SendStream>,
    frames: FrameStream,
) -> Result<(), Broken> {
    match bulk_receive::receive(&node, peer.id, &inbound, send, frames).await {
        // Neither a cancelled transfer nor a lost connection violates the protocol.
        Ok(()) | Err(StreamError::Lost(_) | StreamError::GivenUp) => Ok(()),
        Err(other) => Err(format!("{} broke the protocol in a bulk transfer: {other}", peer.id)),
    }
}
