//! A disk that fails under a running node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::{HostConfig, Hosted, LogConfig};
use quorate_replicator::{
    Accepted, Backend, Bytes, Clock, CloseError, Cursor, Decision, Driver, Env, Event, Frame,
    Handler, HandlerError, Health, MonotonicClock, NodeId, ProposeError, Scope, SessionId,
    StateMachine, SubscriptionEnd,
};
use quorate_storage::{Fault, Keep, SimDisk};

use crate::counter::{Counter, frame, shard};
use crate::gated::Gated;

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

const SESSION: SessionId = SessionId::new([1; 16]);

fn config(disk: &SimDisk) -> HostConfig {
    let mut config = HostConfig::default();
    config.disk = Some(Arc::new(disk.clone()));
    config.log = LogConfig::default();
    config.log.segment_bytes = 8 << 20;
    config.log.block_bytes_max = 64 << 10;
    config
}

async fn open(disk: &SimDisk) -> Arc<dyn Backend> {
    open_with(config(disk), Arc::new(MonotonicClock::new()), Box::<Counter>::default()).await
}

async fn open_with(
    config: HostConfig,
    clock: Arc<dyn Clock>,
    machine: Box<dyn StateMachine>,
) -> Arc<dyn Backend> {
    let env = Env::new(NodeId::new(1), "unused", clock, 1);
    let hosted = Hosted::new(Local, config);
    let node = hosted.open(LocalConfig::default(), env, machine).await.unwrap();
    let opened = node.propose(Frame::open_session(SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    node
}

/// Proposes until the injected fault occurs, and checks that every caller gets an answer.
async fn fails(fault: Fault, operation: u64) {
    let disk = SimDisk::new(1);
    let node = open(&disk).await;
    let mut events = node.admin().events();
    disk.fail_at(disk.ops() + operation, fault);
    // Some frames are accepted before the fault.
    let mut accepted = 0;
    let mut waiting = Vec::new();
    for serial in 1..=200 {
        let node = Arc::clone(&node);
        waiting.push(tokio::spawn(async move {
            node.propose(frame(SESSION, serial, 0, vec![1; 100]), LONG).await
        }));
    }
    let mut faulted = 0;
    for proposal in waiting {
        match proposal.await.unwrap() {
            Ok(Decision::Accept(_)) => accepted += 1,
            Err(ProposeError::Faulted { cause, .. }) => {
                assert!(cause.contains("disk") || cause.contains("log"), "{cause}");
                faulted += 1;
            }
            other => panic!("{fault:?} at {operation}: {other:?}"),
        }
    }
    assert_eq!(accepted + faulted, 200, "every caller was answered");
    // Those frames may not have reached the failing operation, so continue until one does.
    let mut serial = 201;
    let late = loop {
        if serial > 210 {
            // The fault has hit a write of the inventory, which does not stop the node.
            disk.fail_at(disk.ops() + serial % 3, fault);
        }
        match node.propose(frame(SESSION, serial, serial, vec![1]), LONG).await {
            Ok(Decision::Accept(_)) => (accepted, serial) = (accepted + 1, serial + 1),
            Ok(other) => panic!("{other:?}"),
            Err(error) => break error,
        }
    };
    assert!(matches!(late, ProposeError::Faulted { .. }), "{late:?}");
    let later = node.propose(frame(SESSION, serial + 1, 0, vec![1]), LONG).await.unwrap_err();
    assert!(matches!(later, ProposeError::Faulted { submitted: false, .. }), "{later:?}");
    assert!(!later.may_commit());
    assert!(matches!(node.status().health, Health::Faulted { .. }), "{:?}", node.status());
    assert_eq!(node.health(), node.status().health);
    let event = std::future::poll_fn(|context| events.as_mut().poll_next(context));
    assert!(matches!(event.await, Some(Event::Faulted { .. })));
    let closed = node.close().await.unwrap_err();
    assert!(matches!(closed, CloseError::Faulted { .. }), "{closed:?}");
    assert_eq!(node.close().await.unwrap_err(), closed, "every close returns the same error");

    // Accepted frames survive a power cut.
    disk.reboot(Keep::None);
    let node = open(&disk).await;
    let counted = node.propose(frame(SESSION, serial + 2, 0, vec![1]), LONG).await.unwrap();
    let Decision::Accept(commit) = counted else { panic!("{counted:?}") };
    let count = u64::from_le_bytes(commit.reply.bytes().unwrap().as_ref().try_into().unwrap());
    assert!(count > accepted, "{accepted} were accepted, {count} are there");
    node.close().await.unwrap();
}

#[tokio::test]
async fn failed_write_or_sync_stops_the_node_and_answers_all_callers() {
    // A commit is a write followed by a sync, so the fault hits both kinds of operation.
    for operation in 0..6 {
        fails(Fault::Eio, operation).await;
    }
}

#[tokio::test]
async fn short_write_stops_the_node_and_answers_all_callers() {
    for operation in 0..4 {
        fails(Fault::Short, operation).await;
    }
}

#[derive(Debug)]
struct Panics;

#[async_trait]
impl Handler for Panics {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        if batch.is_empty() {
            return Ok(());
        }
        panic!("injected panic");
    }
}

#[tokio::test]
async fn a_handler_that_panics_ends_its_subscription() {
    let node = open(&SimDisk::new(1)).await;
    let _ = node.propose(frame(SESSION, 1, 0, vec![1]), LONG).await.unwrap();
    let handler = Arc::new(Panics);
    let subscription = node.subscribe(Scope::All, Cursor::beginning(), handler).await.unwrap();
    let end = subscription.ended().await;
    assert!(
        matches!(&end, SubscriptionEnd::Failed { error, .. } if error.contains("panicked")),
        "{end:?}"
    );
    node.close().await.unwrap();
}

/// A clock that panics once the engine thread has read it `left` times.
#[derive(Debug)]
struct Fatal {
    time: MonotonicClock,
    left: AtomicU64,
}

impl Clock for Fatal {
    fn now(&self) -> Duration {
        let is_engine = std::thread::current().name() == Some("quorate-engine");
        if is_engine && self.left.fetch_sub(1, Ordering::Relaxed) == 0 {
            panic!("injected clock panic");
        }
        self.time.now()
    }
}

/// An answer that a frame cannot commit must be true, even if a bug stops the node.
#[tokio::test]
async fn an_engine_thread_that_panics_leaves_no_false_answers() {
    for left in (0..40).step_by(quorate_conformance::budget(8, 1, 1)) {
        let disk = SimDisk::new(1);
        let clock = Arc::new(Fatal { time: MonotonicClock::new(), left: u64::MAX.into() });
        let machine = Box::<Counter>::default();
        let node = open_with(config(&disk), Arc::<Fatal>::clone(&clock), machine).await;
        clock.left.store(left, Ordering::Relaxed);
        let mut waiting = Vec::new();
        for serial in 1..=20 {
            let node = Arc::clone(&node);
            waiting.push(tokio::spawn(async move {
                node.propose(frame(SESSION, serial, 0, vec![1]), LONG).await
            }));
        }
        let mut may_be = 0;
        for proposal in waiting {
            match proposal.await.unwrap() {
                Ok(Decision::Accept(_)) => may_be += 1,
                Err(error) => may_be += u64::from(error.may_commit()),
                other => panic!("{other:?}"),
            }
        }
        // With a large `left`, the clock has not panicked yet.
        while node.propose(frame(SESSION, 21, 0, vec![1]), LONG).await.is_ok() {}
        may_be += 1;
        assert!(matches!(node.close().await, Err(CloseError::Faulted { .. })));

        let node = open(&disk.fork(Keep::All)).await;
        let counted = node.propose(frame(SESSION, 22, 0, vec![1]), LONG).await.unwrap();
        let Decision::Accept(commit) = counted else { panic!("{counted:?}") };
        let count = u64::from_le_bytes(commit.reply.bytes().unwrap().as_ref().try_into().unwrap());
        assert!(
            count - 1 <= may_be,
            "after {left} times: {count} applied, at most {may_be} expected"
        );
        node.close().await.unwrap();
    }
}

/// The next node to open the directory must be its only writer.
#[tokio::test]
async fn close_after_a_panic_waits_for_all_writing_threads() {
    let disk = SimDisk::new(1);
    let clock = Arc::new(Fatal { time: MonotonicClock::new(), left: u64::MAX.into() });
    let (machine, gate) = Gated::new();
    let mut config = config(&disk);
    config.checkpoint.log_bytes = 1;
    // The node's first checkpoint starts and blocks.
    let node = open_with(config, Arc::<Fatal>::clone(&clock), Box::new(machine)).await;
    gate.send(()).unwrap();
    clock.left.store(0, Ordering::Relaxed);
    node.propose(frame(SESSION, 1, 0, vec![1]), LONG).await.unwrap_err();
    let closed = tokio::time::timeout(Duration::from_millis(50), node.close()).await;
    assert!(closed.is_err(), "close returned while a checkpoint was being written: {closed:?}");
    drop(gate);
    assert!(matches!(node.close().await, Err(CloseError::Faulted { .. })));
    open(&disk).await.close().await.unwrap();
}
