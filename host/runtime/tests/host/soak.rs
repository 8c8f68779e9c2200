//! Proposers and subscribers keep running while the node is closed, dropped or loses power.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate_driver_local::Local;
use quorate_host::{HostConfig, Retain};
use quorate_replicator::{
    Accepted, Backend, Bytes, Consistency, Cursor, Decision, Frame, FrameId, Handler, HandlerError,
    Position, ProposeError, Scope, SessionId, Subscription,
};
use quorate_storage::{Keep, SimDisk};
use tokio::sync::watch;

use crate::counter::{Counter, frame, shard};
use crate::single::{Storage, open_single};

/// The timeout of each step.
const TIMEOUT: Duration = Duration::from_secs(300);

const PROPOSERS: u64 = 8;

/// The maximum number of frames per call. Each call picks a random number.
const CALL_FRAMES_MAX: u64 = 64;

/// The size of a run.
#[derive(Clone, Copy, Debug)]
struct Budget {
    /// Frames of all proposers, a multiple of their number.
    frames: u64,
    restarts: usize,
}

impl Budget {
    fn of_environment() -> Self {
        quorate_conformance::budget(
            Self { frames: 10_000, restarts: 3 },
            Self { frames: 100_000, restarts: 5 },
            Self { frames: 1_000_000, restarts: 20 },
        )
    }
}

/// How the node is stopped.
#[derive(Clone, Copy, Debug)]
enum End {
    Close,
    /// Dropped without `close`.
    Drop,
    /// A random part of the unsynced data survives.
    PowerCut,
}

