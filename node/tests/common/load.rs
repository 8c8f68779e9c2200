//! Concurrent clients that share a few keys, and record their history for a linearizability check.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use fastrand::Rng;
use quorate::kv::{Condition, DeleteOptions, KvError, PutOptions, ReadOptions};
use quorate::{Kv, SessionError, ShardKey};
use quorate_conformance::linearizable::{KvCall, KvOperation, linearizable};

use super::wait::PATIENCE;
use super::writer::{connect, runtime};

const KEYS: u32 = 16;

/// After this timeout, the outcome of a call is unknown.
const WITHIN: Duration = Duration::from_secs(3);

/// Clients that run until they are stopped.
pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    told: Mutex<Told>,
    more: Condvar,
    stop: AtomicBool,
    /// A counter that makes every value unique.
    values: AtomicU64,
    /// A logical clock that orders the calls and answers of all clients.
    moments: AtomicI64,
}

#[derive(Default)]
struct Told {
    calls: Vec<KvCall>,
    answered: usize,
    /// The revisions that writes returned.
    revisions: Vec<u64>,
    /// Number of writes with an unknown outcome.
    unknown: u64,
    problem: Option<String>,
}

impl Load {
    /// Starts one client per configuration, so that clients can read from different nodes.
    pub(crate) fn start(configs: &[PathBuf], seed: u64) -> Self {
        let shared: Arc<Shared> = Arc::default();
        let clients = (0..).zip(configs).map(|(client, config)| {
            let (shared, config) = (Arc::clone(&shared), config.clone());
            std::thread::spawn(move || {
                runtime().block_on(async {
                    let link = connect(&config).await;
                    let random = Rng::with_seed(seed << 8 | u64::from(client));
                    Caller { client, shared, random, kv: link.kv() }.run().await;
                    link.close().await;
                });
            })
        });
        Self { clients: clients.collect(), shared }
    }

    /// Waits until `more` further calls are answered.
    #[track_caller]
    pub(crate) fn wait_for(&self, more: usize) {
        let told = self.shared.told.lock().unwrap();
        let enough = told.answered + more;
        let waits = |told: &mut Told| told.answered < enough && told.problem.is_none();
        let (told, waited) = self.shared.more.wait_timeout_while(told, PATIENCE, waits).unwrap();
        assert_eq!(told.problem, None);
        assert!(!waited.timed_out(), "calls are not answered: {} are", told.answered);
    }

    /// Stops the clients, and checks their history against the namespace's final `revision`.
    /// Returns the number of calls, and how many of them have an unknown outcome.
    #[track_caller]
    pub(crate) fn finish(mut self, revision: impl FnOnce(&ShardKey) -> u64) -> (usize, u64) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.clients.drain(..).for_each(|client| client.join().unwrap());
        let mut told = self.shared.told.lock().unwrap();
        assert_eq!(told.problem, None);
        if let Err(wrong) = linearizable(&told.calls) {
            panic!("{wrong}");
        }
        // Writes and revisions must match one to one, or a write was lost or applied twice.
        let revision = revision(&shard());
        let written = told.revisions.len() as u64;
        told.revisions.sort_unstable();
        assert!(
            told.revisions.windows(2).all(|two| two[0] < two[1]),
            "two writes share a revision"
        );
        assert!(told.revisions.last() <= Some(&revision), "a write that was answered is lost");
        let most = written + told.unknown;
        assert!((written..=most).contains(&revision), "{revision} writes, not {written} to {most}");
        (told.calls.len(), told.unknown)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Do not join: clients that get no answer end with the process.
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

fn shard() -> ShardKey {
    ShardKey::new("load", "keys").unwrap()
}

struct Caller<'a> {
    client: u32,
    shared: Arc<Shared>,
    random: Rng,
    kv: &'a Kv,
}

/// The outcome of a call.
enum CallOutcome {
    /// The answer, and the revision if the call wrote.
    Told(KvOperation, Option<u64>),
    /// A write whose outcome is unknown.
    Unknown,
    /// Nothing was done, or nothing was read.
    Nothing,
}

