//! In-process clients: one observes the cluster, and one writes during faults.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate::kv::{Entry, PutOptions, ReadOptions, Scan};
use quorate::{Client, ClientConfig, Health, ShardKey, Status};
use tokio::runtime::Runtime;

use super::wait::{PATIENCE, poll_with_timeout};

pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

pub(crate) async fn connect(config: &Path) -> Client {
    let mut config = ClientConfig::from_file(config).unwrap();
    config.connect_within = PATIENCE;
    Client::connect(config).await.unwrap()
}

/// A client that reads status and data.
pub(crate) struct Observer {
    runtime: Runtime,
    client: Client,
}

impl Observer {
    /// Connects to the nodes of a client configuration.
    pub(crate) fn new(config: &Path) -> Self {
        let runtime = runtime();
        let client = runtime.block_on(connect(config));
        Self { runtime, client }
    }

    /// Polls the status of all nodes until `found` returns a value.
    #[track_caller]
    pub(crate) fn wait_for<T>(&self, what: &str, found: impl Fn(&[Status]) -> Option<T>) -> T {
        // A killed node never answers, and a slow one answers late.
        poll_with_timeout(|within| {
            let statuses = self.runtime.block_on(self.client.statuses(within));
            let told: Vec<_> =
                statuses.iter().filter_map(|(_, status)| status.as_ref().ok().cloned()).collect();
            found(&told).ok_or_else(|| format!("not {what}: {statuses:?}"))
        })
    }

    /// Waits until all answering nodes agree on a leader that also answers.
    #[track_caller]
    pub(crate) fn leader(&self) -> u64 {
        self.wait_for("led", leader)
    }

    /// Waits until `nodes` nodes are ready and have caught up. Returns the leader.
    #[track_caller]
    pub(crate) fn whole(&self, nodes: usize) -> u64 {
        let before = self.wait_for("there", |told| {
            told.iter().filter_map(|status| Some(status.groups.first()?.committed)).max()
        });
        self.wait_for("whole", |told| {
            let has_all = |status: &Status| {
                status.health == Health::Ready
                    && status.groups.first().is_some_and(|group| group.applied >= before)
            };
            let all = told.len() == nodes && told.iter().all(has_all);
            all.then(|| leader(told)).flatten()
        })
    }

    /// Waits until `count` nodes answer, and each is ready, and has exactly these as the members of
    /// all groups, and as voters.
    #[track_caller]
    pub(crate) fn voters(&self, count: usize) {
        self.wait_for("the expected voters", |told| {
            let agrees = |status: &Status| {
                status.health == Health::Ready
                    && status.groups.iter().all(|group| {
                        let votes = |it: &Status| group.members.contains(&it.node);
                        group.members.len() == count
                            && group.learners.is_empty()
                            && told.iter().all(votes)
                    })
            };
            (told.len() == count && told.iter().all(agrees)).then_some(())
        });
    }

    /// Waits until `nodes` nodes have applied the same index, and compares their history hashes.
    #[track_caller]
    pub(crate) fn same_history(&self, nodes: usize) {
        let histories = self.wait_for("equally far", |told| {
            let groups: Vec<_> = told.iter().filter_map(|status| status.groups.first()).collect();
            let all = groups.len() == nodes
                && groups.iter().all(|group| group.applied == groups[0].applied);
            all.then(|| groups.iter().map(|group| group.history).collect::<Vec<_>>())
        });
        assert!(histories.windows(2).all(|pair| pair[0] == pair[1]), "{histories:?}");
    }

    /// All keys of a namespace, and its revision.
    pub(crate) fn read(&self, shard: &ShardKey) -> (Vec<Entry>, u64) {
        self.runtime.block_on(async {
            let mut entries = Vec::new();
            let mut scan = Scan::all();
            loop {
                let options = ReadOptions::default().within(PATIENCE);
                let page = self.client.kv().scan(shard, &scan, options).await.unwrap();
                entries.extend(page.entries);
                match page.next {
                    Some(next) => scan = Scan::all().after(next),
                    None => return (entries, page.revision),
                }
            }
        })
    }
}

