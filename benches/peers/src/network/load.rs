//! The load generator, which is the same for all stores.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::store::Connection;

/// A request fails if it has no answer this long after its intended start.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a failure, which avoids a busy loop while a store is down.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The clients of an open loop. Further requests wait, and the wait counts as latency.
const OPEN_CLIENTS: usize = 1024;

/// The most clients that put all keys before a row, and the most bytes that they have in flight.
const FILLING_CLIENTS: usize = 256;
const FILLING_BYTES: usize = 4 << 20;

/// Every value is a prefix of this.
static VALUE: [u8; 256 << 10] = [7; _];

/// A workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    pub(super) operation: Operation,
    pub(super) pace: Pace,
    /// Each request picks one of this many keys at random.
    pub(super) keys: u64,
    /// The length of each value.
    pub(super) bytes: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Put,
    Get,
}

/// When requests start.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pace {
    /// Each client sends its next request when the last one is answered.
    Closed { clients: usize },
    /// This many requests are due each second, however slow the answers are.
    Open { rate: u32 },
}

impl Pace {
    pub(super) fn clients(self) -> usize {
        match self {
            Self::Closed { clients } => clients,
            Self::Open { .. } => OPEN_CLIENTS,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Put => "put",
            Self::Get => "get",
        })
    }
}

impl fmt::Display for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed { clients } => write!(f, "loop=closed clients={clients}"),
            Self::Open { rate } => write!(f, "loop=open rate={rate}"),
        }
    }
}

/// The latency or the error of each request.
pub(super) type Answers = Vec<Result<Duration>>;

/// Puts every key, so that all measured requests find their key.
pub(super) async fn fill(connections: &[Arc<dyn Connection>], work: Work) -> Result<()> {
    let work = Work { operation: Operation::Put, ..work };
    let count = FILLING_CLIENTS.min(FILLING_BYTES / work.bytes);
    let mut clients = JoinSet::new();
    for (first, connection) in (0..).zip(connections.iter().cycle().take(count)) {
        let connection = Arc::clone(connection);
        clients.spawn(async move {
            for key in (first..work.keys).step_by(count) {
                request(&*connection, work, key, Instant::now()).await?;
            }
            anyhow::Ok(())
        });
    }
    clients.join_all().await.into_iter().collect::<Result<()>>().context("cannot put the keys")
}

/// Starts requests for `time`, and waits for all of their answers.
pub(super) fn run(
    runtime: &Runtime,
    connections: &[Arc<dyn Connection>],
    work: Work,
    time: Duration,
) -> Answers {
    let connections = connections.iter().cycle().cloned();
    match work.pace {
        Pace::Closed { clients } => {
            runtime.block_on(closed_loop(connections.take(clients), work, time))
        }
        Pace::Open { rate } => open_loop(runtime, connections, work, rate, time),
    }
}

/// Runs one client on each of `connections`.
async fn closed_loop(
    connections: impl Iterator<Item = Arc<dyn Connection>>,
    work: Work,
    time: Duration,
) -> Answers {
    let end = Instant::now() + time;
    let mut clients = JoinSet::new();
    for connection in connections {
        clients.spawn(async move {
            let mut answers = Answers::new();
            while let Some(start) = Some(Instant::now()).filter(|now| *now < end) {
                let answer = request(&*connection, work, fastrand::u64(..work.keys), start).await;
                if answer.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answers.push(answer);
            }
            answers
        });
    }
    clients.join_all().await.into_iter().flatten().collect()
}

/// Paces the requests on the calling thread, because tokio's timers round up to a millisecond.
fn open_loop(
    runtime: &Runtime,
    connections: impl Iterator<Item = Arc<dyn Connection>>,
    work: Work,
    rate: u32,
    time: Duration,
) -> Answers {
    let (begun, clients) = (Instant::now(), Arc::new(Semaphore::new(OPEN_CLIENTS)));
    let offsets = (0..).map(|number| Duration::from_secs(number) / rate);
    let mut requests = JoinSet::new();
    for (offset, connection) in offsets.take_while(|offset| *offset < time).zip(connections) {
        let (due, clients) = (begun + offset, Arc::clone(&clients));
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let send = async move {
            let _client = clients.acquire().await?;
            request(&*connection, work, fastrand::u64(..work.keys), due).await
        };
        requests.spawn_on(send, runtime.handle());
    }
    runtime.block_on(requests.join_all())
}

/// Sends one request, and returns the time from its intended `start` to its answer.
async fn request(
    connection: &dyn Connection,
    work: Work,
    key: u64,
    start: Instant,
) -> Result<Duration> {
    let key = Bytes::from(format!("{key:012}"));
    let value = Bytes::from_static(&VALUE[..work.bytes]);
    let call = async {
        match work.operation {
            Operation::Put => connection.put(key, value).await?,
            Operation::Get => {
                let is_found = connection.get(key).await? == Some(value);
                ensure!(is_found, "a get did not return the value that was put");
            }
        }
        Ok(start.elapsed())
    };
    let answer = tokio::time::timeout_at((start + TIMEOUT).into(), call).await;
    answer.with_context(|| format!("no answer within {TIMEOUT:?}"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    const GETS: Work =
        Work { operation: Operation::Get, pace: Pace::Open { rate: 5000 }, keys: 1, bytes: 1 };

    /// A store that forgets all values.
    struct Forgetful;

    #[async_trait::async_trait]
    impl Connection for Forgetful {
        async fn put(&self, _: Bytes, _: Bytes) -> Result<()> {
            Ok(())
        }

        async fn get(&self, _: Bytes) -> Result<Option<Bytes>> {
            Ok(None)
        }

        async fn leads(&self) -> Result<bool> {
            Ok(true)
        }
    }

    #[test]
    fn open_loop_sends_every_due_request_and_counts_wrong_values_as_errors() {
        let time = Duration::from_millis(10);
        let answers = run(&Runtime::new().unwrap(), &[Arc::new(Forgetful)], GETS, time);
        assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 50);
    }

    #[test]
    fn latency_counts_from_the_intended_start() {
        let late = Duration::from_secs(1);
        let work = Work { operation: Operation::Put, ..GETS };
        let put = request(&Forgetful, work, 0, Instant::now() - late);
        assert!(Runtime::new().unwrap().block_on(put).unwrap() >= late);
    }
}
