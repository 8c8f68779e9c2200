//! Simulates restarts and copies of nodes, with the real transport on a virtual network.
//!
//! `QUORATE_TEST_SEED` names the first seed.

mod virtual_network;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{NodeId, Transport as _};
use quorate_transport_quic::{
    Identity, Limits, NetworkConfig, NetworkTransport, Subject, Validity,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::{Instant, sleep};

use self::virtual_network::{Attachment, Network, Virtual};
use crate::cluster::Cluster;
use crate::cluster::receiver::Receiver;

const TICK: Duration = Duration::from_millis(100);

/// The time for a dial, and for one more after two dials have crossed.
const AT_ONCE: Duration = Duration::from_secs(1);

/// The idle timeout, a keep-alive period, and the pause between the dials of a waiting process.
const AFTER_TIMEOUT: Duration = Duration::from_secs(14);

/// The time in which any dial and its backoff end, and a node that runs twice is reported.
const SETTLED: Duration = Duration::from_secs(30);

struct Credentials {
    identity: Identity,
    certificate: CertificateDer<'static>,
}

struct Process {
    transport: NetworkTransport<Virtual>,
    incarnation: u64,
    listen: SocketAddr,
}

impl Process {
    /// Returns the process of `node` to which this process is connected.
    fn sees(&self, node: usize) -> Option<u64> {
        let peers = self.transport.status().peers;
        peers.iter().find(|peer| peer.node == id(node)).and_then(|peer| peer.incarnation)
    }

    fn has_peers(&self) -> bool {
        self.transport.status().peers.iter().any(|peer| peer.incarnation.is_some())
    }

    fn reports_duplicate(&self) -> bool {
        self.transport.status().duplicate.is_some()
    }
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

struct Run<'a> {
    credentials: &'a [Credentials],
    network: Arc<Network>,
    /// The process that should be connected as each node.
    nodes: Vec<Process>,
    is_old: Vec<bool>,
    has_nat: Vec<bool>,
    trusts: bool,
    starts: u16,
}

impl Run<'_> {
    /// Starts a process of `node` that knows the addresses of the others.
    fn start(&mut self, node: usize, listen: Option<SocketAddr>) -> Process {
        self.starts += 1;
        let listen = listen.unwrap_or_else(|| ([10, 0, 0, node as u8], self.starts).into());
        let source = if self.has_nat[node] { ([10, 9, 9, 9], self.starts).into() } else { listen };
        let Credentials { identity, certificate } = &self.credentials[node];
        let (certificate, is_old) = (certificate.clone(), self.is_old[node]);
        self.network.attach(Attachment { listen, source, certificate, is_old });
        let (incarnation, config) = (self.starts.into(), NetworkConfig::listening(listen));
        let transport = NetworkTransport::bind(identity.clone(), incarnation, config).unwrap();
        if self.trusts && !is_old {
            transport.trust_peers();
        }
        for (peer, process) in self.nodes.iter().enumerate() {
            transport.add_peer(id(peer), process.listen.to_string());
        }
        transport.receive(Arc::new(Receiver::default()));
        Process { transport, incarnation, listen }
    }

    /// Makes `process` the one that should be connected as `node`, and tells the others where.
    fn replace(&mut self, node: usize, process: Process) {
        for other in &self.nodes {
            other.transport.add_peer(id(node), process.listen.to_string());
        }
        self.nodes[node] = process;
    }

    async fn stop(&self, process: &Process, is_crash: bool) {
        if !is_crash {
            process.transport.close().await;
        }
        self.network.detach(process.listen);
        process.transport.close().await;
    }

    fn peers_of(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes.len()).filter(move |peer| *peer != node)
    }

    fn is_connected(&self, node: usize, process: &Process) -> bool {
        self.peers_of(node).all(|peer| {
            self.nodes[peer].sees(node) == Some(process.incarnation)
                && process.sees(peer) == Some(self.nodes[peer].incarnation)
        })
    }

    async fn connects(&self, node: usize, within: Duration) {
        let began = Instant::now();
        while !self.is_connected(node, &self.nodes[node]) {
            let peers = self.nodes[node].transport.status().peers;
            assert!(began.elapsed() < within, "{} waits for {within:?}: {peers:#?}", id(node));
            sleep(TICK).await;
        }
    }

    /// Waits until all nodes are connected, and have been for long enough to report nothing.
    async fn settle(&self) {
        for node in 0..self.nodes.len() {
            self.connects(node, SETTLED).await;
        }
        sleep(AFTER_TIMEOUT).await;
        assert!(!self.nodes.iter().any(Process::reports_duplicate), "a problem stays");
    }

    /// An innocent node returns in time, and is not taken for a copy.
    async fn restart(&mut self, node: usize) {
        let (is_crash, moves) = (fastrand::bool(), fastrand::bool());
        self.stop(&self.nodes[node], is_crash).await;
        sleep(TICK * fastrand::u32(1..30)).await;
        let process = self.start(node, (!moves).then_some(self.nodes[node].listen));
        self.replace(node, process);
        let waits = is_crash && (moves || self.has_nat[node]);
        let is_innocent = async {
            while !self.nodes.iter().any(Process::reports_duplicate) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            () = is_innocent => panic!("a restart of {} counts as a copy", id(node)),
            () = self.connects(node, if waits { AFTER_TIMEOUT } else { AT_ONCE }) => {}
        }
    }

    /// A copy displaces no live connection, is reported, and does not follow its original.
    async fn copy(&mut self, node: usize) {
        let cut = self.peers_of(node).nth(fastrand::usize(..2 * self.nodes.len()));
        let is_cut_first = fastrand::bool();
        let cut_off = |run: &Self| {
            cut.inspect(|peer| run.network.cut(run.nodes[node].listen, run.nodes[*peer].listen));
        };
        if is_cut_first {
            cut_off(self);
            sleep(SETTLED).await;
        }
        let copy = self.start(node, None);
        sleep(AT_ONCE).await;
        cut_off(self);
        let is_keeper = |peer: &usize| !self.is_old[*peer] && Some(*peer) != cut;
        let keepers = Vec::from_iter(self.peers_of(node).filter(is_keeper));
        let stays_away = self.trusts && !self.is_old[node] && !keepers.is_empty();
        let began = Instant::now();
        while began.elapsed() < SETTLED {
            for peer in &keepers {
                let seen = self.nodes[*peer].sees(node);
                assert_eq!(seen, Some(self.nodes[node].incarnation), "at {}", id(*peer));
            }
            assert!(!(stays_away && copy.has_peers()), "the copy has a peer");
            sleep(TICK).await;
        }
        assert!(keepers.iter().all(|peer| self.nodes[*peer].reports_duplicate()));
        assert!(keepers.is_empty() || copy.reports_duplicate());
        self.network.heal();
        if stays_away && fastrand::bool() {
            self.stop(&self.nodes[node], fastrand::bool()).await;
            sleep(SETTLED).await;
            assert!(!copy.has_peers() && copy.reports_duplicate(), "the copy has taken over");
            let original = self.start(node, Some(self.nodes[node].listen));
            self.replace(node, original);
            self.connects(node, AT_ONCE).await;
        }
        self.stop_either(node, copy).await;
    }

    /// Of two processes that start together, one gets all peers.
    async fn race(&mut self, node: usize) {
        self.stop(&self.nodes[node], false).await;
        let (first, second) = (self.start(node, None), self.start(node, None));
        self.replace(node, first);
        sleep(SETTLED).await;
        if self.trusts && !self.is_old.contains(&true) {
            let both = [&self.nodes[node], &second];
            assert!(both.iter().any(|process| self.is_connected(node, process)), "they share");
        }
        self.stop_either(node, second).await;
    }

    /// Stops one of two processes. The other one is restarted if it waits for good.
    async fn stop_either(&mut self, node: usize, second: Process) {
        if fastrand::bool() {
            self.stop(&second, fastrand::bool()).await;
        } else {
            self.stop(&self.nodes[node], fastrand::bool()).await;
            self.replace(node, second);
        }
        let kept = &self.nodes[node];
        if kept.transport.status().duplicate.is_some_and(|text| text.contains("for good")) {
            let listen = kept.listen;
            self.stop(kept, false).await;
            self.nodes[node] = self.start(node, Some(listen));
        }
    }
}