impl Caller<'_> {
    async fn run(&mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let key = self.random.u32(..KEYS);
            let wanted = match self.random.u32(..100) {
                0..40 => KvOperation::Put { value: self.value() },
                40..50 => KvOperation::Delete { existed: None },
                50..65 => match self.expected(key).await {
                    Some(expected) => expected,
                    None => continue,
                },
                _ => KvOperation::Get { seen: None },
            };
            self.call(key, wanted).await;
        }
    }

    fn value(&self) -> u64 {
        self.shared.values.fetch_add(1, Ordering::Relaxed)
    }

    fn moment(&self) -> i64 {
        self.shared.moments.fetch_add(1, Ordering::SeqCst)
    }

    /// Reads the key in a separate call, and returns a swap that expects this value.
    async fn expected(&mut self, key: u32) -> Option<KvOperation> {
        match self.call(key, KvOperation::Get { seen: None }).await? {
            KvOperation::Get { seen } => {
                Some(KvOperation::Swap { expected: seen, value: self.value(), done: None })
            }
            other => panic!("a read was answered with {other:?}"),
        }
    }

    async fn call(&mut self, key: u32, wanted: KvOperation) -> Option<KvOperation> {
        let called = self.moment();
        let came = self.ask(key, wanted).await;
        let (what, revision, answered) = match came {
            Ok(CallOutcome::Told(what, revision)) => (what, revision, Some(self.moment())),
            Ok(CallOutcome::Unknown) => (wanted, None, None),
            Ok(CallOutcome::Nothing) => return None,
            Err(problem) => {
                self.shared.stop.store(true, Ordering::Relaxed);
                self.shared.told.lock().unwrap().problem = Some(problem);
                self.shared.more.notify_all();
                return None;
            }
        };
        let mut told = self.shared.told.lock().unwrap();
        told.calls.push(KvCall { client: self.client, key, what, called, answered });
        told.answered += usize::from(answered.is_some());
        told.unknown += u64::from(answered.is_none());
        told.revisions.extend(revision);
        self.shared.more.notify_all();
        answered.map(|_| what)
    }

    /// Executes a call. Swaps compare values, so that the checker needs no revisions.
    async fn ask(&mut self, key: u32, wanted: KvOperation) -> Result<CallOutcome, String> {
        let (kv, shard, key) = (self.kv, shard(), key.to_le_bytes());
        let put = PutOptions::default().within(WITHIN);
        Ok(match wanted {
            KvOperation::Get { .. } => {
                let Ok(got) = kv.get(&shard, &key, ReadOptions::default().within(WITHIN)).await
                else {
                    return Ok(CallOutcome::Nothing);
                };
                let value = |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes);
                let seen = got.entry.map(|entry| value(&entry.value)).transpose();
                CallOutcome::Told(
                    KvOperation::Get { seen: seen.map_err(|error| error.to_string())? },
                    None,
                )
            }
            KvOperation::Put { value } => {
                match kv.put(&shard, &key, &value.to_le_bytes(), put).await {
                    Ok(done) => CallOutcome::Told(wanted, Some(done.revision)),
                    Err(error) => self.failed(error)?,
                }
            }
            KvOperation::Swap { expected, value, .. } => {
                let held = expected.map(u64::to_le_bytes);
                let condition =
                    held.as_ref().map_or(Condition::Missing, |held| Condition::Value(held));
                let put = put.only_if(condition);
                let told = |done| KvOperation::Swap { expected, value, done: Some(done) };
                match kv.put(&shard, &key, &value.to_le_bytes(), put).await {
                    Ok(done) => CallOutcome::Told(told(true), Some(done.revision)),
                    Err(KvError::CompareFailed { .. }) => CallOutcome::Told(told(false), None),
                    Err(error) => self.failed(error)?,
                }
            }
            KvOperation::Delete { .. } => {
                let options = DeleteOptions::default().within(WITHIN);
                match kv.delete(&shard, &key, options).await {
                    Ok(done) => {
                        let told = KvOperation::Delete { existed: Some(done.existed) };
                        CallOutcome::Told(told, done.existed.then_some(done.revision))
                    }
                    Err(error) => self.failed(error)?,
                }
            }
        })
    }

    fn failed(&self, error: KvError) -> Result<CallOutcome, String> {
        match error {
            error if error.may_commit() => Ok(CallOutcome::Unknown),
            KvError::Session(SessionError::Propose(_)) => Ok(CallOutcome::Nothing),
            other => Err(other.to_string()),
        }
    }
}
