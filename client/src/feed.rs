//! Lanes on which a node streams messages after one request.

use std::time::Duration;

use quorate_transport_quic::{Lane, LaneReceiver, LaneSender};
use serde::de::DeserializeOwned;

use crate::protocol::{self, Parts, Received, Request, WITH_ADDED_GROUPS, WITH_NEW_NOTICES};

/// The client's end of a streaming lane.
#[derive(Debug)]
pub(crate) struct Feed {
    sender: LaneSender,
    receiver: LaneReceiver,
    parts: Parts,
}

impl Feed {
    /// Sends the request that starts the stream.
    pub(crate) async fn open(lane: Lane, request: &Request) -> Result<Self, String> {
        let (sender, receiver) = lane.split();
        let mut feed = Self { sender, receiver, parts: Parts::default() };
        feed.send(request).await?;
        Ok(feed)
    }

    /// Sends a request without waiting for an answer.
    pub(crate) async fn send(&mut self, request: &Request) -> Result<(), String> {
        let (number, within) = match request {
            Request::Watch => (WITH_ADDED_GROUPS, WITH_NEW_NOTICES),
            _ => (0, Duration::ZERO),
        };
        let message = protocol::request(number, within, request);
        let message = message.map_err(|size| format!("the request is too large: {size} bytes"))?;
        self.sender.send(vec![message]).await.map_err(|error| error.to_string())
    }

    /// Receives the node's next message. Cancel safe.
    pub(crate) async fn next<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        loop {
            let message = self.receiver.next().await.map_err(|error| error.to_string())?;
            let message = message.ok_or("the node ended the lane")?;
            match self.parts.push(message).map_err(|malformed| malformed.to_string())? {
                Received::Answer(_, body) => {
                    return protocol::decode(&body).map_err(|malformed| malformed.to_string());
                }
                Received::Height(_) => {
                    return Err("received a batch proof that was not requested".into());
                }
                Received::Part => {}
            }
        }
    }
}
