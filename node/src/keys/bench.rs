//! `quorate bench`: measures throughput and latency as clients see them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Kv, Session, ShardKey, Status};
use serde_json::json;
use tokio::task::JoinSet;

use crate::cli::{BenchArgs, Output};
use crate::exit::{Exit, Failure, is_forbidden};
use crate::nodes::target::{Target, TargetSpec};
use crate::nodes::within::Within;
use crate::terminal::output::print_as;
use crate::terminal::stderr::eprint_line;

/// Callers per session. While one caller is delayed, the others must not exhaust the session's
/// limit of unsettled serials.
const SESSION_CALLERS: usize = 32;

/// How long a call may take before it counts as failed.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Upper bound of the histogram. Higher latencies are recorded as this value.
const LATENCY_MAX_US: u64 = 60_000_000;

/// Maximum number of errors to print. Further errors are only counted.
const PROBLEMS_SHOWN_MAX: u64 = 3;

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &BenchArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let target = spec.open().await?;
    let result = measure(&target, arguments, within.or(CALL_TIMEOUT), output).await;
    target.close(result).await
}

async fn measure(
    target: &Target,
    arguments: &BenchArgs,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let run = Arc::new(Run {
        arguments: arguments.clone(),
        shards: (0..arguments.namespaces).map(namespace).collect(),
        within,
        stopped: AtomicBool::new(false),
        failed: AtomicU64::new(0),
        measured: Mutex::new(Measured::new()),
    });
    let mut sessions = vec![target.kv().clone()];
    for _ in 1..arguments.clients.div_ceil(SESSION_CALLERS) {
        let session = Session::new(target.kv_backend()).map_err(Failure::service)?;
        sessions.push(Kv::with_reads(Arc::new(session), Arc::clone(target.kv().reads())));
    }
    JoinSet::from_iter(sessions.iter().map(|kv| Arc::clone(&run).open(kv.clone())))
        .join_all()
        .await;
    let begun = Instant::now();
    let call = |number: usize| Arc::clone(&run).call(sessions[number / SESSION_CALLERS].clone());
    let mut callers = JoinSet::from_iter((0..arguments.clients).map(call));
    // A caller returns early only if it lacks a right.
    if let Ok(Some(denied)) = tokio::time::timeout(arguments.time, callers.join_next()).await {
        denied.map_err(Failure::service)??;
    }
    run.stopped.store(true, Ordering::Relaxed);
    while let Some(ended) = callers.join_next().await {
        ended.map_err(Failure::service)??;
    }
    let whole = run.measured.lock();
    let elapsed = begun.elapsed();
    let failed = run.failed.load(Ordering::Relaxed);
    let status = target.backend().status();
    print_as(
        output,
        || as_json(&whole, arguments, &status, elapsed, failed),
        || as_text(&whole, arguments, &status, elapsed, failed),
    )?;
    Ok(if failed == 0 { Exit::Done } else { Exit::Problems })
}

fn namespace(number: u64) -> ShardKey {
    let name = if number == 0 { "bench".into() } else { format!("bench{number}") };
    ShardKey::new("quorate", &name).expect("both names are valid")
}

/// State shared by all callers.
#[derive(Debug)]
struct Run {
    arguments: BenchArgs,
    shards: Vec<ShardKey>,
    within: Duration,
    stopped: AtomicBool,
    failed: AtomicU64,
    /// Shared, because a histogram for each caller would not fit into the CPU's cache.
    measured: Mutex<Measured>,
}

impl Run {
    /// Opens a session in each group, with a put. The callers report any failure.
    async fn open(self: Arc<Self>, kv: Kv) {
        let BenchArgs { keys, value_bytes, reads, .. } = self.arguments;
        let (value, mut groups) = (vec![b'x'; value_bytes], BTreeSet::new());
        for (number, shard) in (0..keys).zip(&self.shards).filter(|_| reads < 100) {
            let (key, options) =
                (format!("{number:012}"), PutOptions::default().within(self.within));
            if groups.insert(kv.session().backend().group(shard))
                && kv.put(shard, key.as_bytes(), &value, options).await.is_err()
            {
                return;
            }
        }
    }

