//! An echo handler, and helpers for clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use quorate_replicator::Bytes;
use quorate_transport_quic::{ClientLink, ClientName, Clients, Lane, LaneError, LaneReceiver};
use tokio::sync::watch;

use crate::cluster::{Cluster, TestedClient, TestedTransport};

/// Echoes every message. Drops a lane when it receives `leave`.
#[derive(Debug, Default)]
pub(crate) struct Echo {
    /// While true, the handler stops reading a lane after it receives `held`.
    pub(crate) held: watch::Sender<bool>,
    /// The current and the total number of served lanes.
    pub(crate) serving: AtomicUsize,
    pub(crate) served: AtomicUsize,
    /// The client name and the error of each failed lane.
    pub(crate) failures: std::sync::Mutex<Vec<(String, LaneError)>>,
}

/// Counts a lane, for as long as it is served.
struct Serving<'a>(&'a Echo);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.0.serving.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Echo {
    /// Serves the clients of a node.
    pub(crate) fn at(node: &TestedTransport) -> Arc<Self> {
        let echo = Arc::new(Self::default());
        node.serve_clients(Arc::clone(&echo) as _);
        echo
    }

    pub(crate) fn serving(&self) -> usize {
        self.serving.load(Ordering::SeqCst)
    }

    async fn echo(&self, lane: Lane) -> Result<(), LaneError> {
        let (mut sender, mut receiver) = lane.split();
        while let Some(message) = receiver.next().await? {
            if message == "leave" {
                return Ok(());
            }
            let holds = message == "held";
            sender.send(vec![message]).await?;
            if holds {
                // `self` owns the sender, so waiting cannot fail.
                let _ = self.held.subscribe().wait_for(|held| !held).await;
            }
        }
        sender.finish().await
    }
}

#[async_trait]
impl Clients for Echo {
    async fn serve(&self, client: &ClientName, lane: Lane) {
        self.serving.fetch_add(1, Ordering::SeqCst);
        self.served.fetch_add(1, Ordering::SeqCst);
        let _serving = Serving(self);
        if let Err(error) = self.echo(lane).await {
            self.failures.lock().unwrap().push((client.as_str().to_owned(), error));
        }
    }
}

/// Creates a client, and connects it to `node`.
pub(crate) async fn joined(
    cluster: &Cluster,
    name: &str,
    node: &TestedTransport,
) -> (TestedClient, ClientLink) {
    let client = cluster.client(name);
    let link = client.connect(&node.local_addr().to_string()).await.unwrap();
    (client, link)
}

/// Receives `count` messages.
pub(crate) async fn take(receiver: &mut LaneReceiver, count: usize) -> Vec<Bytes> {
    let mut messages = Vec::new();
    while messages.len() < count {
        messages.push(receiver.next().await.unwrap().expect("the lane goes on"));
    }
    messages
}
