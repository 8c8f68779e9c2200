//! A custom consensus driver in under a hundred lines of code, checked by the conformance suites:
//! `cargo run --example custom_driver`.
//!
//! A single node decides alone and keeps a hash chain: each entry's tag hashes the entry and the
//! previous tag. An auditor who records one tag can later detect changes to any earlier entry. The
//! host does everything else. Two optional methods let data move to and from other drivers.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use quorate::builtin::{self, SwitchOptions};
use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Config, Node, NodeBuilder};
use quorate_conformance::engine::engine;
use quorate_conformance::replicator::{Cluster, MachineMaker, replicator};
use quorate_conformance::{EngineFactory, ReplicatorFactory};
use quorate_driver_api::*;
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::*;
use quorate_storage::{Body, Entry, Index, Record, Seq, Tag};

#[derive(Clone, Debug)]
struct Chained;

#[derive(Debug)]
struct ChainedEngine {
    node: NodeId,
    /// The last placed entry.
    last: Placed,
    /// The last durable, and therefore decided, index.
    decided: Index,
    /// Puts that are not yet durable.
    in_flight: VecDeque<(Seq, Index)>,
}

/// Maximum number of batches being written at once.
const WINDOW: usize = 2;

fn chain(before: Tag, index: Index, body: &Body) -> Tag {
    let (kind, bytes): (u8, &[u8]) = match body {
        Body::Empty => (0, &[]),
        Body::Frames(bytes) => (1, bytes),
        Body::Members(bytes) => (2, bytes),
    };
    let mut hasher = blake3::Hasher::new();
    hasher.update(&before.0).update(&index.to_le_bytes()).update(&[kind]).update(bytes);
    Tag(*hasher.finalize().as_bytes())
}

fn delivery(after: Seq, entry: Entry) -> Delivery {
    // Checkpoints store the mark, so the chain can continue after the log is trimmed.
    let mark = Bytes::copy_from_slice(&entry.tag.0);
    Delivery { after, what: Deliver::Batch { entry, mark, proof: Bytes::new() } }
}

impl EngineDriver for Chained {
    const NAME: &'static str = "chained";
    type Config = ();

    fn open(&self, (): &(), opening: Opening, out: &mut Output) -> Result<Box<dyn Engine>, String> {
        let mut last = Placed { index: 0, tag: Tag::ZERO };
        if let Some(Checkpointed { index, mark, .. }) = opening.checkpoint {
            let tag = (*mark).try_into().map_err(|_| "checkpoint from another driver")?;
            last = Placed { index, tag: Tag(tag) };
        }
        let checkpointed = last.index;
        for entry in opening.log.entries.into_iter().filter(|entry| entry.index > checkpointed) {
            let Placed { index, tag } = last;
            last = Placed { index: index + 1, tag: chain(tag, index + 1, &entry.body) };
            if (entry.index, entry.tag) != (last.index, last.tag) {
                return Err(format!("the chain breaks after index {index}: the log was changed"));
            }
            out.deliveries.push(delivery(0, entry));
        }
        let (node, decided) = (opening.node, last.index);
        Ok(Box::new(ChainedEngine { node, last, decided, in_flight: VecDeque::new() }))
    }

    /// After a switch from another driver, the chain starts at the hash of the inherited history.
    fn inherit(&self, (): &(), inherited: &Inherited) -> Result<Founding, String> {
        Ok(Founding { mark: Bytes::copy_from_slice(&inherited.state), state: None })
    }
}

impl Engine for ChainedEngine {
    fn step(&mut self, _: Now, input: Input, out: &mut Output) {
        match input {
            Input::Durable(seq) => {
                while let Some((put, index)) = self.in_flight.front().copied()
                    && put <= seq
                {
                    self.in_flight.pop_front();
                    self.decided = index;
                }
            }
            Input::Read(id) => out.reads.push((id, ReadAnswer::At(self.decided))),
            Input::Checkpointed { trim_below, .. } => {
                out.write(false, Record::Trim { below: trim_below });
            }
            // Every admin request needs exactly one reply.
            Input::Admin { ticket, .. } => {
                let driver = Chained::NAME.into();
                out.admin.push((ticket, Err(AdminError::Unsupported { driver })));
            }
            // A single node has no peers, timers or elections.
            _ => {}
        }
    }

