//! Keeps a peer connected by redialling with exponential backoff.
//!
//! After the TLS handshake, both ends exchange a *hello* that identifies their process. Both nodes
//! dial each other, so a dial can lose to the peer's. A peer also refuses a dial while it is
//! connected to another process with this node's id, such as a clone or one that has just crashed.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::support::Backoff;
use tokio::time::Instant;

use crate::codec::Kind;
use crate::contact::{Contact, Refusal};
use crate::explain::{self, is_closed_with};
use crate::frame_stream::StreamError;
use crate::hello::{Hello, greet};
use crate::link::serve;
use crate::names::{self, lookup};
use crate::node::{Node, proved};
use crate::peer::{ConnectionState, Link, Peer};
use crate::protocol::{CloseCode, Remote};
use crate::resolve::fitting;
use crate::{Subject, duplicates};

/// How long a connection must last to reset the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(1);

/// Why a dial failed.
enum Failure {
    /// An error, with its message.
    Because(String),
    /// The peer also dialled, and its dial has priority.
    Crossed,
    /// The peer also dialled, and its connection is already active.
    Overtaken,
    /// The peer is connected to another process of this node.
    Taken(Refusal, String),
    /// The peer has accepted, but this process has closed the connection, because a different peer
    /// has reported another process of this node.
    TakenElsewhere(String),
}

/// Dials `peer` whenever it is disconnected, until it is removed.
pub(crate) async fn keep_connected(node: Arc<Node>, peer: Arc<Peer>) {
    let mut backoff = Backoff::new(node.limits.backoff_min, node.limits.backoff_max);
    while !peer.is_removed() {
        // Stop dialling if another process is known to run under this node's id, such as the
        // original of a cloned machine. Publish that reason for the status.
        if let Some(reason) = duplicates::reason_not_to_dial(&node, &peer) {
            peer.refused(reason);
            return node.changed();
        }
        let began = Instant::now();
        let attempt = node.next_dial();
        let begins = peer.contact(|contact| contact.begin_dial(attempt));
        let ended = match begins {
            true => dial_and_serve(&node, &peer, attempt).await,
            false => {
                // An incoming connection is active. Wait until it ends.
                peer.lost.notified().await;
                Ok(())
            }
        };
        let mut pause_max = Duration::MAX;
        match ended {
            // Only a connection that has lasted resets the backoff, so a flapping one slows down.
            Ok(()) if began.elapsed() >= BACKOFF_RESET_AFTER => backoff.reset(),
            Err(Failure::Because(reason)) => {
                peer.failed(reason);
                node.changed();
            }
            Err(Failure::Taken(_, reason) | Failure::TakenElsewhere(reason)) => {
                // A peer is connected to another process with this node's id. Redial often, so that
                // this process takes over soon if that one has crashed.
                pause_max = node.limits.keep_alive / 4;
                peer.refused(reason);
                node.changed();
            }
            Err(Failure::Crossed) => backoff.reset(),
            Ok(()) | Err(Failure::Overtaken) => {}
        }
        // An address change ends the pause early.
        let pause = backoff.jittered(fastrand::f64()).min(pause_max);
        let _ = tokio::time::timeout(pause, peer.moved.notified()).await;
    }
}

/// Dials once, and serves the resulting connection until it ends. `attempt` numbers the dial.
async fn dial_and_serve(node: &Arc<Node>, peer: &Arc<Peer>, attempt: u64) -> Result<(), Failure> {
    let within = node.limits.handshake_timeout;
    let dialled = tokio::select! {
        dialled = tokio::time::timeout(within, dial(node, peer, attempt)) => {
            dialled.unwrap_or_else(|_| Err(Failure::Because(silence(node, peer))))
        }
        // The peer's own dial has connected first.
        () = overtaken(peer) => Err(Failure::Overtaken),
    };
    let refusal = if let Err(Failure::Taken(refusal, _)) = dialled { Some(refusal) } else { None };
    peer.contact(|contact| contact.end_dial(attempt, refusal));
    if let Some(refusal) = refusal {
        // The peer is connected to another process of this node. Only one of the two may vote, so
        // this one may have to close its new connections to the other peers.
        duplicates::give_way(node, peer, refusal);
    }
    serve(node, peer, dialled?).await;
    Ok(())
}

/// Describes a dial that got no answer.
fn silence(node: &Node, peer: &Peer) -> String {
    let (id, at, within) = (peer.id, peer.address(), node.limits.handshake_timeout);
    let silence = format!("{id} at {at} does not answer within {within:?}");
    // A peer that has been connected before is down, rather than set up wrongly.
    let advice =
        (peer.contact(|contact| contact.connections()) == 0).then_some(node.silence_advice);
    match names::delay(&at).or(advice) {
        Some(advice) => format!("{silence}; {advice}"),
        None => silence,
    }
}

