//! Both ends of a [`Request::BackupWithOrigin`] lane.
//!
//! The node sends the backup's head, its origin, each chunk, and finally `None`. Each message is
//! wrapped in a `Result`. The client stores the backup, so a request cannot make the node write any
//! file.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use quorate_replicator::{
    Backend, BackupChunk, BackupHead, BackupOrigin, BackupRequest, BackupSource, BackupSourceError,
};
use quorate_transport_quic::LaneSender;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::dispatch::LaneEnd;
use crate::feed::{Feed, FeedError};
use crate::link::Link;
use crate::links::{Links, NoLink};
use crate::protocol::{self, Request, TIMEOUT_MAX};

/// How long either end waits for the other. A stalled backup keeps disk space in use on the node.
const STALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Sends the data of the node, as fast as the client reads it.
pub(crate) async fn serve(
    backend: &dyn Backend,
    request: BackupRequest,
    within: Duration,
    sender: &mut LaneSender,
) -> Result<(), LaneEnd> {
    let mut send = async |messages| {
        timeout(STALL_TIMEOUT, sender.send(messages)).await?.map_err(LaneEnd::Lane)
    };
    let begun = backend.admin().backup(request, within.min(TIMEOUT_MAX)).await;
    let head = protocol::answer(0, &begun.as_ref().map(|source| source.head()));
    send(head).await?;
    let Ok(mut source) = begun else { return Ok(()) };
    send(protocol::answer(0, &Ok::<_, BackupSourceError>(source.origin()))).await?;
    loop {
        let next = source.next().await;
        send(protocol::answer(0, &next)).await?;
        if !matches!(next, Ok(Some(_))) {
            return Ok(());
        }
    }
}

/// Begins a backup of the connected node.
pub(crate) async fn begin(
    links: &Links,
    request: BackupRequest,
    within: Duration,
) -> Result<Box<dyn BackupSource>, BackupSourceError> {
    let within = within.min(TIMEOUT_MAX);
    let node = match links.current(Instant::now() + within).await {
        Ok(link) => link.node,
        Err(NoLink::Unreachable(problem)) => return Err(BackupSourceError::new(problem)),
        Err(NoLink::Closed) => return Err(BackupSourceError::new("the client is closed")),
    };
    // The main link follows the leader, and would end the backup with each election.
    let link = links.open_lasting(node).await.map_err(BackupSourceError::new)?;
    let lane = link.lane().await.map_err(BackupSourceError::new)?;
    let request = Request::BackupWithOrigin { request, within };
    let mut feed = Feed::open(lane, &request).await.map_err(BackupSourceError::new)?;
    let head = receive(&mut feed, within + STALL_TIMEOUT).await;
    let head = head.map_err(|problem| BackupSourceError::new(format!("{node}: {problem}")))??;
    let mut source = RemoteSource { head, origin: None, feed, link };
    source.origin = source.receive().await?;
    Ok(Box::new(source))
}

#[derive(Debug)]
struct RemoteSource {
    head: BackupHead,
    origin: Option<BackupOrigin>,
    feed: Feed,
    link: Arc<Link>,
}

impl RemoteSource {
    async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, BackupSourceError> {
        let received = receive(&mut self.feed, STALL_TIMEOUT).await;
        received
            .map_err(|problem| BackupSourceError::new(format!("{}: {problem}", self.link.node)))?
    }
}

#[async_trait]
impl BackupSource for RemoteSource {
    fn head(&self) -> &BackupHead {
        &self.head
    }

    fn origin(&self) -> Option<BackupOrigin> {
        self.origin
    }

    async fn next(&mut self) -> Result<Option<BackupChunk>, BackupSourceError> {
        self.receive().await
    }
}

async fn receive<T: DeserializeOwned>(
    feed: &mut Feed,
    within: Duration,
) -> Result<Result<T, BackupSourceError>, FeedError> {
    timeout(within, feed.next()).await.map_err(|_| FeedError::Stalled { within })?
}