    fn propose(&mut self, _: Now, body: Body, out: &mut Output) -> Result<Placed, Body> {
        let index = self.last.index + 1;
        self.last = Placed { index, tag: chain(self.last.tag, index, &body) };
        let entry = Entry { index, tag: self.last.tag, head: Bytes::new(), body };
        let put = out.write(true, Record::Put(entry.clone()));
        out.deliveries.push(delivery(put, entry));
        self.in_flight.push_back((put, index));
        Ok(self.last)
    }

    fn settle(&mut self, _: Now, _: &mut Output) {}

    fn demand(&self) -> Demand {
        match WINDOW.saturating_sub(self.in_flight.len()) {
            0 => Demand::Nowhere,
            free => Demand::here(free as u32),
        }
    }

    fn status(&self) -> EngineStatus {
        let (node, decided) = (self.node, self.decided);
        let members = vec![node];
        EngineStatus { proposer: Some(node), decided, members, ..EngineStatus::new(Role::Leader) }
    }

    /// No other node decides, so another driver can always take over.
    fn knows_all(&self) -> Result<(), String> {
        Ok(())
    }
}

/// Moves a key-value node from `local` to the new driver, runs it, and verifies its directory.
async fn switch_and_verify() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let mut config = Config::in_dir(directory.path().join("n1"));
    let settings = ShardKey::new("acme", "settings")?;
    let node = Node::open(config.clone()).await?;
    node.kv().put(&settings, b"colour", b"green", PutOptions::default()).await?;
    node.close().await?;

    let drivers = builtin::drivers().with(Chained);
    drivers.switch(&config, "chained", &SwitchOptions::default())?;
    config.driver.kind = "chained".into();
    let node = NodeBuilder::new(config.clone()).drivers(drivers.clone()).open().await?;
    let got = node.kv().get(&settings, b"colour", ReadOptions::default()).await?;
    assert_eq!(got.entry.expect("the switch keeps all records").value, "green");
    node.close().await?;
    println!("switched from local, verified {} batches", drivers.verify(&config)?[0].applied);
    Ok(())
}

// The rest of this file connects the driver to the conformance suites.

#[derive(Debug)]
struct Factory;

impl EngineFactory for Factory {
    type Driver = Chained;

    fn nodes(&self) -> usize {
        1
    }

    fn driver(&self) -> Chained {
        Chained
    }
}

#[async_trait]
impl ReplicatorFactory for Factory {
    fn nodes(&self) -> usize {
        1
    }

    async fn open(&self, _: usize, machine: MachineMaker) -> Box<dyn Cluster> {
        let registry = Registry::new().with(Hosted::new(Chained, HostConfig::default()));
        let mut env = Env::new(NodeId::new(1), "", Arc::new(MonotonicClock::new()), 1);
        env.durability = Durability::Memory;
        let node = registry.open("chained", None, env, machine()).await;
        Box::new(One(node.expect("an in-memory node opens")))
    }
}

#[derive(Debug)]
struct One(Arc<dyn Replicator>);

#[async_trait]
impl Cluster for One {
    fn nodes(&self) -> Vec<Arc<dyn Replicator>> {
        vec![Arc::clone(&self.0)]
    }

    async fn restart(&self, _: usize) -> bool {
        false
    }

    async fn stall(&self, _: usize, _: bool) -> bool {
        false
    }

    async fn close(&self) {
        self.0.close().await.expect("the node closes");
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    for case in engine(Factory) {
        println!("engine      passed  {case}");
    }
    for case in replicator(Factory).await {
        println!("replicator  passed  {case}");
    }
    switch_and_verify().await
}
