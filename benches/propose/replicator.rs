//! Measures the calls of applications, which share the session of one node in memory.

use std::sync::Arc;
use std::time::Instant;

use criterion::{BenchmarkId, Criterion, Throughput};
use quorate::kv::Op;
use quorate::{Config, Node, Proposal, ShardKey};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::common::keys::BYTES;

/// The two ways to propose, whose rates should be equal.
#[derive(Clone, Copy)]
enum Through {
    Node,
    Trait,
}

pub(crate) fn propose(criterion: &mut Criterion, runtime: &Runtime) {
    for (name, through) in
        [("node::propose", Through::Node), ("replicator::propose", Through::Trait)]
    {
        let mut group = criterion.benchmark_group(name);
        for callers in [1, 64] {
            group.throughput(Throughput::Elements(callers));
            let parameters = format!("durability=memory in_flight={callers} bytes={BYTES}");
            group.bench_function(BenchmarkId::from_parameter(parameters), |bencher| {
                let node = runtime.block_on(Node::open(Config::in_memory()));
                let node = Arc::new(node.expect("a node in memory opens"));
                bencher.iter_custom(|rounds| {
                    runtime.block_on(async {
                        let began = Instant::now();
                        let call = |caller| call(Arc::clone(&node), through, caller, rounds);
                        JoinSet::from_iter((0..callers).map(call)).join_all().await;
                        began.elapsed()
                    })
                });
                runtime.block_on(node.close()).expect("the node closes");
            });
        }
        group.finish();
    }
}

/// Puts the caller's key `rounds` times.
async fn call(node: Arc<Node>, through: Through, caller: u64, rounds: u64) {
    let namespace = ShardKey::new("bench", "keys").expect("both names are valid");
    let put = Op::put(&caller.to_be_bytes(), &[7; BYTES]).encode();
    for _ in 0..rounds {
        let proposal = Proposal::new(&namespace, put.clone());
        let decision = match through {
            Through::Node => node.propose(&proposal).await,
            Through::Trait => node.replicator().propose(&proposal).await,
        };
        decision.expect("the node is open").into_result().expect("the put is stored");
    }
}
