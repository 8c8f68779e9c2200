//! Evidence against a validator reaches the operator through the status and the log.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::FaultModel;
use quorate_conformance::until;
use quorate_driver_quorum::simulation::{self, Ballot};
use quorate_host_core::Packet;
use quorate_replicator::{Durability, Frame, GroupId, NodeId, SessionId};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::counter::{Counter, frame, shard};
use crate::quorum_cluster::{QuorumCluster, new_driver, quorum_config, validators};

const WITHIN: Duration = Duration::from_secs(60);

/// The warnings of all threads of this process.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct CollectWarnings;

impl Subscriber for CollectWarnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| {
            WARNINGS.lock().unwrap().push(format!("{value:?}"));
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equivocation_appears_in_the_status_and_once_in_the_log() {
    tracing::subscriber::set_global_default(CollectWarnings).unwrap();
    let (genesis, keys) = validators(4, FaultModel::Byzantine);
    let driver = (new_driver(&genesis, &keys), quorum_config());
    let machine = Box::new(|| Box::<Counter>::default() as _);
    let cluster = QuorumCluster::with_driver(driver, 4, Durability::Memory, machine).open().await;
    let (honest, byzantine) = (NodeId::new(1), NodeId::new(2));
    let session = SessionId::new([1; 16]);
    for node in cluster.nodes() {
        let open = Frame::open_session(session, shard());
        node.propose(open, WITHIN).await.unwrap().accepted().unwrap();
    }

    // In the name of n2, prevote for two values at each of several heights.
    let transport = cluster.transport(byzantine);
    let (node, chain) = (cluster.node(honest), genesis.chain(0));
    for serial in 1..=6 {
        let height = node.status().groups[0].applied + 1;
        for value in [Some([1; 32]), Some([2; 32])] {
            let line = Bytes::new();
            let ballot = Ballot { node: 2, is_precommit: false, height, round: 0, value, line };
            let vote = simulation::vote(&chain, (&chain, 0), &ballot, &keys[1]).unwrap();
            let packet = Packet::Engine(vote);
            transport.send(honest, packet.channel(true), packet.encode(GroupId::new(0))).unwrap();
        }
        let frame = frame(session, serial, serial, vec![7]);
        node.propose(frame, WITHIN).await.unwrap().accepted().unwrap();
    }
    let accused = || {
        let peers = node.status().groups.remove(0).peers.into_iter();
        let accused = peers.filter(|peer| peer.note.starts_with("prevoted for two values"));
        accused.map(|peer| peer.node).collect::<Vec<_>>()
    };
    until("the note on n2", WITHIN, accused, |accused| *accused == [byzantine]).await;
    cluster.close().await;

    let mut warnings = WARNINGS.lock().unwrap().clone();
    warnings.retain(|warning| warning.contains("broke the protocol"));
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    let expected = "g0: n2 broke the protocol: it prevoted for two values at height ";
    assert!(warning.starts_with(expected), "{warning}");
}
