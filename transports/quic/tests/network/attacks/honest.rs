//! The node under attack, a record of its deliveries, and a good peer that it must still serve.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once};

use async_trait::async_trait;
use quorate_replicator::{
    BulkOffer, BulkSink, Bytes, Channel, Inbound, NodeId, PeerState, Transport,
};
use quorate_transport_quic::Limits;
use tokio::sync::watch;
use tokio::time::Instant;

use super::TIMEOUT;
use super::attacker::{Claim, Credentials, Line, Signer, dial, tls_client};
use super::wire::Hello;
use crate::cluster::receiver::{Receiver, state, until};
use crate::cluster::{Cluster, TestedTransport};

/// The node under attack. It has the highest id, so its dials never have priority.
pub(crate) const HONEST: u64 = 9;

/// A compromised member.
pub(crate) const BAD: u64 = 2;

/// An honest member.
pub(crate) const GOOD: u64 = 3;

/// A node that is not a member.
pub(crate) const STRANGER: u64 = 77;

pub(crate) struct Honest {
    pub(crate) cluster: Cluster,
    pub(crate) node: Arc<TestedTransport>,
    pub(crate) taken: Arc<Taken>,
    incarnations: AtomicU64,
    /// The configured address of the members. It never answers, so all connections are incoming.
    silent: UdpSocket,
}

impl Honest {
    pub(crate) fn open(limits: Limits) -> Self {
        watch_for_panics();
        let cluster = Cluster::new(limits);
        let node = cluster.node(HONEST, 1);
        let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        for member in [BAD, GOOD] {
            node.add_peer(NodeId::new(member), silent.local_addr().unwrap().to_string());
        }
        let taken = Arc::new(Taken::default());
        node.receive(Arc::clone(&taken) as _);
        Self { cluster, node, taken, incarnations: AtomicU64::new(1), silent }
    }

    pub(crate) fn at(&self) -> SocketAddr {
        self.node.local_addr()
    }

    /// Returns an address that never answers.
    pub(crate) fn nowhere(&self) -> String {
        self.silent.local_addr().unwrap().to_string()
    }

    pub(crate) fn claim(&self, node: u64) -> Claim {
        Claim::node(self.cluster.id, node)
    }

    pub(crate) fn signer(&self) -> Signer {
        Signer::of(&self.cluster.authority)
    }

    /// Returns valid credentials for a node.
    pub(crate) fn credentials(&self, node: u64) -> Credentials {
        self.claim(node).signed_by(&self.signer())
    }

    /// Returns a valid hello of the compromised member.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            protocol: 1,
            cluster: self.cluster.id,
            node: BAD,
            incarnation: self.incarnations.fetch_add(1, Ordering::SeqCst),
            attempt: 1,
            to: HONEST,
        }
    }

    /// Connects as the compromised member, and completes the hello exchange.
    pub(crate) async fn connect_as_bad(&self, credentials: &Credentials) -> Line {
        self.connect_with(credentials, &self.hello()).await
    }

    pub(crate) async fn connect_with(&self, credentials: &Credentials, hello: &Hello) -> Line {
        let line = dial(self.at(), tls_client(Some(credentials))).await.unwrap();
        let (mut send, mut recv) = line.write_bi(&hello.frame()).await.unwrap();
        send.finish().unwrap();
        let reply = tokio::time::timeout(TIMEOUT, recv.read_to_end(1 << 10)).await.unwrap();
        assert_eq!(reply.unwrap().len(), 60, "the bad member is greeted before it does anything");
        line
    }

    /// Waits for a refusal whose reason contains the given text.
    pub(crate) async fn explains(&self, case: &str, text: &str) {
        let start = Instant::now();
        loop {
            let refusals = self.node.status().refusals;
            if refusals.iter().any(|refusal| refusal.reason.contains(text)) {
                return;
            }
            assert!(start.elapsed() < TIMEOUT, "{case}: expected {text:?} among {refusals:#?}");
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// Connects a good peer and exchanges messages with it. Prints the duration, and returns the
    /// number of dials.
    pub(crate) async fn serves(&self, meanwhile: &str) -> u64 {
        let incarnation = self.incarnations.fetch_add(1, Ordering::SeqCst);
        let good = self.cluster.node(GOOD, incarnation);
        let heard = Receiver::at(&good);
        let before = self.taken.count(GOOD);
        let start = Instant::now();
        good.add_peer(NodeId::new(HONEST), self.at().to_string());
        let message = Bytes::from("I am good");
        until(&format!("a good peer is heard: {meanwhile}"), || {
            // Keep sending, because a failed dial drops the backlog.
            let _ = good.send(NodeId::new(HONEST), Channel::Control, message.clone());
            self.taken.count(GOOD) > before
        })
        .await;
        self.node.send(NodeId::new(GOOD), Channel::Control, message).unwrap();
        until(&format!("a good peer hears: {meanwhile}"), || heard.count() > 0).await;
        let dials = good.status().peers[0].dials;
        println!("{meanwhile}: a good peer was served after {:?}, {dials} dials", start.elapsed());
        good.close().await;
        until("the end of the good peer is noticed", || {
            state(&self.node, GOOD) != Some(PeerState::Connected)
        })
        .await;
        dials
    }

    /// Checks that the node delivered no attacker's message, did not panic, and serves a good peer.
    pub(crate) async fn assert_unharmed(&self, after: &str) {
        assert_eq!(self.taken.of_others(), 0, "{after}: nothing came through");
        self.serves(after).await;
        self.close(after).await;
    }

    pub(crate) async fn close(&self, after: &str) {
        self.node.close().await;
        assert_eq!(self.node.status().tasks, 0, "{after}: tasks are left");
        no_panics(after);
    }
}

/// Records the deliveries to the node.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    counts: Mutex<BTreeMap<u64, u64>>,
    pub(crate) last: Mutex<Bytes>,
    /// Blocks messages of the compromised member while true.
    pub(crate) stalled: watch::Sender<bool>,
    pub(crate) bulk: Arc<Bulk>,
}

