//! Lanes on which a node streams messages after one request.
//!
//! A *lane* is a long-lived stream between the client and a node. Such a *feed* carries the node's
//! status notices, a subscription or a backup.

use std::time::Duration;

use quorate_replicator::NodeId;
use quorate_transport_quic::{Lane, LaneError, LaneReceiver, LaneSender};
use serde::de::DeserializeOwned;

use crate::protocol::{
    self, Malformed, Parts, Received, Request, WITH_ADDED_GROUPS, WITH_NEW_NOTICES,
};

/// Why a streaming lane could not be opened, or could not deliver its next message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FeedError {
    #[error("the request is too large: {bytes} bytes")]
    TooLarge { bytes: usize },
    #[error(transparent)]
    Lane(#[from] LaneError),
    #[error("the node ended the lane")]
    Ended,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The node sent a signed batch header, which belongs only on a lane for calls.
    #[error("received a batch proof that was not requested")]
    UnrequestedProof,
    /// The node has not confirmed a subscription.
    #[error("{node} did not answer within {}s", .within.as_secs())]
    NotBegun { node: NodeId, within: Duration },
    /// The node has not sent the next part of a backup.
    #[error("no answer within {within:?}")]
    Stalled { within: Duration },
}

/// The client's end of a streaming lane.
#[derive(Debug)]
pub(crate) struct Feed {
    sender: LaneSender,
    receiver: LaneReceiver,
    parts: Parts,
}

impl Feed {
    /// Sends the request that starts the stream.
    pub(crate) async fn open(lane: Lane, request: &Request) -> Result<Self, FeedError> {
        let (sender, receiver) = lane.split();
        let mut feed = Self { sender, receiver, parts: Parts::default() };
        feed.send(request).await?;
        Ok(feed)
    }

    /// Sends a request without waiting for an answer.
    pub(crate) async fn send(&mut self, request: &Request) -> Result<(), FeedError> {
        let (number, within) = match request {
            Request::Watch => (WITH_ADDED_GROUPS, WITH_NEW_NOTICES),
            _ => (0, Duration::ZERO),
        };
        let message = protocol::request(number, within, request);
        let message = message.map_err(|bytes| FeedError::TooLarge { bytes })?;
        Ok(self.sender.send(vec![message]).await?)
    }

    /// Receives the node's next message, which may arrive in several parts. Cancel safe.
    pub(crate) async fn next<T: DeserializeOwned>(&mut self) -> Result<T, FeedError> {
        loop {
            let message = self.receiver.next().await?.ok_or(FeedError::Ended)?;
            match self.parts.push(message)? {
                Received::Answer(_, body) => return Ok(protocol::decode(&body)?),
                // A height is the signed header of a batch. Only proposals ask for one.
                Received::Height(_) => return Err(FeedError::UnrequestedProof),
                Received::Part => {}
            }
        }
    }
}
