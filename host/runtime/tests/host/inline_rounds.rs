//! The threads on which a state machine is called.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use quorate_driver_local::Local;
use quorate_host::HostConfig;
use quorate_replicator::{
    Backend, Batch, CheckpointPairs, CheckpointReader, Decision, Frame, Health, Outcomes,
    RestoreError, SessionId, StateMachine,
};

use crate::counter::{Counter, frame, shard};
use crate::single::{Storage, open_single};

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

const SESSION: SessionId = SessionId::new([1; 16]);

/// The payload at which a [`Traced`] panics.
const POISON: u8 = 0xff;

type Threads = Arc<Mutex<HashSet<ThreadId>>>;

/// A counter that records the threads which apply its frames.
#[derive(Debug)]
struct Traced {
    counter: Counter,
    may_block: bool,
    threads: Threads,
}

impl StateMachine for Traced {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.threads.lock().unwrap().insert(thread::current().id());
        assert!(batch.frames.iter().all(|it| it.frame.payload[..] != [POISON]), "poison");
        self.counter.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.counter.begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.counter.restore(reader)
    }

    fn may_block(&self) -> bool {
        self.may_block
    }
}

/// Returns a node in memory with an open session.
async fn open(inline_rounds: bool, may_block: bool) -> (Arc<dyn Backend>, Threads) {
    let mut config = HostConfig::default();
    config.inline_rounds = inline_rounds;
    let threads = Threads::default();
    let machine = Traced { counter: Counter::default(), may_block, threads: Arc::clone(&threads) };
    let node = open_single(Local, Storage::Memory, config, machine).await;
    let _ = node.propose(Frame::open_session(SESSION, shard()), LONG).await.unwrap();
    (node, threads)
}

async fn accept(node: &dyn Backend, serial: u64) {
    let decision = node.propose(frame(SESSION, serial, serial, vec![1]), LONG).await;
    assert!(matches!(decision, Ok(Decision::Accept(_))), "{decision:?}");
}

/// The engine thread runs some rounds too, so this proposes until the caller has run one.
#[tokio::test]
async fn lone_caller_applies_frames_and_survives_a_panic() {
    let (node, threads) = open(true, false).await;
    let mut serial = 1;
    while !threads.lock().unwrap().contains(&thread::current().id()) {
        accept(&*node, serial).await;
        serial += 1;
    }
    node.propose(frame(SESSION, serial, serial, vec![POISON]), LONG).await.unwrap_err();
    assert!(matches!(node.health(), Health::Faulted { .. }));
    node.close().await.unwrap_err();
}

#[tokio::test]
async fn blocking_machine_or_the_setting_keeps_all_rounds_on_one_thread() {
    for (inline_rounds, may_block) in [(true, true), (false, false)] {
        let (node, threads) = open(inline_rounds, may_block).await;
        for serial in 1..=500 {
            accept(&*node, serial).await;
        }
        node.close().await.unwrap();
        let threads = threads.lock().unwrap();
        assert!(threads.len() == 1 && !threads.contains(&thread::current().id()), "{threads:?}");
    }
}

#[test]
fn node_outlives_the_runtime_that_opened_it() {
    let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (node, _) = runtime().block_on(open(true, false));
    runtime().block_on(async {
        for serial in 1..=1000 {
            accept(&*node, serial).await;
        }
        node.close().await.unwrap();
    });
}