/// Waits until the peer has connected to this node, or is removed.
async fn overtaken(peer: &Peer) {
    let mut connection_state = peer.connection_state();
    // The peer owns the sender, so waiting cannot fail.
    let _ = connection_state
        .wait_for(|connection_state| !matches!(connection_state, ConnectionState::Connecting(_)))
        .await;
}

/// Connects to `peer`, checks its TLS identity, exchanges hellos, and makes the connection the
/// active one. `attempt` is the number of this dial, by which the peer detects a stale hello.
async fn dial(node: &Arc<Node>, peer: &Arc<Peer>, attempt: u64) -> Result<Arc<Link>, Failure> {
    // The count of failed dials rotates through the IP addresses of the peer's name.
    let (address, failed) = peer.next_address();
    let because = |reason: String| Failure::Because(reason);
    let endpoint = node.endpoint().ok_or_else(|| because("this node is shutting down".into()))?;
    let found = lookup(&address).await;
    let at =
        found.and_then(|found| fitting(&found, node.listens_on, failed)).map_err(|problem| {
            because(format!("{address:?} (the address of {}) {problem}", peer.id))
        })?;
    let who = format!("{} at {address}", peer.id);
    let connection =
        endpoint.connect(at).await.map_err(|error| because(explain::lost(&who, &error)))?;

    // The handshake is complete locally, but the peer has yet to verify this node's certificate.
    // Only its hello confirms the connection.
    let certified =
        proved(&*connection).map_err(|problem| because(format!("{who} is refused: {problem}")))?;
    let expected = Subject::node(node.cluster, peer.id);
    if certified.subject != expected {
        let found = certified.subject.short_name();
        // Nodes that share a secret exchange their addresses, so they correct this themselves.
        let advice = match node.introductions() {
            Some(_) => "the nodes settle that by themselves",
            None => "check the table of peers",
        };
        let reason = format!("{found} is at {address}, where {} should be; {advice}", peer.id);
        connection.close(CloseCode::Greeting, &reason);
        return Err(because(reason));
    }
    // Classifies a failed hello exchange. The peer's close code says why it has refused.
    let failed = |error: StreamError| match error {
        StreamError::Lost(error) if is_closed_with(&error, CloseCode::Crossed) => Failure::Crossed,
        StreamError::Lost(error) if is_closed_with(&error, CloseCode::Taken) => {
            Failure::Taken(Refusal::Taken, explain::lost(&who, &error))
        }
        StreamError::Lost(error) if is_closed_with(&error, CloseCode::Duplicate) => {
            Failure::Taken(Refusal::Duplicate, explain::lost(&who, &error))
        }
        StreamError::Lost(error) => because(explain::lost(&who, &error)),
        other => {
            let reason = format!("{who} sent no valid hello: {other}");
            connection.close(CloseCode::Protocol, &reason);
            because(reason)
        }
    };
    let give_way = || {
        connection.close(CloseCode::Crossed, "both nodes dialled; the other dial won");
        Failure::Overtaken
    };
    // Send no hello if an incoming connection has won during the handshake.
    if !peer.contact(|contact| contact.begin_hello(node.now(), attempt)) {
        return Err(give_way());
    }
    let hello = node.hello(peer.id, attempt).encode();
    let body = greet(&connection, hello, Kind::Hello, node.limits.stall_timeout).await;
    let theirs = body.and_then(|body| Ok(Hello::decode(body)?)).map_err(&failed)?;
    if let Err(error) = theirs.check(node.cluster, peer.id, node.id) {
        let reason = error.to_string();
        connection.close(CloseCode::Greeting, &reason);
        return Err(because(reason));
    }
    if let Some(reason) = duplicates::reason_to_wait(node, peer) {
        connection.close(CloseCode::Superseded, &reason);
        return Err(Failure::TakenElsewhere(reason));
    }
    // Make this connection the active one, unless another has won meanwhile.
    let answered = |contact: &mut Contact, _| contact.answered(node.now(), attempt, &theirs);
    let generation = peer.link(&connection, answered, |number| *number).ok_or_else(give_way)?;
    // Let the peer open its streams. Until now it could send only its hello.
    connection.admit(Remote::Peer, &node.limits);
    Ok(Arc::new(Link {
        connection,
        generation,
        incarnation: theirs.incarnation,
        not_after: certified.not_after,
    }))
}
