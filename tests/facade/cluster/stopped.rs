//! What the log and the status report about a node that can no longer take part.

use std::fmt::Debug;
use std::sync::Mutex;

use quorate::testing::MemoryHub;

use quorate::{
    Batch, CheckpointPairs, CheckpointReader, Cursor, NodeId, Outcomes, ReplicatorExt as _,
    RestoreError, Scope, StateMachine,
};
use tokio::runtime::Builder;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::{GROUP, MINUTE, builder, nodes, raft, shard};

/// The errors that the process has logged.
static LOG: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Errors;

impl Subscriber for Errors {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::ERROR
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, it: &dyn Debug| LOG.lock().unwrap().push(format!("{it:?}")));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        unreachable!("no span is enabled")
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

fn record_errors() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| tracing::subscriber::set_global_default(Errors).unwrap());
}

/// Gives another reply on each node.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Dice;

impl quorate::state::Replicated for Dice {
    const NAME: &str = "dice";
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), _: &quorate::state::Context) -> u64 {
        fastrand::u64(..)
    }
}

#[tokio::test(start_paused = true)]
async fn each_node_logs_a_tie_once_with_its_type() {
    record_errors();
    let cluster =
        super::start(quorate::testing::Cluster::builder("raft", 3).register::<Dice>()).await;
    let [node] = nodes(&cluster);
    // The node may find the tie before it answers.
    let _ = node.state::<Dice>(&shard()).propose(()).await;
    tokio::time::sleep(MINUTE).await;
    let is_tie = |line: &&String| line.contains("none has a majority") && line.contains("`dice`");
    assert_eq!(LOG.lock().unwrap().iter().filter(is_tie).count(), 3);
}

/// Panics on all nodes but the first.
#[derive(Debug)]
struct Fragile(u64);

impl StateMachine for Fragile {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for _ in batch.frames {
            assert!(self.0 == 1, "fragile machine");
            outcomes.answer("");
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::empty())
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_group_is_logged_and_named_by_its_peers() {
    record_errors();
    let hub = MemoryHub::new(1);
    let open = |id| builder(&hub, id).open_with(Fragile(id));
    let (one, _two, _three) = tokio::try_join!(open(1), open(2), open(3)).unwrap();
    one.ready(MINUTE).await.unwrap();
    one.backend().admin().transfer(GROUP, NodeId::new(1), MINUTE).await.unwrap();
    let session = one.session().unwrap();
    session.propose(&shard(), "", MINUTE).await.unwrap();
    tokio::time::sleep(MINUTE).await;
    let error = session.propose(&shard(), "", MINUTE).await.unwrap_err().to_string();
    for node in ["n2", "n3"] {
        assert!(error.contains(&format!("{node} has stopped after a fault")), "{error}");
        let start = format!("g0 has stopped on {node}");
        let is_it = |line: &String| line.starts_with(&start) && line.contains("at the same frame");
        assert!(LOG.lock().unwrap().iter().any(is_it), "{node} has not logged its stop");
    }
    let log = LOG.lock().unwrap();
    assert_eq!(log.iter().filter(|line| line.contains("fragile machine")).count(), 2, "{log:?}");
}

#[test]
fn node_and_subscriptions_report_the_end_of_their_runtime() {
    let runtime = || Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let first = runtime();
    let cluster = first.block_on(raft(""));
    let [node] = nodes(&cluster);
    let subscribe = || node.replicator().accepted(Scope::All, Cursor::now());
    let early = first.block_on(subscribe()).unwrap();
    drop(first);
    let health = node.status().health.to_string();
    assert!(health.contains("runtime in which the node was opened has shut down"), "{health}");
    runtime().block_on(async {
        for stream in [early, subscribe().await.unwrap()] {
            let end = format!("{:?}", stream.subscription().ended().await);
            assert!(end.contains("has shut down"), "{end}");
        }
    });
}
