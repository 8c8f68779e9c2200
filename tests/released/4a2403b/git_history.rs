//! The history of a git repository in the event store, with one stream per file.
//!
//! An executor appends the changes, while two consumers of a group project them. The example then
//! compares the executor's states and the consumers' projection with git's own answers.
//!
//! ```sh
//! cargo run --release --example git_history -- [REPOSITORY]
//! ```

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use quorate::events::{
    Aggregate, Codec as _, Consumer, Executor, ExecutorOptions, GroupOptions, MessagePack, Streams,
};
use quorate::kv::ReadOptions;
use quorate::{Config, Node, ShardKey};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// What a commit did to a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Change {
    Written { blob: String },
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct File {
    /// The hash of the content, unless the file is removed.
    blob: Option<String>,
    commits: u64,
}

impl Aggregate for File {
    type Event = Change;
    type Codec = MessagePack;

    fn event_type(change: &Change) -> &str {
        match change {
            Change::Written { .. } => "written",
            Change::Removed => "removed",
        }
    }

    fn apply(&mut self, change: &Change) {
        self.commits += 1;
        self.blob = match change {
            Change::Written { blob } => Some(blob.clone()),
            Change::Removed => None,
        };
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let git = Git(std::env::args().nth(1).unwrap_or_else(|| ".".into()));
    let history = git.history()?;
    let node = Node::open(Config::in_memory()).await?;
    let store = node.event_store().clone().within(Duration::from_secs(60));
    let shard = ShardKey::new("git", "files")?;

    let (sender, mut received) = mpsc::channel(1000);
    let mut consumers = Vec::new();
    for _ in 0..2 {
        let consumer = store.join(&shard, "projection", GroupOptions::default()).await?;
        consumers.push(tokio::spawn(consume(consumer, sender.clone())));
    }
    drop(sender);
    let project = async {
        let mut files = BTreeMap::<String, File>::new();
        let mut left = history.len();
        while left > 0 {
            let (path, number, change) = received.recv().await.ok_or("a consumer has failed")?;
            let file = files.entry(path).or_default();
            // A group delivers at least once, so skip an event that was projected before.
            if number > file.commits {
                file.apply(&change);
                left -= 1;
            }
        }
        Ok::<_, Error>(files)
    };
    let executor = Executor::<File>::new(store.clone(), shard.clone(), ExecutorOptions::default());
    let append = async {
        for (time, path, change) in &history {
            executor
                .execute(path, |file| {
                    file.raise(change.clone());
                    file.set_time(*time);
                    file.set_status(if file.state().blob.is_some() {
                        "present"
                    } else {
                        "removed"
                    });
                    Ok::<_, std::convert::Infallible>(())
                })
                .await?;
        }
        Ok(())
    };
    let began = Instant::now();
    let (files, ()) = tokio::try_join!(project, append)?;
    let (events, streams) = (history.len(), files.len());
    println!(
        "{events} events in {streams} streams, appended and projected in {:.2?}",
        began.elapsed()
    );
    consumers.iter().for_each(|consumer| consumer.abort());

    // A new executor has no cache, so it folds the stored snapshots and events.
    let executor = Executor::<File>::new(store.clone(), shard.clone(), ExecutorOptions::default());
    for (path, file) in &files {
        assert_eq!(*executor.get(path).await?.state, *file, "the state of {path}");
        assert_eq!(file.commits, git.commits(path)?, "the number of commits of {path}");
    }
    let (mut present, mut token) = (BTreeMap::new(), None);
    loop {
        let which = Streams::Status("present");
        let page =
            store.streams(&shard, which, token.as_ref(), 1000, ReadOptions::default()).await?;
        for stream in page.items {
            present.insert(stream.name.clone(), files[&stream.name].blob.clone());
        }
        token = page.next;
        if token.is_none() {
            break;
        }
    }
    assert_eq!(present, git.tree()?);
    println!("{} files have the content that `git ls-tree` lists", present.len());
    println!("{streams} streams have the length that `git log` counts");
    node.close().await?;
    Ok(())
}

/// Passes each event on, with its stream and its number.
async fn consume(
    mut consumer: Consumer,
    projection: mpsc::Sender<(String, u64, Change)>,
) -> Result<(), Error> {
    loop {
        let batch = consumer.next().await?;
        for (path, event) in batch.events {
            projection.send((path, event.number, MessagePack::decode(&event.data)?)).await?;
        }
        consumer.commit(batch.next).await?;
    }
}

/// A repository. Its history is that of the first parents, so that it has one order.
struct Git(String);

impl Git {
    const LOG: &str = "log --first-parent --root --no-renames --no-follow";

    /// Returns the changes of all commits, the oldest first.
    fn history(&self) -> Result<Vec<(SystemTime, String, Change)>, Error> {
        let log = format!("{} --reverse --raw --no-abbrev --format=%ct -z", Self::LOG);
        let mut fields = self.run(&log, None)?.into_iter();
        let (mut changes, mut time) = (Vec::new(), SystemTime::UNIX_EPOCH);
        while let Some(field) = fields.next() {
            let change = match field.split_whitespace().collect::<Vec<_>>()[..] {
                [_, _, _, _, "D"] => Change::Removed,
                [_, _, _, blob, _] => Change::Written { blob: blob.into() },
                _ => {
                    time = SystemTime::UNIX_EPOCH + Duration::from_secs(field.trim().parse()?);
                    continue;
                }
            };
            changes.push((time, fields.next().ok_or("a change has no path")?, change));
        }
        Ok(changes)
    }

    /// Returns the number of commits that changed a file.
    fn commits(&self, path: &str) -> Result<u64, Error> {
        // The path may also have been a directory, so count only the file's own changes.
        let changed = self.run(&format!("{} --name-only --format= -z", Self::LOG), Some(path))?;
        Ok(changed.iter().filter(|name| *name == path).count() as u64)
    }

    /// Returns the files of the newest commit, with the hashes of their content.
    fn tree(&self) -> Result<BTreeMap<String, Option<String>>, Error> {
        let entries = self.run("ls-tree -r -z --full-tree HEAD", None)?;
        let entries = entries.iter().filter_map(|entry| entry.split_once('\t'));
        Ok(entries
            .map(|(head, path)| (path.into(), head.split(' ').nth(2).map(Into::into)))
            .collect())
    }

    /// Runs git, and returns the fields of its output, which end with zero bytes.
    fn run(&self, arguments: &str, path: Option<&str>) -> Result<Vec<String>, Error> {
        let mut git = Command::new("git");
        git.args(["-C", &self.0]).args(arguments.split(' ')).arg("--");
        let output = git.args(path.map(|path| format!(":(top,literal){path}"))).output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into());
        }
        Ok(String::from_utf8(output.stdout)?.split_terminator('\0').map(Into::into).collect())
    }
}