    /// Sends one call at a time until the run ends.
    async fn call(self: Arc<Self>, kv: Kv) -> Result<(), Failure> {
        let BenchArgs { keys, namespaces, value_bytes, reads, .. } = self.arguments;
        let value = vec![b'x'; value_bytes];
        while !self.stopped.load(Ordering::Relaxed) {
            let number = fastrand::u64(0..keys);
            let (shard, key) =
                (&self.shards[(number % namespaces) as usize], format!("{number:012}"));
            let began = Instant::now();
            let problem = if fastrand::u8(0..100) < reads {
                let options = ReadOptions::default().within(self.within);
                let got = kv.get(shard, key.as_bytes(), options).await;
                got.err().map(|error| error.to_string())
            } else {
                let options = PutOptions::default().within(self.within);
                let put = kv.put(shard, key.as_bytes(), &value, options).await;
                put.err().map(|error| error.to_string())
            };
            match problem {
                None => self.measured.lock().answered(began, Instant::now()),
                Some(problem) if is_forbidden(&problem) => return Err(Failure::service(problem)),
                Some(problem) => {
                    if self.failed.fetch_add(1, Ordering::Relaxed) < PROBLEMS_SHOWN_MAX {
                        eprint_line(&format!("{problem}\n"));
                    }
                    // Avoid a busy loop while the cluster is unreachable.
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
        Ok(())
    }
}

/// Measurements of all callers.
#[derive(Debug)]
struct Measured {
    /// Microseconds from call to answer.
    latency: Histogram<u64>,
    last_answer: Option<Instant>,
    longest_gap: Duration,
}

impl Measured {
    fn new() -> Self {
        let latency = Histogram::new_with_bounds(1, LATENCY_MAX_US, 3);
        let latency = latency.expect("the bounds and precision are valid");
        Self { latency, last_answer: None, longest_gap: Duration::ZERO }
    }

    fn answered(&mut self, began: Instant, now: Instant) {
        self.latency.saturating_record(micros(now - began));
        if let Some(last) = self.last_answer.replace(now) {
            self.longest_gap = self.longest_gap.max(now - last);
        }
    }

    /// The longest time without any answer, in whole milliseconds.
    fn longest_gap(&self) -> Duration {
        Duration::from_millis(micros(self.longest_gap).div_ceil(1000))
    }

    fn at(&self, quantile: f64) -> Duration {
        Duration::from_micros(self.latency.value_at_quantile(quantile))
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn as_json(
    measured: &Measured,
    arguments: &BenchArgs,
    status: &Status,
    elapsed: Duration,
    failed: u64,
) -> serde_json::Value {
    let calls = measured.latency.len();
    json!({
        "driver": status.driver,
        "durability": status.durability,
        "clients": arguments.clients,
        "value_bytes": arguments.value_bytes,
        "namespaces": arguments.namespaces,
        "reads_percent": arguments.reads,
        "seconds": elapsed.as_secs_f64(),
        "answered": calls,
        "failed": failed,
        "per_second": calls as f64 / elapsed.as_secs_f64(),
        "latency_us": {
            "p50": micros(measured.at(0.5)),
            "p99": micros(measured.at(0.99)),
            "p999": micros(measured.at(0.999)),
            "max": measured.latency.max(),
        },
        "longest_gap_ms": measured.longest_gap().as_millis(),
    })
}

fn as_text(
    measured: &Measured,
    arguments: &BenchArgs,
    status: &Status,
    elapsed: Duration,
    failed: u64,
) -> String {
    let calls = measured.latency.len();
    let max = Duration::from_micros(measured.latency.max());
    format!(
        "driver       {}, durability {}\n\
         calls        {} clients, {} % reads, values of {} bytes, {} keys\n\
         answered     {calls} in {:.1} s, {:.0} a second; {failed} failed\n\
         latency      p50 {:.1?}, p99 {:.1?}, p99.9 {:.1?}, max {max:.1?}\n\
         longest gap  {:?} without an answer",
        status.driver,
        status.durability,
        arguments.clients,
        arguments.reads,
        arguments.value_bytes,
        arguments.keys,
        elapsed.as_secs_f64(),
        calls as f64 / elapsed.as_secs_f64(),
        measured.at(0.5),
        measured.at(0.99),
        measured.at(0.999),
        measured.longest_gap(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_is_between_consecutive_answers() {
        let (mut measured, began) = (Measured::new(), Instant::now());
        for ms in [0, 5, 10, 70, 100] {
            measured.answered(began, began + Duration::from_millis(ms));
        }
        assert_eq!(measured.longest_gap(), Duration::from_millis(60));
        assert_eq!(Measured::new().longest_gap(), Duration::ZERO);
    }
}
