//! Simulates whole nodes whose flushes take up to 5 s or hang, and pauses of all nodes at once.
//!
//! The *pace* is the flush time of the fastest quorum.
//!
//! 1. After a change of the disks, each write is answered within a multiple of the pace. Once the
//!    cluster has adapted, a write takes only the flushes that its protocol needs.
//! 2. A change costs a bounded number of elections, and an adapted cluster holds none.
//! 3. The fastest node is ready, and a node whose disk hangs is not.
//! 4. A pause causes no election, and no node blames its disk for it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_replicator::{Health, NodeId};
use quorate_transport_memory::LinkFaults;
use tokio::task::JoinSet;
use tokio::time::{Instant, advance, sleep};

use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::whole_nodes::Cluster;
use crate::whole_nodes::ledger::Program;

const FAST: Duration = Duration::from_millis(1);
const HANGING: Duration = Duration::from_secs(1 << 20);
const SLOW_MS: [u64; 5] = [200, 800, 1700, 4000, 5000];

/// The longest flush time that a validator allows for, which is `timeout_max`.
const REMEMBERED_MAX: Duration = Duration::from_secs(10);

/// The changes of the disks in one run.
const EPISODES: usize = 3;

/// The time that messages, their loss, and timeouts of the usual length add to a write.
const OVERHEAD: Duration = Duration::from_secs(3);

/// The multiple of the pace in which a cluster must adapt.
const PACES_TO_ADAPT: u32 = 50;

type FlushTimes = BTreeMap<NodeId, Duration>;

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_slow_disks(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let sizes: &[_] = if driver == Driver::Raft { &[3, 3, 5] } else { &[4] };
        let mut cluster = Cluster::draw_among(driver, sizes, &[1, 1, 3], seed, trace);
        (cluster.has_databases, cluster.is_idle) = (false, true);
        let is_lossy = cluster.rng.u8(..3) == 0;
        let faults = LinkFaults::none().delay(FAST..=5 * FAST);
        let faults = faults.loss(if is_lossy { 0.02 } else { 0.0 });
        cluster.hosts.hub.set_faults(&faults).expect("the faults are valid");
        let outcome = episodes(&mut cluster, is_lossy).await;
        cluster.end(outcome).await
    })
}

async fn episodes(cluster: &mut Cluster<'_>, is_lossy: bool) -> Checked {
    cluster.start_all(Program::Usual).await?;
    let mut slowest = FAST;
    for _ in 0..EPISODES {
        // The next change meets a cluster that is healthy, or still slow.
        if cluster.running.len() < cluster.ids.len() || cluster.rng.bool() {
            recover(cluster).await?;
        }
        if cluster.last_entry == 0 || cluster.rng.u8(..4) == 0 {
            recover(cluster).await?;
            pause(cluster).await?;
        }
        let times = draw_times(cluster);
        cluster.log(&format!("flushes take {times:?}"));
        times.iter().for_each(|(id, time)| cluster.hosts.disks[id].set_flush_time(*time));
        let longest = times.values().copied().fold(FAST, Duration::max).min(REMEMBERED_MAX);
        let before = std::mem::replace(&mut slowest, longest);
        adapt(cluster, times, before, is_lossy).await?;
    }
    recover(cluster).await?;
    cluster.check_ledgers().await
}

/// Makes all disks fast, and waits until all nodes have their sessions and have seen that.
async fn recover(cluster: &mut Cluster<'_>) -> Checked {
    cluster.hosts.disks.values().for_each(|disk| disk.set_flush_time(FAST));
    for id in cluster.ids.clone() {
        if !cluster.running.contains_key(&id) {
            cluster.start(id, Program::Usual).await?;
        }
    }
    cluster.until_ready().await?;
    let ids = cluster.ids.clone();
    write_for(cluster, &ids, OVERHEAD, Duration::ZERO, 20 * OVERHEAD).await?;
    // The leaders of all groups move to one node.
    cluster.run_for(10_000).await
}

async fn pause(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("pauses");
    let (before, id, group) = (terms(cluster), cluster.any_running(), cluster.group);
    let write = cluster.rng.bool().then(|| tokio::spawn(cluster.write_at(id, group, HANGING)));
    sleep(Duration::from_millis(cluster.rng.u64(..10))).await;
    advance(Duration::from_millis(cluster.rng.u64(1000..20_000))).await;
    for _ in 0..100 {
        let mut nodes = cluster.running.values();
        if let Some(slow) = nodes.find_map(|it| it.backend.admin().metrics().slow_disk) {
            return violation(format!("after a pause, a node says that {slow}"));
        }
        sleep(Duration::from_millis(20)).await;
    }
    write.inspect(|write| write.abort());
    cluster.until_ready().await?;
    check_elections(cluster, &before, 0, "a pause")
}

fn draw_times(cluster: &mut Cluster<'_>) -> FlushTimes {
    let any = cluster.any_running();
    let leader = cluster.status(any).leader.unwrap_or(any);
    let slow = |cluster: &mut Cluster<'_>| {
        Duration::from_millis(SLOW_MS[cluster.rng.usize(..SLOW_MS.len())])
    };
    let (case, common) = (cluster.rng.u8(..5), slow(cluster));
    cluster.record(match case {
        0 | 1 => "times when all disks are slow",
        2 => "slow leaders",
        3 => "hanging leaders",
        _ => "times with mixed disks",
    });
    let ids = cluster.ids.clone();
    let time = |id: NodeId| match case {
        0 | 1 => (id, common),
        2 => (id, if id == leader { common } else { FAST }),
        3 => (id, if id == leader { HANGING } else { FAST }),
        _ => (id, if cluster.rng.bool() { slow(cluster) } else { FAST }),
    };
    ids.into_iter().map(time).collect()
}

