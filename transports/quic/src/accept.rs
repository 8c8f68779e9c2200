//! Accepts incoming connections from the peers and clients of this cluster.
//!
//! The *dialler* is the end that opened the connection. After the TLS handshake, it sends a *hello*
//! that identifies its process. A node with the cluster's shared secret may instead send an
//! *introduction*: one message, such as a request to join, for which it need not be a peer.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use quorate_replicator::NodeId;
use tokio::sync::oneshot;

use crate::admission::AdmissionDecision;
use crate::certificate::Certified;
use crate::codec::{Decoder, FrameError, Kind};
use crate::contact::{HelloOutcome, Refusal};
use crate::frame_stream::StreamError;
use crate::hello::{ClientHello, Hello, greeted};
use crate::link::serve;
use crate::node::{Node, proved};
use crate::peer::{Link, Peer};
use crate::protocol::{
    CloseCode, Connection, ConnectionError, Endpoint, Pending, Remote, SendStream,
};
use crate::serve_clients::{self, ClientGuard};
use crate::{Clients, Subject, duplicates, explain, introduce};

/// A TLS handshake in progress.
type Connecting = Pending<Result<Arc<dyn Connection>, ConnectionError>>;

/// Accepts or refuses incoming connections until the node closes.
pub(crate) async fn accept(node: Arc<Node>, endpoint: Arc<dyn Endpoint>) {
    // Each sender notifies a handshake that it has been displaced.
    let mut displace_senders = HashMap::<u64, oneshot::Sender<()>>::new();
    while let Some(incoming) = endpoint.accept().await {
        let from = incoming.remote_address();
        let proved = incoming.is_validated();
        let decision = node.admission().decide(node.now(), from.ip(), proved);
        match decision {
            AdmissionDecision::Retry => incoming.retry(),
            AdmissionDecision::Refuse(reason) => {
                node.refuse(from, &reason);
                incoming.refuse();
            }
            AdmissionDecision::Accept { number, instead_of } => {
                if let Some(displace) =
                    instead_of.and_then(|number| displace_senders.remove(&number))
                {
                    // The handshake may have ended already.
                    let _ = displace.send(());
                }
                displace_senders.retain(|_, displace| !displace.is_closed());
                let (displace, displaced) = oneshot::channel();
                displace_senders.insert(number, displace);
                let handshake =
                    Handshake { node: Arc::clone(&node), from, number, displaced, greeted: false };
                node.spawn(greet(Arc::clone(&node), incoming.accept(), handshake));
            }
        }
    }
}

/// A handshake in flight. Dropping it reports its end to admission control.
struct Handshake {
    node: Arc<Node>,
    from: SocketAddr,
    number: u64,
    /// Fires when another handshake displaces this one.
    displaced: oneshot::Receiver<()>,
    /// Whether the remote end was admitted.
    greeted: bool,
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.node.admission().ended(self.node.now(), self.number, self.greeted);
    }
}

/// Runs the TLS handshake and the hello exchange, and then serves the connection.
async fn greet(node: Arc<Node>, connecting: Connecting, mut handshake: Handshake) {
    let from = handshake.from;
    let within = node.limits.handshake_timeout;
    let greeted = tokio::select! {
        biased;
        greeted = tokio::time::timeout(within, admit(&node, connecting)) => greeted,
        Ok(()) = &mut handshake.displaced => {
            let reason = "the handshake was dropped in favour of other connections \
                (limits.handshakes_max)";
            Ok(Err(Some(reason.to_owned())))
        }
    };
    handshake.greeted = matches!(greeted, Ok(Ok(_)));
    drop(handshake);
    match greeted {
        Ok(Ok(Some(Admitted { remote, mut send, hello }))) => {
            // The connection is now registered, so it must be served even if this write times out.
            // If the write fails, the connection is lost, and `serve` detects that.
            let _ = tokio::time::timeout(within, send.write_all(&mut [hello])).await;
            send.finish();
            match remote {
                RemoteKind::Peer(peer, link) => serve(&node, &peer, link).await,
                RemoteKind::Client(guard) => serve_clients::serve(guard).await,
            }
        }
        Ok(Err(Some(reason))) => node.refuse(from, &reason),
        Ok(Ok(None) | Err(None)) => {}
        // The timeout dropped the connection, which closes it.
        Err(_) => node.refuse(from, &format!("the dialler sent no hello within {within:?}")),
    }
}

