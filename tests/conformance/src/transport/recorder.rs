//! A receiver that records its input and stalls on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_replicator::{BulkOffer, BulkSink, Channel, Inbound, NodeId, PeerState};
use tokio::sync::watch;

/// A callback that accepts or refuses a bulk offer.
pub(super) type OnBulk =
    Box<dyn Fn(NodeId, BulkOffer) -> Result<Box<dyn BulkSink>, String> + Send + Sync>;

/// Records incoming messages and peer state changes.
#[derive(Default)]
pub(super) struct Recorder {
    state: Mutex<State>,
    /// The `(sender, channel)` pairs whose messages are stalled.
    stalled: watch::Sender<BTreeSet<(NodeId, Channel)>>,
    on_bulk: Mutex<Option<Arc<OnBulk>>>,
}

#[derive(Default)]
struct State {
    messages: BTreeMap<(NodeId, Channel), Vec<Bytes>>,
    /// The number of `message` calls started, including unfinished ones.
    calls: u64,
    /// The `(sender, channel)` pairs with a `message` call in progress.
    running: BTreeSet<(NodeId, Channel)>,
    /// Whether two calls ever overlapped for the same sender and channel.
    overlapped: bool,
    peers: Vec<(NodeId, PeerState)>,
}

impl Recorder {
    pub(super) fn messages(&self, from: NodeId, channel: Channel) -> Vec<Bytes> {
        self.state.lock().messages.get(&(from, channel)).cloned().unwrap_or_default()
    }

    pub(super) fn count(&self, from: NodeId, channel: Channel) -> usize {
        self.state.lock().messages.get(&(from, channel)).map_or(0, Vec::len)
    }

    /// Returns all nodes from which a message has arrived.
    pub(super) fn senders(&self) -> BTreeSet<NodeId> {
        self.state.lock().messages.keys().map(|(from, _)| *from).collect()
    }

    pub(super) fn calls(&self) -> u64 {
        self.state.lock().calls
    }

    pub(super) fn overlapped(&self) -> bool {
        self.state.lock().overlapped
    }

    /// Returns the states announced for `peer`, in order.
    pub(super) fn announced(&self, peer: NodeId) -> Vec<PeerState> {
        let state = self.state.lock();
        state.peers.iter().filter(|(id, _)| *id == peer).map(|(_, peer)| peer.clone()).collect()
    }

    /// Stalls messages from `from` on `channel` until [`release`](Self::release).
    pub(super) fn stall(&self, from: NodeId, channel: Channel) {
        self.stalled.send_modify(|stalled| {
            stalled.insert((from, channel));
        });
    }

    pub(super) fn release(&self) {
        self.stalled.send_modify(BTreeSet::clear);
    }

    pub(super) fn on_bulk(
        &self,
        decide: impl Fn(NodeId, BulkOffer) -> Result<Box<dyn BulkSink>, String> + Send + Sync + 'static,
    ) {
        let mut on_bulk = self.on_bulk.lock();
        *on_bulk = Some(Arc::new(Box::new(decide)));
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("calls", &self.calls()).finish_non_exhaustive()
    }
}

#[async_trait]
impl Inbound for Recorder {
    async fn message(&self, from: NodeId, channel: Channel, message: Bytes) {
        let _running = Running::begin(self, (from, channel));
        // The recorder owns the sender, so waiting cannot fail.
        let _ =
            self.stalled.subscribe().wait_for(|stalled| !stalled.contains(&(from, channel))).await;
        self.state.lock().messages.entry((from, channel)).or_default().push(message);
    }

    fn peer(&self, peer: NodeId, state: PeerState) {
        self.state.lock().peers.push((peer, state));
    }

    fn bulk(&self, from: NodeId, offer: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        let decide = self.on_bulk.lock().clone();
        decide.ok_or("no bulk transfer is expected")?(from, offer)
    }
}

/// A guard that detects concurrent calls for one sender and channel.
struct Running<'a>(&'a Recorder, (NodeId, Channel));

impl<'a> Running<'a> {
    fn begin(recorder: &'a Recorder, key: (NodeId, Channel)) -> Self {
        let mut state = recorder.state.lock();
        state.calls += 1;
        if !state.running.insert(key) {
            state.overlapped = true;
        }
        Self(recorder, key)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.state.lock().running.remove(&self.1);
    }
}