fn leader(told: &[Status]) -> Option<u64> {
    let leads = |status: &Status| status.groups.first()?.leader;
    let leader = leads(told.first()?)?;
    let agree = told.iter().all(|status| leads(status) == Some(leader));
    (agree && told.iter().any(|status| status.node == leader)).then(|| leader.number())
}

/// A write that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    pub(crate) at: Instant,
    /// The revision that the write returned.
    revision: u64,
}

#[derive(Debug, Default)]
struct Written {
    answers: Vec<Answer>,
    /// The error that stopped the writer.
    problem: Option<String>,
}

/// Writes new keys to its own namespace, one at a time, until it is stopped.
pub(crate) struct Writer {
    shard: ShardKey,
    written: Arc<(Mutex<Written>, Condvar)>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub(crate) fn start(config: &Path, namespace: &str) -> Self {
        Self::paced(config, namespace, Duration::ZERO)
    }

    /// Like `start`, with a pause before each write, which leaves the CPU to other tests.
    pub(crate) fn paced(config: &Path, namespace: &str, pause: Duration) -> Self {
        let shard = ShardKey::new("writers", namespace).unwrap();
        let written: Arc<(Mutex<Written>, Condvar)> = Arc::default();
        let stop = Arc::new(AtomicBool::new(false));
        let job =
            write(config.to_owned(), shard.clone(), pause, Arc::clone(&written), Arc::clone(&stop));
        let thread = std::thread::spawn(|| runtime().block_on(job));
        Self { shard, written, stop, thread: Some(thread) }
    }

    /// Waits until `more` further writes are answered.
    #[track_caller]
    pub(crate) fn wait_for(&self, more: usize) {
        let (lock, changed) = &*self.written;
        let written = lock.lock().unwrap();
        let enough = written.answers.len() + more;
        let waits =
            |written: &mut Written| written.answers.len() < enough && written.problem.is_none();
        let (written, waited) = changed.wait_timeout_while(written, PATIENCE, waits).unwrap();
        assert_eq!(written.problem, None);
        assert!(!waited.timed_out(), "writes are not answered: {}", written.answers.len());
    }

    /// Returns the longest gap between two answers that ended after `since`.
    pub(crate) fn gap_since(&self, since: Instant) -> Duration {
        let written = self.written.0.lock().unwrap();
        let pairs = written.answers.windows(2).rev();
        let gaps = pairs.map_while(|pair| (pair[1].at > since).then(|| pair[1].at - pair[0].at));
        gaps.max().unwrap_or_default()
    }

    /// Stops writing, and asserts that each write was applied once, at its acknowledged revision.
    #[track_caller]
    pub(crate) fn finish(mut self, observers: &[Observer]) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("it is taken once").join().unwrap();
        let written = self.written.0.lock().unwrap();
        assert_eq!(written.problem, None);
        for observer in observers {
            let (entries, revision) = observer.read(&self.shard);
            assert_eq!(entries.len(), written.answers.len());
            assert_eq!(revision, entries.len() as u64, "something was applied twice");
            for ((number, answer), entry) in (0_u64..).zip(&written.answers).zip(entries) {
                assert_eq!(entry.key, key(number));
                assert_eq!((entry.created, entry.modified), (answer.revision, answer.revision));
            }
        }
        written.answers.len()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Do not join: a writer that gets no answer ends with the process.
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn key(number: u64) -> String {
    format!("{number:010}")
}

async fn write(
    config: PathBuf,
    shard: ShardKey,
    pause: Duration,
    written: Arc<(Mutex<Written>, Condvar)>,
    stop: Arc<AtomicBool>,
) {
    let client = connect(&config).await;
    let (lock, changed) = &*written;
    for number in 0.. {
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = key(number);
        let options = PutOptions::default().within(PATIENCE);
        let put = client.kv().put(&shard, key.as_bytes(), key.as_bytes(), options).await;
        let mut written = lock.lock().unwrap();
        match put {
            Ok(done) => {
                written.answers.push(Answer { at: Instant::now(), revision: done.revision });
            }
            Err(error) => written.problem = Some(format!("write {number}: {error}")),
        }
        changed.notify_all();
        if written.problem.is_some() {
            break;
        }
    }
    client.close().await;
}
