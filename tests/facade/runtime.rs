//! The parts of a tokio runtime that nodes and clients need.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use quorate::kv::{OrgReadOptions, PutOptions, ReadOptions};
use quorate::lock::LockOptions;
use quorate::{Config, Consistency, Node, NodeError, OpenError, ShardKey};
use tokio::runtime::Builder;

/// Runs a future without tokio.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[test]
fn open_without_a_runtime_fails_and_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let error = block_on(Node::open(Config::in_dir(&data))).unwrap_err();
    assert!(matches!(error, NodeError::Open(OpenError::NoRuntime)), "{error}");
    assert!(!data.exists());
}

#[test]
fn single_node_needs_no_timers() {
    Builder::new_current_thread().build().unwrap().block_on(async {
        let node = Node::open(Config::in_memory()).await.unwrap();
        let shard = ShardKey::new("acme", "jobs").unwrap();
        node.kv().put(&shard, b"key", b"value", PutOptions::default()).await.unwrap();
        node.close().await.unwrap();
    });
}

#[tokio::test]
async fn loop_of_local_reads_lets_other_tasks_run() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let shard = ShardKey::new("acme", "jobs").unwrap();
    for reads_all_groups in [false, true] {
        let other = tokio::spawn(async {});
        for _ in 0..1000 {
            if reads_all_groups {
                let options = OrgReadOptions::default().consistency(Consistency::Local);
                node.kv().orgs(None, 1, options).await.unwrap();
            } else {
                node.kv().get(&shard, b"key", ReadOptions::local()).await.unwrap();
            }
        }
        assert!(other.is_finished());
    }
    node.close().await.unwrap();
}

#[test]
fn node_with_a_live_guard_closes_outside_of_the_runtime() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let node = runtime.block_on(Node::open(Config::in_memory())).unwrap();
    let shard = ShardKey::new("acme", "jobs").unwrap();
    let guard = runtime.block_on(node.locks().acquire(&shard, "job", LockOptions::default()));
    block_on(node.close()).unwrap();
    assert!(guard.unwrap().is_lost());
}

#[cfg(all(feature = "raft", feature = "quic"))]
#[test]
fn quic_names_the_missing_part_of_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (node, mut client) = crate::quic::outsider_and_client(dir.path(), &silent);
    client.nodes.insert(quorate::NodeId::new(1), silent.local_addr().unwrap().to_string());
    let expect = async |missing: &str| {
        let error = Node::open(node.clone()).await.unwrap_err();
        assert!(error.to_string().contains(missing), "{error}");
        let error = quorate::Client::connect(client.clone()).await.unwrap_err();
        assert!(error.to_string().contains(missing), "{error}");
    };
    block_on(expect("no tokio runtime"));
    Builder::new_current_thread().enable_io().build().unwrap().block_on(expect("no timers"));
    Builder::new_current_thread().enable_time().build().unwrap().block_on(expect("no I/O"));
}
