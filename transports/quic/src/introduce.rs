//! Introductions: one message and its answer between two holders of the cluster's secret.
//!
//! They need not be peers, so a new node can ask to join, and a node that has moved can report its
//! address. Each introduction has a connection of its own. The transport does not read the message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::codec::{Kind, frame};
use crate::explain;
use crate::frame_stream::StreamError;
use crate::hello::greet;
use crate::introductions::Introductions;
use crate::names::{AddressError, lookup};
use crate::node::Node;
use crate::protocol::{CloseCode, Connection, ConnectionError, SendStream};
use crate::resolve::fitting;

/// Why an introduction got no answer. The message names the address.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct IntroductionError(pub(crate) Unanswered);

/// The causes of an [`IntroductionError`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    #[error("this node is shutting down")]
    ShuttingDown,
    /// The address does not resolve to one that this node can dial.
    #[error("{address} {cause}")]
    Address { address: String, cause: AddressError },
    /// The connection failed, or the other end closed it, for example to refuse the introduction.
    #[error("{}", explain::lost(.address, .cause))]
    Lost { address: String, cause: ConnectionError },
    #[error("{address} sent no valid answer: {cause}")]
    Invalid { address: String, cause: StreamError },
    #[error("the node at {address} runs without the cluster's secret")]
    NoSecret { address: String },
    /// No answer came in time. `advice` names the likely cause, or what to check.
    #[error("{address} does not answer within {within:?}; {advice}")]
    TimedOut { address: String, within: Duration, advice: &'static str },
}

/// Returns whether the remote end has proved in the TLS handshake that it has the secret.
pub(crate) fn has_secret(node: &Node, connection: &dyn Connection) -> bool {
    let trust = node.identity().verifier.check_again(&connection.certificates());
    trust.is_ok_and(|trust| trust.is_from_secret)
}

/// Sends `message` to the node at `address`, and returns its answer.
pub(crate) async fn introduce(
    node: &Node,
    address: &str,
    message: &[u8],
) -> Result<Bytes, Unanswered> {
    let endpoint = node.endpoint().ok_or(Unanswered::ShuttingDown)?;
    // A name may have addresses that do not answer, so each call takes a random one.
    let at = lookup(address).await;
    let at = at.and_then(|found| fitting(&found, node.listens_on, fastrand::usize(..)));
    let at = at.map_err(|cause| Unanswered::Address { address: address.into(), cause })?;
    let lost = |cause| Unanswered::Lost { address: address.into(), cause };
    let connection = endpoint.connect(at).await.map_err(lost)?;
    let (message, stall_timeout) = (frame(Kind::Introduction, message), node.limits.stall_timeout);
    // Send the message only if the other end has proved that it has the secret.
    let answer =
        match has_secret(node, &*connection) {
            true => greet(&connection, message, Kind::Introduction, stall_timeout).await.map_err(
                |error| match error {
                    StreamError::Lost(cause) => lost(cause),
                    cause => Unanswered::Invalid { address: address.into(), cause },
                },
            ),
            false => Err(Unanswered::NoSecret { address: address.into() }),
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
        Err(refusal) => connection.close(CloseCode::Greeting, &refusal.to_string()),
    }
}