async fn run(credentials: &[Credentials]) {
    let (count, has_old) = (fastrand::usize(3..=credentials.len()), fastrand::u8(..4) == 0);
    let mut run = Run {
        credentials,
        network: Arc::default(),
        nodes: Vec::new(),
        is_old: (0..count).map(|_| has_old && fastrand::bool()).collect(),
        has_nat: (0..count).map(|_| fastrand::u8(..4) == 0).collect(),
        trusts: fastrand::bool(),
        starts: 0,
    };
    for node in 0..count {
        let process = run.start(node, None);
        run.nodes.iter().for_each(|it| it.transport.add_peer(id(node), process.listen.to_string()));
        run.nodes.push(process);
    }
    for _ in 0..6 {
        run.settle().await;
        let node = fastrand::usize(..count);
        match fastrand::u8(..5) {
            0 | 1 => run.restart(node).await,
            2 | 3 => run.copy(node).await,
            _ => run.race(node).await,
        }
    }
    run.settle().await;
    for process in &run.nodes {
        run.stop(process, true).await;
    }
}

#[test]
fn restarts_connect_and_copies_wait() {
    let cluster = Cluster::new(Limits::default());
    let issue = |node| {
        let subject = Subject::node(cluster.id, id(node));
        let issued = cluster.authority.issue(&subject, Validity::days(1)).unwrap();
        let certificate = CertificateDer::from_pem_slice(issued.certificate_pem().as_bytes());
        Credentials { identity: issued.identity().unwrap(), certificate: certificate.unwrap() }
    };
    let credentials = Vec::from_iter((0..5).map(issue));
    let first: u64 = std::env::var("QUORATE_TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    for seed in first..first + quorate_conformance::budget(10, 100, 1_000) {
        println!("seed {seed}");
        fastrand::seed(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(run(&credentials));
    }
}