type Serving = Option<Arc<dyn Backend>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_subscriber_sees_each_frame_once_in_order_across_restarts() {
    let seed = seed();
    soak(seed, Budget::of_environment(), None, &[End::Close, End::Drop]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_subscriber_sees_each_frame_once_in_order_across_power_cuts() {
    let seed = seed();
    let Budget { frames, restarts } = Budget::of_environment();
    let budget = Budget { frames: frames / 5, restarts };
    let disk = SimDisk::new(seed);
    soak(seed, budget, Some(disk), &[End::Close, End::Drop, End::PowerCut, End::PowerCut]).await;
}

/// Returns `QUORATE_SEED` or a random seed. It determines the proposals and restarts, but not
/// thread scheduling.
fn seed() -> u64 {
    let given = std::env::var("QUORATE_SEED").ok().map(|seed| seed.parse().unwrap());
    let seed = given.unwrap_or_else(|| {
        let bytes = SessionId::random().unwrap().bytes();
        u64::from_le_bytes(bytes[..8].try_into().unwrap())
    });
    println!("QUORATE_SEED={seed}");
    seed
}

async fn soak(seed: u64, budget: Budget, disk: Option<SimDisk>, ends: &[End]) {
    let directory = tempfile::tempdir().unwrap();
    let mut random = Random(seed);
    let (serving, node) = watch::channel::<Serving>(None);
    let progress = watch::Sender::new(0);
    let proposers: Vec<_> = (0..PROPOSERS)
        .map(|number| {
            let (node, random) = (node.clone(), Random(random.next()));
            let frames = budget.frames / PROPOSERS;
            tokio::spawn(proposer(number as u8 + 1, frames, node, progress.clone(), random))
        })
        .collect();
    let journals: Vec<_> =
        [false, true, true].map(Journal::new).into_iter().map(Arc::new).collect();

    let mut moments: Vec<_> = (0..budget.restarts).map(|_| random.below(budget.frames)).collect();
    moments.sort_unstable();
    for moment in moments {
        let (node, subscriptions) = open(directory.path(), disk.as_ref(), &journals).await;
        serving.send_replace(Some(Arc::clone(&node)));
        let mut accepted = progress.subscribe();
        with_timeout("frames are accepted", accepted.wait_for(|count| *count >= moment))
            .await
            .unwrap();
        let end = ends[random.below(ends.len() as u64) as usize];
        println!("at {} frames: {end:?}", *progress.borrow());
        finish(node, end, &serving, disk.as_ref()).await;
        drop(subscriptions);
    }

    let (node, _subscriptions) = open(directory.path(), disk.as_ref(), &journals).await;
    serving.send_replace(Some(Arc::clone(&node)));
    let mut expected = Vec::new();
    for (proposer, session) in proposers.into_iter().zip(1..) {
        let commits = with_timeout("proposers end", proposer).await.unwrap();
        let id = |serial| FrameId { session: SessionId::new([session; 16]), serial };
        expected.extend((1..).zip(commits).map(|(serial, position)| (position, id(serial))));
    }
    expected.sort_unstable_by_key(|(position, _)| *position);
    assert_eq!(expected.len() as u64, budget.frames);

    // Add a subscriber that starts from the beginning.
    let late = Arc::new(Journal::new(false));
    let _late = subscribe(&*node, &late).await;
    for journal in journals.iter().chain([&late]) {
        let mut count = journal.count.subscribe();
        with_timeout("frames reach a subscriber", count.wait_for(|count| *count >= expected.len()))
            .await
            .unwrap();
        let seen = journal.seen.lock().unwrap();
        let differs = seen.iter().zip(&expected).position(|(seen, expected)| seen != expected);
        assert_eq!(differs, None, "seed {seed}: a subscriber saw something else there");
        assert_eq!(seen.len(), expected.len(), "seed {seed}: a subscriber saw more");
    }
    node.close().await.unwrap();
}

async fn open(
    directory: &Path,
    disk: Option<&SimDisk>,
    journals: &[Arc<Journal>],
) -> (Arc<dyn Backend>, Vec<Subscription>) {
    let mut config = HostConfig::default();
    // Checkpoint often, but retain the whole log for subscribers.
    config.checkpoint.log_bytes = 2 << 20;
    config.retain = Retain { bytes: u64::MAX, ..config.retain };
    config.log.segment_bytes = 8 << 20;
    config.log.block_bytes_max = 1 << 20;
    let storage = disk.map_or(Storage::Directory(directory), Storage::Simulated);
    let node = open_single(Local, storage, config, Counter::default()).await;
    let mut subscriptions = Vec::new();
    for journal in journals {
        subscriptions.push(subscribe(&*node, journal).await);
    }
    (node, subscriptions)
}

async fn subscribe(node: &dyn Backend, journal: &Arc<Journal>) -> Subscription {
    let handler = Arc::<Journal>::clone(journal);
    // Wait for the replay, since a cursor must not be ahead of the node.
    node.read_barrier(&shard(), Consistency::Linearizable, TIMEOUT).await.unwrap();
    node.subscribe(Scope::All, journal.cursor(), handler).await.unwrap()
}

/// Stops a node and waits until it has released its data directory.
async fn finish(
    node: Arc<dyn Backend>,
    end: End,
    serving: &watch::Sender<Serving>,
    disk: Option<&SimDisk>,
) {
    let mut events = node.admin().events();
    match (end, disk) {
        (End::Close, _) => {
            node.close().await.unwrap();
            serving.send_replace(None);
        }
        (End::PowerCut, Some(disk)) => {
            disk.power_cut(Keep::Random);
            serving.send_replace(None);
            // The node either faults or has nothing more to write.
            drop(node);
        }
        (End::Drop | End::PowerCut, _) => {
            serving.send_replace(None);
            drop(node);
        }
    }
    // The stream of events ends with the node.
    with_timeout("the node ends", async {
        while std::future::poll_fn(|context| events.as_mut().poll_next(context)).await.is_some() {}
    })
    .await;
}

/// Proposes until all frames are accepted. Returns the position of each serial.
async fn proposer(
    number: u8,
    frames: u64,
    mut node: watch::Receiver<Serving>,
    progress: watch::Sender<u64>,
    mut random: Random,
) -> Vec<Position> {
    let session = SessionId::new([number; 16]);
    decided(&mut node, vec![Frame::open_session(session, shard())]).await;
    let mut positions = Vec::new();
    while (positions.len() as u64) < frames {
        let first = positions.len() as u64 + 1;
        let count = (1 + random.below(CALL_FRAMES_MAX)).min(frames - positions.len() as u64);
        let payload = |serial: u64| [&[number][..], &serial.to_le_bytes()].concat();
        let call =
            (first..first + count).map(|serial| frame(session, serial, first, payload(serial)));
        positions.extend(decided(&mut node, call.collect()).await);
        progress.send_modify(|accepted| *accepted += count);
    }
    positions
}

/// Retries the same frames across restarts until they are accepted.
async fn decided(node: &mut watch::Receiver<Serving>, frames: Vec<Frame>) -> Vec<Position> {
    loop {
        let serving = node.wait_for(Option::is_some).await.unwrap().clone().unwrap();
        let propose = async {
            match &frames[..] {
                [frame] => {
                    serving.propose(frame.clone(), TIMEOUT).await.map(|decision| vec![decision])
                }
                _ => serving.propose_many(frames.clone(), TIMEOUT).await,
            }
        };
        let outcome = tokio::select! {
            biased;
            // Dropped with its future; the outcome is unknown.
            _ = node.changed() => continue,
            outcome = propose => outcome,
        };
        match outcome {
            Ok(decisions) => {
                let position = |decision| match decision {
                    Decision::Accept(commit) => commit.position,
                    other => panic!("{other:?} of {frames:?}"),
                };
                return decisions.into_iter().map(position).collect();
            }
            Err(ProposeError::Closed { .. } | ProposeError::Faulted { .. }) => {
                drop(serving);
                node.changed().await.unwrap();
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// A subscriber that records its frames and resumes after the last one.
#[derive(Debug)]
struct Journal {
    seen: Mutex<Vec<(Position, FrameId)>>,
    count: watch::Sender<usize>,
    /// Whether to yield in the handler, so that the node can stop while a batch is being handled.
    dawdles: bool,
}

impl Journal {
    fn new(dawdles: bool) -> Self {
        Self { seen: Mutex::default(), count: watch::Sender::new(0), dawdles }
    }

    fn cursor(&self) -> Cursor {
        Cursor::after(self.seen.lock().unwrap().last().map(|(position, _)| *position))
    }
}

#[async_trait]
impl Handler for Journal {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        if self.dawdles {
            for _ in 0..batch.len() % 64 {
                tokio::task::yield_now().await;
            }
        }
        let mut seen = self.seen.lock().unwrap();
        seen.extend(batch.iter().map(|accepted| (accepted.position, accepted.frame.id)));
        self.count.send_replace(seen.len());
        Ok(())
    }
}

async fn with_timeout<F: Future>(what: &str, future: F) -> F::Output {
    let done = tokio::time::timeout(TIMEOUT, future).await;
    done.unwrap_or_else(|_| panic!("{what}, within {TIMEOUT:?}"))
}

/// SplitMix64: the same numbers from the same seed.
#[derive(Debug)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}
