//! A transport whose bytes take time, and whose queues are bounded like those of the network.
//!
//! The peers of a node share its rate evenly. The hub below adds the delay and the loss.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::{
    BulkError, BulkOffer, BulkSource, Channel, Inbound, NodeId, PeerState, SendError, Transport,
};
use quorate_transport_memory::MemoryTransport;

const QUEUE_BYTES_MAX: usize = 8 << 20;
const TICKS_PER_SECOND: usize = 200;

/// The order in which a connection serves its channels.
const PRIORITIES: [Channel; 3] = [Channel::Control, Channel::Requests, Channel::Entries];

#[derive(Debug)]
pub(super) struct Uplink {
    inner: Arc<MemoryTransport>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// In bytes per second.
    pub(super) rate: usize,
    /// Lower rates for single channels to single peers.
    pub(super) limits: BTreeMap<(NodeId, Channel), usize>,
    /// A peer without a connection, whose messages never reach the wire.
    pub(super) unreachable: Option<NodeId>,
    /// The slow link of a peer, which all its senders share.
    pub(super) downlink: Option<Arc<Downlink>>,
    pub(super) sent_bytes: usize,
    /// Each message with the number of its unsent bytes.
    queues: BTreeMap<(NodeId, Channel), VecDeque<(Bytes, usize)>>,
}

/// The link into one node. Its busy senders share the rate evenly.
#[derive(Debug)]
pub(super) struct Downlink {
    node: NodeId,
    rate: usize,
    /// The bytes that each sender had queued at its last tick.
    queues: Mutex<BTreeMap<NodeId, usize>>,
    bytes: AtomicUsize,
}

impl Downlink {
    pub(super) fn new(node: NodeId, rate: usize) -> Self {
        Self { node, rate, queues: Mutex::default(), bytes: AtomicUsize::new(0) }
    }

    /// Returns how many bytes the link has carried.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Returns the bytes that a sender with `queued` bytes may send in this tick.
    fn share(&self, sender: NodeId, queued: usize) -> usize {
        let mut queues = self.queues.lock().expect("a panic ends the run");
        queues.insert(sender, queued);
        // The senders with short queues leave the rest of their shares to the others.
        let mut sorted = Vec::from_iter(queues.values().copied());
        sorted.sort_unstable();
        let mut left = self.rate / TICKS_PER_SECOND;
        for (served, bytes) in sorted.iter().enumerate() {
            let even = left / (sorted.len() - served);
            if *bytes >= queued.min(even) {
                return even;
            }
            left -= bytes;
        }
        left
    }
}

impl Uplink {
    pub(super) fn start(inner: Arc<MemoryTransport>, rate: usize) -> Arc<Self> {
        let uplink =
            Arc::new(Self { inner, state: Mutex::new(State { rate, ..State::default() }) });
        let weak = Arc::downgrade(&uplink);
        tokio::spawn(async move {
            while weak.upgrade().map(|uplink| uplink.tick()).is_some() {
                tokio::time::sleep(Duration::from_secs(1) / TICKS_PER_SECOND as u32).await;
            }
        });
        uplink
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the run")
    }

    fn tick(&self) {
        let State { rate, limits, downlink, sent_bytes, queues, .. } = &mut *self.state();
        let mut downlink_left = downlink.as_ref().map_or(0, |link| {
            let own = queues.iter().filter(|(key, _)| key.0 == link.node);
            let queued = own.flat_map(|(_, queue)| queue).map(|(_, unsent)| unsent).sum();
            link.share(self.inner.local_id(), queued)
        });
        let mut left = *rate / TICKS_PER_SECOND;
        for channel in PRIORITIES {
            let mut busy = Vec::from_iter(
                queues.iter_mut().filter(|(key, it)| key.1 == channel && !it.is_empty()),
            );
            while let Some((key, queue)) = busy.pop() {
                let limit = limits.get(key).unwrap_or(rate) / TICKS_PER_SECOND;
                let mut share = limit.min(left / (busy.len() + 1));
                let downlink = downlink.as_ref().filter(|link| link.node == key.0);
                share = downlink.map_or(share, |_| share.min(downlink_left));
                while let Some((_, unsent)) = queue.front_mut().filter(|_| share > 0) {
                    let bytes = share.min(*unsent);
                    (*unsent, share, left) = (*unsent - bytes, share - bytes, left - bytes);
                    *sent_bytes += bytes;
                    if let Some(link) = downlink {
                        downlink_left -= bytes;
                        link.bytes.fetch_add(bytes, Relaxed);
                    }
                    if let Some((message, _)) = queue.pop_front_if(|(_, unsent)| *unsent == 0) {
                        // This fails only after the close.
                        let _ = self.inner.send(key.0, channel, message);
                    }
                }
            }
        }
    }
}

#[async_trait]
impl Transport for Uplink {
    fn local_id(&self) -> NodeId {
        self.inner.local_id()
    }

    fn peers(&self) -> Vec<(NodeId, PeerState)> {
        self.inner.peers()
    }

    fn receive(&self, inbound: Arc<dyn Inbound>) {
        self.inner.receive(inbound);
    }

    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> Result<(), SendError> {
        let (mut state, bytes) = (self.state(), message.len());
        if state.unreachable == Some(to) {
            return Ok(());
        }
        let queue = state.queues.entry((to, channel)).or_default();
        if queue.iter().map(|(_, unsent)| unsent).sum::<usize>() + bytes > QUEUE_BYTES_MAX {
            return Err(SendError::QueueFull);
        }
        queue.push_back((message, bytes));
        Ok(())
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        offer: BulkOffer,
        source: Arc<dyn BulkSource>,
    ) -> Result<(), BulkError> {
        self.inner.send_bulk(to, offer, source).await
    }

    async fn close(&self) {
        self.inner.close().await;
    }

    fn seed(&self) -> Option<u64> {
        self.inner.seed()
    }
}
