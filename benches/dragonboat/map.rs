//! One of three durable nodes, with a hash map as the state of each group, as in `main.go`. A node
//! with callers prints their puts per second. The script `compare` starts all three.
//!
//! ```sh
//! quorate-bench-map NODE_TOML [CALLERS]
//! ```

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate::{
    Batch, Bytes, CheckpointPairs, CheckpointReader, Config, Decision, GroupId, Node, Outcomes,
    Pair, Proposal, Replicator, RestoreError, ShardKey, StateMachine,
};
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u64 = 10_000;
const KEY_BYTES: usize = 8;
const VALUE_BYTES: usize = 64;
const SECONDS: u64 = 3;

#[derive(Debug, Default)]
struct Map(HashMap<Vec<u8>, Vec<u8>>);

impl StateMachine for Map {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for item in batch.frames {
            let (key, value) = item.frame.payload.split_at(KEY_BYTES);
            self.0.insert(key.into(), value.into());
            outcomes.answer(Bytes::new());
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(self.0.clone().into_iter().map(|(key, value)| Pair::put(key, value)))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.0.clear();
        while let Some((key, value)) = reader.next()? {
            self.0.insert(key.into(), value.into());
        }
        Ok(())
    }

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::<Self>::default())
    }

    fn may_block(&self) -> bool {
        false
    }
}

/// Returns a namespace in each group.
fn namespaces(groups: u32) -> Arc<[ShardKey]> {
    let all = (0..).map(|name: u32| ShardKey::new("bench", &name.to_string()).expect("a name"));
    let of = |group| all.clone().find(|shard| GroupId::of(shard, groups).number() == group);
    (0..groups).filter_map(of).collect()
}

async fn call(replicator: Arc<dyn Replicator>, namespaces: Arc<[ShardKey]>, done: Arc<AtomicU64>) {
    loop {
        let (key, mut payload) = (fastrand::u64(..KEYS), vec![0; KEY_BYTES + VALUE_BYTES]);
        payload[..KEY_BYTES].copy_from_slice(&key.to_be_bytes());
        let proposal = Proposal::new(&namespaces[key as usize % namespaces.len()], payload);
        if let Ok(Decision::Accept(_)) = replicator.propose(&proposal).await {
            done.fetch_add(1, Relaxed);
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let config = Config::builder().file(arguments.next().ok_or("name a node.toml")?)?.build()?;
    let namespaces = namespaces(config.shard.groups);
    let node = Node::open_with(config, Map::default()).await?;
    let Some(callers) = arguments.next() else {
        sleep(Duration::from_secs(60)).await;
        return Ok(());
    };
    let done = Arc::<AtomicU64>::default();
    for _ in 0..callers.parse::<usize>()? {
        let replicator = Arc::clone(node.replicator());
        tokio::spawn(call(replicator, Arc::clone(&namespaces), Arc::clone(&done)));
    }
    sleep(Duration::from_secs(1)).await;
    let before = done.load(Relaxed);
    sleep(Duration::from_secs(SECONDS)).await;
    println!("{}", (done.load(Relaxed) - before) / SECONDS);
    std::process::exit(0)
}
