//! `quorate dev kill-leader`: measures the effect of a leader failure on a writing client.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::frame::SessionId;
use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Client, ClientConfig, NodeId, ShardKey};
use serde_json::json;
use tokio::sync::watch;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::nodes::cluster_status::STATUS_TIMEOUT;
use crate::nodes::target::{connect, failure};
use crate::nodes::within::Within;
use crate::running::dev;
use crate::terminal::output::print_as;

/// Writes that have to be answered before the leader is killed, and again before the end.
const WRITES: usize = 50;

/// How long one write may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to poll for the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(dir: &Path, within: Within, output: Output) -> Result<Exit, Failure> {
    let mut config = ClientConfig::from_file(dev::running(dir)?).map_err(failure)?;
    config.connect_within = within.or(config.connect_within);
    if config.nodes.len() < 2 {
        return Err(Failure::usage(
            "a single node cannot fail over; start several with `quorate dev --nodes 3`",
        ));
    }
    let client = Arc::new(connect(config).await?);
    let result = measure(&client, dir, within.time(), output).await;
    client.close().await;
    result
}

/// `within` limits the election and the writes around it.
async fn measure(
    client: &Arc<Client>,
    dir: &Path,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let shard = ShardKey::new("dev", "kill-leader").expect("both names are valid");
    // Every run reuses the same keys, so that the state does not grow. The values identify the run.
    let run = SessionId::random().map_err(Failure::service)?.to_string();
    let until = Instant::now() + within;
    let old = leader(client, until, |_| true).await?;

    let (stop, stopped) = watch::channel(false);
    let (count, mut counted) = watch::channel(0);
    let writer =
        tokio::spawn(write(Arc::clone(client), shard.clone(), run.clone(), stopped, count));
    wait_for(&mut counted, WRITES, until).await?;
    let killed = dev::kill(dir, old);
    let before = *counted.borrow();
    let elected = match killed {
        Ok(()) => elected(client, old, &mut counted, before, until).await,
        Err(failure) => Err(failure),
    };
    stop.send_replace(true);
    let written = writer.await.map_err(Failure::service)?;
    let new = elected?;

    let mut lost = Vec::new();
    for (key, number) in written.answered.iter().zip(1_u64..) {
        let got =
            client.kv().get(&shard, key.as_bytes(), ReadOptions::default().within(within)).await;
        let got = got.map_err(Failure::service)?.entry;
        if got.is_none_or(|entry| entry.value != format!("{run}/{key}")) {
            lost.push(number);
        }
    }
    let answered = written.answered.len();
    let gap_ms = u64::try_from(written.gap.as_millis()).unwrap_or(u64::MAX);
    print_as(
        output,
        || {
            json!({
                "killed": old.number(),
                "leader": new.number(),
                "gap_ms": gap_ms,
                "writes": answered,
                "unknown": written.unknown,
                "lost": lost.len(),
            })
        },
        || {
            format!(
                "killed       {old}, which led\n\
                 new leader   {new}\n\
                 longest gap  {gap_ms} ms between two answered writes\n\
                 writes       {answered} answered, {} without an answer\n\
                 lost         {}",
                written.unknown,
                match lost.len() {
                    0 => "none: every answered write was read back".to_owned(),
                    count => format!("{count} of the answered writes"),
                }
            )
        },
    )?;
    Ok(if lost.is_empty() { Exit::Done } else { Exit::Problems })
}

/// Returns the successor of `old` once writes succeed again.
async fn elected(
    client: &Client,
    old: NodeId,
    counted: &mut watch::Receiver<usize>,
    before: usize,
    until: Instant,
) -> Result<NodeId, Failure> {
    let new = leader(client, until, |leader| leader != old).await?;
    wait_for(counted, before + WRITES, until).await?;
    Ok(new)
}

/// Waits until `writes` writes are answered.
async fn wait_for(
    counted: &mut watch::Receiver<usize>,
    writes: usize,
    until: Instant,
) -> Result<(), Failure> {
    let waiting = counted.wait_for(|count| *count >= writes);
    match tokio::time::timeout_at(until.into(), waiting).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(Failure::service("too few writes were answered in time; see `quorate status`")),
    }
}

/// Waits until a node in the newest term reports a leader that satisfies `fits`.
async fn leader(
    client: &Client,
    until: Instant,
    fits: impl Fn(NodeId) -> bool,
) -> Result<NodeId, Failure> {
    loop {
        let statuses = client.statuses(STATUS_TIMEOUT).await;
        let groups: Vec<_> = statuses
            .iter()
            .filter_map(|(_, status)| status.as_ref().ok()?.groups.first())
            .collect();
        let newest = groups.iter().map(|group| group.term).max();
        let leader = groups
            .iter()
            .filter(|group| Some(group.term) == newest)
            .find_map(|group| group.leader)
            .filter(|leader| fits(*leader));
        if let Some(leader) = leader {
            return Ok(leader);
        }
        if Instant::now() > until {
            return Err(Failure::service("no leader was found in time; see `quorate status`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The outcome of the writes.
#[derive(Debug, Default)]
struct Written {
    /// Keys whose write was answered.
    answered: Vec<String>,
    /// Number of writes with an unknown outcome.
    unknown: u64,
    /// The longest time between two answers.
    gap: Duration,
}

/// Writes one key at a time until it is stopped.
async fn write(
    client: Arc<Client>,
    shard: ShardKey,
    run: String,
    stopped: watch::Receiver<bool>,
    count: watch::Sender<usize>,
) -> Written {
    let mut written = Written::default();
    let mut last: Option<Instant> = None;
    for number in 1_u64.. {
        if *stopped.borrow() {
            break;
        }
        let key = format!("{number:08}");
        let value = format!("{run}/{key}");
        let options = PutOptions::default().within(WRITE_TIMEOUT);
        match client.kv().put(&shard, key.as_bytes(), value.as_bytes(), options).await {
            Ok(_) => {
                let now = Instant::now();
                written.gap = written.gap.max(last.map_or(Duration::ZERO, |last| now - last));
                last = Some(now);
                written.answered.push(key);
                count.send_replace(written.answered.len());
            }
            Err(error) => {
                tracing::info!(%error, "a write was not answered");
                written.unknown += 1;
            }
        }
    }
    written
}