/// A registered connection that still awaits this node's hello.
struct Admitted {
    remote: RemoteKind,
    send: Box<dyn SendStream>,
    hello: Bytes,
}

/// The remote end of an admitted connection.
enum RemoteKind {
    Peer(Arc<Peer>, Arc<Link>),
    Client(ClientGuard),
}

/// Closes the connection, and returns the reason for the caller to report.
fn reject(connection: &Arc<dyn Connection>, code: CloseCode, reason: String) -> Option<String> {
    connection.close(code, &reason);
    Some(reason)
}

/// Handles a missing or invalid hello. Returns the reason to report, if any.
fn hello_failed(connection: &Arc<dyn Connection>, who: &str, error: StreamError) -> Option<String> {
    match error {
        StreamError::Lost(error) => lost(who, &error),
        other => {
            reject(connection, CloseCode::Protocol, format!("{who} sent no valid hello: {other}"))
        }
    }
}

/// Returns why a connection ended before admission, unless the dialler just cancelled it.
fn lost(who: &str, error: &ConnectionError) -> Option<String> {
    (!explain::is_cancelled(error)).then(|| explain::lost(who, error))
}

/// Waits for a valid hello and admits the connection, or answers an introduction and returns
/// `None`. The error is the reason to report, if any.
async fn admit(
    node: &Arc<Node>,
    connecting: Connecting,
) -> Result<Option<Admitted>, Option<String>> {
    let connection = connecting.await.map_err(|error| lost("the dialler", &error))?;
    let away = |code, reason| reject(&connection, code, reason);
    // Read the identity that the dialler has proved with its TLS certificate.
    let certified =
        proved(&*connection).map_err(|error| away(CloseCode::Greeting, error.to_string()))?;
    match &certified.subject {
        Subject::Node { node: id, .. } => {
            let member =
                || member(node, *id).map_err(|error| away(CloseCode::NotAPeer, error.to_string()));
            let introductions =
                node.introductions().filter(|_| introduce::has_secret(node, &*connection));
            // Only a dialler with the secret may send a first message without being a peer.
            let decoder = match introductions {
                Some(_) => Decoder::only(Kind::Hello).or(Kind::Introduction),
                None => member().map(|_| Decoder::only(Kind::Hello))?,
            };
            let (first, send) = greeted(&connection, decoder, node.limits.stall_timeout)
                .await
                .map_err(|error| hello_failed(&connection, &id.to_string(), error))?;
            if let (Some(introductions), Kind::Introduction) = (introductions, first.kind) {
                introduce::answer(&*introductions, &connection, &first.body, send).await;
                return Ok(None);
            }
            greet_peer(node, &connection, &member()?, &certified, first.body, send).map(Some)
        }
        Subject::Client { name, .. } => {
            let clients = node.clients().ok_or_else(|| {
                let reason = match node.id.number() {
                    // A node has the id 0 until it has joined a cluster.
                    0 => "this node has no data yet, and still looks for its cluster".into(),
                    _ => format!(
                        "client {name} cannot connect as a node, and {} serves no clients; dial a \
                         node that does, or enable clients on this one",
                        node.id
                    ),
                };
                away(CloseCode::Client, reason)
            })?;
            greet_client(node, &connection, name, certified.not_after, clients).await.map(Some)
        }
    }
}

/// Why a node with a valid TLS certificate may not connect.
#[derive(Debug, thiserror::Error)]
enum NotAPeer {
    /// The dialler has this node's own id.
    #[error("the dialler presented this node's own certificate; is {id} running twice?")]
    OwnCertificate { id: NodeId },
    /// The dialler `id` is unknown to this node, `me`. With a secret, the leader adds it unasked.
    #[error("{id} is not a peer of {me}; the leader adds each new node with the secret")]
    AwaitsLeader { id: NodeId, me: NodeId },
    /// The dialler `id` is unknown to this node, `me`. Without a secret, an operator must add it.
    #[error("{id} is not a peer of {me}; add it to the members first")]
    AwaitsOperator { id: NodeId, me: NodeId },
}

/// Returns the peer with this id, or the reason to refuse the node.
fn member(node: &Node, id: NodeId) -> Result<Arc<Peer>, NotAPeer> {
    node.peer(id).ok_or_else(|| {
        if id == node.id {
            NotAPeer::OwnCertificate { id }
        } else if node.introductions().is_some() {
            NotAPeer::AwaitsLeader { id, me: node.id }
        } else {
            NotAPeer::AwaitsOperator { id, me: node.id }
        }
    })
}

