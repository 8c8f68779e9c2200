//! Introductions: one message and its answer between two holders of the cluster's secret.
//!
//! They need not be peers, so a new node can ask to join, and a node that has moved can report its
//! address. Each introduction has a connection of its own. The transport does not read the message.

use std::sync::Arc;

use bytes::Bytes;

use crate::codec::{Kind, frame};
use crate::explain;
use crate::frame_stream::StreamError;
use crate::hello::greet;
use crate::introductions::Introductions;
use crate::names::lookup;
use crate::node::Node;
use crate::protocol::{CloseCode, Connection, SendStream};
use crate::resolve::fitting;

/// Returns whether the remote end has proved in the TLS handshake that it has the secret.
pub(crate) fn has_secret(node: &Node, connection: &dyn Connection) -> bool {
    let trust = node.identity().verifier.check_again(&connection.certificates());
    trust.is_ok_and(|trust| trust.is_from_secret)
}

/// Sends `message` to the node at `address`, and returns its answer.
pub(crate) async fn introduce(node: &Node, address: &str, message: &[u8]) -> Result<Bytes, String> {
    let endpoint = node.endpoint().ok_or("this node is shutting down")?;
    // A name may have addresses that do not answer, so each call takes a random one.
    let at = lookup(address).await;
    let at = at.and_then(|found| fitting(&found, node.listens_on, fastrand::usize(..)));
    let at = at.map_err(|problem| format!("{address} {problem}"))?;
    let connection = endpoint.connect(at).await.map_err(|error| explain::lost(address, &error))?;
    let (message, stall_timeout) = (frame(Kind::Introduction, message), node.limits.stall_timeout);
    let answer =
        match has_secret(node, &*connection) {
            true => greet(&connection, message, Kind::Introduction, stall_timeout).await.map_err(
                |error| match error {
                    StreamError::Lost(error) => explain::lost(address, &error),
                    other => format!("{address} sent no valid answer: {other}"),
                },
            ),
            false => Err(format!("the node at {address} runs without the cluster's secret")),
        };
    // With an empty reason, the remote end reports no failure.
    connection.close(CloseCode::Closed, "");
    answer
}

/// Answers `message`, and waits until the dialler has the answer.
pub(crate) async fn answer(
    introductions: &dyn Introductions,
    connection: &Arc<dyn Connection>,
    message: &[u8],
    mut send: Box<dyn SendStream>,
) {
    match introductions.answer(message) {
        Ok(answer) => {
            // If the write fails, the connection has ended.
            let _ = send.write_all(&mut [frame(Kind::Introduction, &answer)]).await;
            send.finish();
            connection.closed().await;
        }
        Err(reason) => connection.close(CloseCode::Greeting, &reason),
    }
}
