//! A state machine that wraps the built-in store, and has state of its own.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use quorate::builtin::{self, SwitchOptions};
use quorate::kv::ReadOptions;
use quorate::plugin::ApplicationHooks;
use quorate::state::{Context, Emits, Replicated, State};
use quorate::status::Timeline;
use quorate::{
    Batch, Bytes, CheckpointPairs, CheckpointReader, Config, GroupId, Node, Outcomes, Pair,
    RestoreError, ShardKey, StateMachine,
};
use quorate_conformance::until;
use quorate_host::Notes;
use quorate_shard::state::wire;

const LONG: Duration = Duration::from_secs(60);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Bell;

impl Replicated for Bell {
    const NAME: &str = "bell";
    /// Whether the command panics.
    type Command = bool;
    type Reply = ();

    fn apply(&mut self, panics: bool, context: &Context) {
        if panics {
            std::panic::resume_unwind(Box::new("a bug"));
        }
        context.emit::<Self>(&()).unwrap();
    }
}

impl Emits for Bell {
    type Effect = ();
}

/// Counts the commands for the bell. `restore` only overwrites the count.
#[derive(Debug)]
struct Counting {
    store: Box<dyn StateMachine>,
    count: Arc<AtomicU64>,
}

impl Counting {
    fn new(count: &Arc<AtomicU64>) -> Self {
        let store = Box::new(builtin::shards().register::<Bell>().build().0);
        Self { store, count: Arc::clone(count) }
    }
}

/// Takes the wrapper's own pair out of a checkpoint. It does not forward the timeline.
struct WithoutCount<'a>(&'a mut dyn CheckpointReader, &'a AtomicU64);

const COUNT_KEY: &[u8] = b"\xffcount";

impl CheckpointReader for WithoutCount<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        match self.0.next()? {
            Some((key, value)) if key == COUNT_KEY => {
                self.1.store(u64::from_le_bytes(value[..].try_into().unwrap()), SeqCst);
                self.next()
            }
            other => Ok(other),
        }
    }
}

impl StateMachine for Counting {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.store.apply(batch, outcomes);
        let commands = batch.frames.iter().filter(|it| it.frame.shard == door());
        self.count.fetch_add(commands.count() as u64, SeqCst);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let own = Pair::put(COUNT_KEY, self.count.load(SeqCst).to_le_bytes().to_vec());
        Box::new(self.store.begin_checkpoint().chain([own]))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.store.restore(&mut WithoutCount(reader, &self.count))
    }

    fn validate(&self, frame: &quorate::Frame) -> Result<(), String> {
        self.store.validate(frame)
    }

    fn begin_timeline(&mut self, timeline: &Timeline) {
        self.store.begin_timeline(timeline);
    }

    fn access_rules(&self) -> Option<&dyn Any> {
        self.store.access_rules()
    }

    fn application(&mut self) -> Option<ApplicationHooks<'_>> {
        self.store.application()
    }
}

fn door() -> ShardKey {
    ShardKey::new("acme", "door").unwrap()
}

fn bell(node: &Node<()>) -> State<Bell> {
    State::new(node.guards().unwrap().clone(), &door()).within(LONG)
}

#[tokio::test]
async fn skip_before_the_first_checkpoint_counts_no_frame_twice() {
    let (directory, count) = (tempfile::tempdir().unwrap(), Arc::default());
    let config = Config::in_dir(directory.path());
    let node = Node::open_with(config.clone(), Counting::new(&count)).await.unwrap();
    bell(&node).propose(false).await.unwrap();
    bell(&node).propose(true).await.unwrap_err();
    let notes = Notes::at(directory.path()).unwrap();
    let note = || notes.read(GroupId::new(0)).unwrap();
    let halted = until("the panic is noted", LONG, note, |it| it.panic.is_some()).await;
    notes.approve(halted.panic.unwrap().skip.position).unwrap();
    until("the node serves", LONG, || node.status().health, |it| *it == quorate::Health::Ready)
        .await;
    bell(&node).propose(false).await.unwrap();
    assert_eq!(count.load(SeqCst), 2);

    node.checkpoint(LONG).await.unwrap();
    node.close().await.unwrap();
    let count = Arc::default();
    Node::open_with(config, Counting::new(&count)).await.unwrap().close().await.unwrap();
    assert_eq!(count.load(SeqCst), 2);
}

#[tokio::test]
async fn recovered_copy_holds_its_effects_although_the_reader_lacks_the_timeline() {
    let directory = tempfile::tempdir().unwrap();
    let (config, machine) =
        (Config::in_dir(directory.path().join("n1")), || Counting::new(&Arc::default()));
    let outboxes = async |node: &Node<()>| -> Vec<ShardKey> {
        let (query, options) =
            ((Bell::NAME, None::<ShardKey>), ReadOptions::default().within(LONG));
        node.guards().unwrap().ask(&door(), wire::OUTBOXES, &query, options).await.unwrap()
    };
    let node = Node::open_with(config.clone(), machine()).await.unwrap();
    bell(&node).propose(false).await.unwrap();
    assert_eq!(outboxes(&node).await, [door()]);
    node.close().await.unwrap();

    let mut options = SwitchOptions::default();
    (options.from_this_replica, options.allow_same_driver) = (true, true);
    builtin::drivers().switch(&config, "local", &options, Some(&|_| Box::new(machine()))).unwrap();
    let node = Node::open_with(config, machine()).await.unwrap();
    assert_eq!(outboxes(&node).await, []);
    node.close().await.unwrap();
}