async fn greet_client(
    node: &Arc<Node>,
    connection: &Arc<dyn Connection>,
    name: &str,
    not_after: SystemTime,
    clients: Arc<dyn Clients>,
) -> Result<Admitted, Option<String>> {
    let who = format!("client {name}");
    let failed = |error| match error {
        StreamError::Frame(FrameError::Unexpected { found: Kind::Hello, .. }) => {
            let reason = format!("{who} cannot connect as a node; it has a client certificate");
            reject(connection, CloseCode::Client, reason)
        }
        other => hello_failed(connection, &who, other),
    };
    let stall_timeout = node.limits.stall_timeout;
    let (first, send) = greeted(connection, Decoder::only(Kind::ClientHello), stall_timeout)
        .await
        .map_err(failed)?;
    let theirs = ClientHello::decode(first.body).map_err(|error| failed(error.into()))?;
    theirs
        .check(node.cluster, name)
        .map_err(|error| reject(connection, CloseCode::Greeting, error.to_string()))?;
    let guard = serve_clients::register(node, connection, name, not_after, clients)
        .map_err(|error| reject(connection, CloseCode::Full, error.to_string()))?;
    connection.admit(Remote::Client, &node.limits);
    Ok(Admitted { remote: RemoteKind::Client(guard), send, hello: node.welcome().encode() })
}

/// Checks the hello in `body`, and makes `connection` the active one to `peer` if it wins over any
/// other. `send` is the stream for this node's answering hello.
///
/// On failure, closes the connection. The error is the reason to report, or `None` if the
/// connection has merely lost a harmless race.
fn greet_peer(
    node: &Arc<Node>,
    connection: &Arc<dyn Connection>,
    peer: &Arc<Peer>,
    certified: &Certified,
    body: Bytes,
    send: Box<dyn SendStream>,
) -> Result<Admitted, Option<String>> {
    let id = peer.id;
    let failed = |error| hello_failed(connection, &id.to_string(), error);
    let theirs = Hello::decode(body).map_err(|error| failed(error.into()))?;
    theirs
        .check(node.cluster, id, node.id)
        .map_err(|error| reject(connection, CloseCode::Greeting, error.to_string()))?;
    // Stay unconnected if another process may be running as this node.
    if let Some(reason) = duplicates::reason_to_wait(node, peer) {
        return Err(reject(connection, CloseCode::Superseded, reason));
    }
    let from = connection.remote_address();
    // Decide and switch connections under one lock. The second closure extracts the new
    // connection's number if the hello is accepted.
    let greeted = peer.link(
        connection,
        |contact, active| {
            (contact.greeted(node.now(), &theirs, from, active, &node.limits), contact.attempt())
        },
        |(greeted, _)| {
            if let HelloOutcome::Accept(number) = greeted { Some(*number) } else { None }
        },
    );
    let (generation, attempt) = match greeted {
        (HelloOutcome::Accept(number), attempt) => (number, attempt),
        (HelloOutcome::Crossed, _) => {
            connection.close(CloseCode::Crossed, "both nodes dialled, and this one has priority");
            return Err(None);
        }
        // The hello belongs to a dial that is older than the active connection.
        (HelloOutcome::Late, _) => {
            tracing::debug!(node = %node.id, "{id} is already connected");
            connection.close(CloseCode::Stale, &format!("{id} is already connected"));
            return Err(None);
        }
        // Another process of the peer has the connection, from the address `active`.
        (HelloOutcome::Taken(active, Refusal::Duplicate), _) => {
            let reason = format!("another process of {id} runs, and is connected from {active}");
            return Err(reject(connection, CloseCode::Duplicate, reason));
        }
        (HelloOutcome::Taken(active, Refusal::Taken), _) => {
            let reason = format!(
                "another process of {id} is connected from {active}; if it has crashed, its \
                 connection ends within {:?}",
                node.limits.idle_timeout
            );
            return Err(reject(connection, CloseCode::Taken, reason));
        }
    };
    let link = Link {
        connection: Arc::clone(connection),
        generation,
        incarnation: theirs.incarnation,
        not_after: certified.not_after,
    };
    let hello = node.hello(id, attempt).encode();
    connection.admit(Remote::Peer, &node.limits);
    Ok(Admitted { remote: RemoteKind::Peer(Arc::clone(peer), Arc::new(link)), send, hello })
}
