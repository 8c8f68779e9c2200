//! Serves a client connection, from the hello exchange until it closes.
//!
//! ```text
//!   LaneSender, LaneReceiver <--- one bidi stream for each lane ---> Lane --task--> Clients::serve
//! ```
//!
//! 1. A client is not a peer: it can use only lanes, whatever it sends.
//! 2. All tasks of a connection end with the connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::SystemTime;

use tokio::task::JoinSet;

use crate::clients::{Clients, ClientsFull, ConnectedClient};
use crate::explain::THIS_NODE;
use crate::lane::{Carrier, Lane};
use crate::node::Node;
use crate::protocol::{CloseCode, Connection};
use crate::subject::ClientName;

/// Keeps a client registered as connected until dropped.
#[derive(Debug)]
pub(crate) struct ClientGuard {
    node: Arc<Node>,
    number: u64,
    connected: Arc<ConnectedClient>,
    clients: Arc<dyn Clients>,
}

impl Drop for ClientGuard {
    fn drop(&mut self) {
        self.node.connected_clients().remove(self.number);
    }
}

/// Registers a client connection, or returns the reason to refuse it.
pub(crate) fn register(
    node: &Arc<Node>,
    connection: &Arc<dyn Connection>,
    name: &str,
    not_after: SystemTime,
    clients: Arc<dyn Clients>,
) -> Result<ClientGuard, ClientsFull> {
    let mut connected_clients = node.connected_clients();
    connected_clients.make_room(node.id, name, node.limits.clients_max)?;
    let who = format!("client {name}");
    let carrier =
        Carrier::new(Arc::clone(connection), THIS_NODE, who, node.limits.stall_timeout, None);
    let connected = Arc::new(ConnectedClient {
        name: ClientName::new(name),
        carrier: Arc::new(carrier),
        not_after,
        lanes: AtomicUsize::new(0),
    });
    let number = connected_clients.insert(Arc::clone(&connected));
    Ok(ClientGuard { node: Arc::clone(node), number, connected, clients })
}

/// Serves a client connection. Returns when all of its tasks have stopped.
pub(crate) async fn serve(guard: ClientGuard) {
    let ClientGuard { node, connected, clients, .. } = &guard;
    let _counted = node.serving();
    let ConnectedClient { name, carrier, .. } = &**connected;
    let connection = &*carrier.connection;
    let from = connection.remote_address();
    tracing::info!(node = %node.id, client = %name, %from, "client connected");
    let lanes_max = node.limits.client_lanes_max as usize;
    let mut lanes = JoinSet::new();
    let distrusted = node.distrusts(connection);
    tokio::pin!(distrusted);
    let reason = loop {
        connected.lanes.store(lanes.len(), Ordering::Relaxed);
        tokio::select! {
            // A key that was revoked during its handshake gets no lane.
            biased;
            reason = &mut distrusted, if !carrier.has_ended() => {
                carrier.end(CloseCode::Distrusted, &reason);
            }
            reason = carrier.closed() => break reason,
            // Streams above the lane limit wait here. A client can open some with the stream credit
            // that it got before its hello.
            streams = connection.accept_bi(), if lanes.len() < lanes_max => {
                let Ok((send, recv)) = streams else { continue };
                let lane = Lane::new(carrier, send, recv, None);
                lanes.spawn(serve_lane(Arc::clone(clients), Arc::clone(connected), lane));
            }
            stream = connection.accept_uni() => {
                if stream.is_ok() {
                    let reason = format!(
                        "client {name} broke the protocol: it opened a unidirectional stream"
                    );
                    carrier.end(CloseCode::Protocol, &reason);
                }
            }
            Some(_) = lanes.join_next() => {}
        }
    };
    // If the endpoint has closed the connection, this sends the close at once.
    connection.close(CloseCode::Closed, "");
    if carrier.has_ended() {
        node.refuse(from, &reason);
    }
    tracing::info!(node = %node.id, client = %name, %from, "client disconnected: {reason}");
    lanes.shutdown().await;
}

/// Serves a lane, and stops polling it once the node has ended the connection. A waiting call of a
/// revoked client thus has no effect.
async fn serve_lane(clients: Arc<dyn Clients>, connected: Arc<ConnectedClient>, lane: Lane) {
    let mut served = clients.serve(&connected.name, lane);
    poll_fn(|context| {
        if connected.carrier.has_ended() { Poll::Ready(()) } else { served.as_mut().poll(context) }
    })
    .await;
}