/// `slowest_before` is the longest flush time before the change, which the nodes may remember.
async fn adapt(
    cluster: &mut Cluster<'_>,
    mut times: FlushTimes,
    slowest_before: Duration,
    is_lossy: bool,
) -> Checked {
    let before = terms(cluster);
    if !times.values().any(|it| *it == HANGING) && cluster.rng.u8(..3) == 0 {
        let any = cluster.any_running();
        let lost = cluster.status(any).leader.unwrap_or(any);
        cluster.record("leaders that fail among slow disks");
        cluster.crash(lost).await;
        times.remove(&lost);
    }
    let mut fastest = Vec::from_iter(times.keys().copied());
    fastest.sort_by_key(|id| times[id]);
    fastest.truncate(cluster.ids.len() - cluster.failures_tolerated());
    let pace = times[fastest.last().expect("a quorum has members")];

    // Without a spare node, each lost message can cost a round, or a Raft leader its quorum.
    let feels_each_loss = is_lossy && times.len() == fastest.len();
    let paces_max = if feels_each_loss { 2 * PACES_TO_ADAPT } else { PACES_TO_ADAPT };
    let within = paces_max * pace + 10 * (slowest_before + OVERHEAD);
    let time = 20 * pace + 4 * slowest_before + 3 * OVERHEAD;
    let took = write_for(cluster, &fastest, time, pace, within).await?;
    cluster.log(&format!("at a pace of {pace:?}, writes wait up to {took:?} at first"));
    let elections_max = 2 * cluster.ids.len() as u64;
    check_elections(cluster, &before, elections_max, "a change of the disks")?;

    // A proposer stays while its disk is below the stall timeout, or not much slower than others.
    let is_even = times.values().all(|time| *time <= pace);
    let flush = if is_even { pace } else { (2 * pace).max(cluster.hosts.config.log.stall_timeout) };
    let flushes = match (cluster.hosts.driver, cluster.hosts.config.groups) {
        (Driver::Raft, _) if is_lossy => 8,
        (Driver::Raft, _) => 4,
        // A lost proposal costs a round.
        _ if is_lossy => paces_max,
        (_, 1) => 8,
        // A flush for one group delays that for another.
        _ => 20,
    };
    let (before, within) = (terms(cluster), flushes * flush + OVERHEAD);
    let took = write_for(cluster, &fastest, 30 * pace + OVERHEAD, pace, within).await?;
    cluster.log(&format!("then up to {took:?}"));
    // Just below the stall timeout, the write that first exceeds it can come at any time.
    let timeout = cluster.hosts.config.log.stall_timeout;
    let may_stall = !is_even && times.values().any(|it| (timeout / 2..timeout).contains(it));
    let elections_max = if may_stall || feels_each_loss { elections_max } else { 0 };
    check_elections(cluster, &before, elections_max, "an adapted cluster")?;

    let is_ready = |it: &Cluster<'_>, id| it.running[id].backend.health() == Health::Ready;
    if let Some((id, _)) = times.iter().find(|(id, it)| **it == HANGING && is_ready(cluster, id)) {
        return violation(format!("the disk of {id} hangs, but it is ready"));
    }
    cluster.until("the fastest node is never ready", |it| is_ready(it, &fastest[0])).await
}

/// Writes through `nodes` to all groups, about twice in each `pace`. Returns the longest wait.
async fn write_for(
    cluster: &mut Cluster<'_>,
    nodes: &[NodeId],
    time: Duration,
    pace: Duration,
    within: Duration,
) -> Checked<Duration> {
    let (end, mut writes) = (Instant::now() + time, JoinSet::new());
    while Instant::now() < end {
        for group in cluster.groups() {
            let id = nodes[cluster.rng.usize(..nodes.len())];
            let (began, write) = (Instant::now(), cluster.write_at(id, group, within));
            writes.spawn(async move { write.await.then(|| began.elapsed()).ok_or((id, group)) });
        }
        sleep(pace.max(Duration::from_millis(200)).mul_f64(cluster.rng.f64())).await;
    }
    match writes.join_all().await.into_iter().collect::<Result<Vec<_>, _>>() {
        Ok(waits) => Ok(waits.into_iter().max().unwrap_or_default()),
        Err((id, group)) => violation(format!(
            "a write to {group} at {id} takes over {within:?}, at a pace of {pace:?}; it is {}",
            cluster.running[&id].backend.health()
        )),
    }
}

/// Returns the highest term of each group under Raft.
fn terms(cluster: &Cluster<'_>) -> Vec<u64> {
    let term = |group: usize| {
        let nodes = cluster.running.values();
        nodes.map(|it| it.backend.status().groups[group].term).max().unwrap_or(0)
    };
    let groups = if cluster.hosts.driver == Driver::Raft { cluster.hosts.config.groups } else { 0 };
    (0..groups as usize).map(term).collect()
}

fn check_elections(cluster: &mut Cluster<'_>, before: &[u64], max: u64, cause: &str) -> Checked {
    let after = terms(cluster);
    let elections = after.iter().zip(before).map(|(now, then)| now.saturating_sub(*then)).max();
    match elections.unwrap_or(0) {
        0 => Ok(()),
        count if count > max => violation(format!("{count} elections for {cause}")),
        count => {
            cluster.log(&format!("{count} elections"));
            Ok(())
        }
    }
}
