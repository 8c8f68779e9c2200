//! A slow command of a type holds up only its own group.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use quorate::state::{Context, Replicated};
use quorate::{Config, NodeBuilder, ShardKey};
use quorate_conformance::until;
use serde::{Deserialize, Serialize};

/// The next slow command takes this, and blocks until the sender is dropped.
static GATE: Mutex<Option<Receiver<()>>> = Mutex::new(None);

#[derive(Default, Serialize, Deserialize)]
struct Work {}

impl Replicated for Work {
    const NAME: &str = "work";
    type Command = bool;
    type Reply = ();

    fn apply(&mut self, is_slow: bool, _: &Context) {
        if is_slow {
            std::thread::sleep(Duration::from_millis(5));
            let gate = GATE.lock().unwrap().take();
            gate.inspect(|it| _ = it.recv());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_group_answers_during_the_second_slow_command() {
    let mut config = Config::in_memory();
    config.shard.groups = 2;
    let node = NodeBuilder::new(config).register::<Work>().open().await.unwrap();
    let [slow, other] = [0, 1].map(|group| {
        let mut shards = (0..).map(|it| ShardKey::new("acme", &format!("n{it}")).unwrap());
        node.state::<Work>(&shards.find(|it| node.backend().group(it).number() == group).unwrap())
    });
    slow.propose(true).await.unwrap();
    let (open, gate) = channel();
    *GATE.lock().unwrap() = Some(gate);
    let blocked = tokio::spawn(async move { slow.propose(true).await });
    until(
        "the command begins",
        Duration::from_secs(60),
        || GATE.lock().unwrap().is_none(),
        |it| *it,
    )
    .await;
    assert!(other.propose(false).await.is_ok() && !blocked.is_finished());
    drop(open);
    blocked.await.unwrap().unwrap();
}