/// Records incoming bulk transfers.
#[derive(Debug, Default)]
pub(crate) struct Bulk {
    pub(crate) offers: AtomicUsize,
    pub(crate) written: AtomicU64,
    /// The current and the peak number of sinks in `finish`.
    pub(crate) finishing: AtomicUsize,
    pub(crate) finishing_max: AtomicUsize,
    pub(crate) finished: AtomicUsize,
    /// Blocks writing and finishing while true.
    pub(crate) stalled: watch::Sender<bool>,
}

impl Taken {
    pub(crate) fn count(&self, from: u64) -> u64 {
        self.counts.lock().unwrap().get(&from).copied().unwrap_or(0)
    }

    fn of_others(&self) -> u64 {
        let counts = self.counts.lock().unwrap();
        counts.iter().filter(|(from, _)| **from != GOOD).map(|(_, count)| count).sum()
    }
}

async fn released(stalled: &watch::Sender<bool>) {
    // The sender outlives the wait.
    let _ = stalled.subscribe().wait_for(|stalled| !stalled).await;
}

#[async_trait]
impl Inbound for Taken {
    async fn message(&self, from: NodeId, _: Channel, message: Bytes) {
        *self.counts.lock().unwrap().entry(from.number()).or_default() += 1;
        *self.last.lock().unwrap() = message;
        if from.number() == BAD {
            released(&self.stalled).await;
        }
    }

    fn peer(&self, _: NodeId, _: PeerState) {}

    fn bulk(&self, _: NodeId, _: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        self.bulk.offers.fetch_add(1, Ordering::SeqCst);
        Ok(Box::new(Sink(Arc::clone(&self.bulk))))
    }
}

#[derive(Debug)]
struct Sink(Arc<Bulk>);

#[async_trait]
impl BulkSink for Sink {
    fn resume_at(&self) -> u64 {
        0
    }

    async fn write(&mut self, chunk: Bytes) -> Result<(), String> {
        self.0.written.fetch_add(chunk.len() as u64, Ordering::SeqCst);
        released(&self.0.stalled).await;
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), String> {
        let now = self.0.finishing.fetch_add(1, Ordering::SeqCst) + 1;
        self.0.finishing_max.fetch_max(now, Ordering::SeqCst);
        released(&self.0.stalled).await;
        self.0.finishing.fetch_sub(1, Ordering::SeqCst);
        self.0.finished.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

/// The locations of panics outside test code. A panic in a task would otherwise go unnoticed.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn watch_for_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let at = panic.location().map(ToString::to_string).unwrap_or_default();
            if !at.contains("tests/") {
                PANICS.lock().unwrap().push(at);
            }
            before(panic);
        }));
    });
}

fn no_panics(after: &str) {
    let panics = PANICS.lock().unwrap();
    assert!(panics.is_empty(), "{after}: panics at {panics:?}");
}
