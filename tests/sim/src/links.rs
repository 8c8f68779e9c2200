//! Simulates large writes on slow links. Checks the bytes that are sent and logged for each
//! proposed byte, and the wait of a small writer beside them.

mod lagging;
mod sites;
mod uplink;

use std::time::Duration;

use fastrand::Rng;
use quorate_replicator::{Channel, NodeId};
use quorate_transport_memory::{LinkFaults, MemoryHub};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::sites::{PATIENCE, Site, Writer};
use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};

const MB: usize = 1_000_000;

/// The pause between two small writes.
const PAUSE: Duration = Duration::from_millis(200);

/// How long a small write may wait among faults. One proposer can use up `timeout_max`.
const WAIT_AMONG_FAULTS: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// The writers use the proposer.
    Direct,
    /// They use the proposer, and repeat each call after a second.
    Impatient,
    Forwarded,
    /// They send each call to all validators.
    Confirmed,
    /// Many writers use 16 groups at once, through the nodes at these positions.
    Groups(&'static [usize]),
    /// Like `Groups`, but each writer uses one node, and all nodes have writers.
    Scattered,
    /// One node misses the writes to 16 groups, and then returns.
    Returning,
    /// Only the link to one follower is slow.
    SlowFollower,
    /// One message in a hundred is lost without a word.
    Lossy,
    /// The proposer takes no frames from its peers.
    Censor,
    /// The proposer sends its batches at a fortieth of its rate.
    Trickler,
    /// The proposer announces its batches, and never sends them.
    Withholder,
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    case: Case,
    /// The bytes per second of a slow link.
    rate: usize,
    delay: Duration,
    groups: u32,
    writers: u8,
    calls: usize,
    call_bytes: usize,
    frames_per_call: usize,
}

impl Plan {
    fn draw(driver: Driver, seed: u64) -> Self {
        use Case::*;
        let cases: &[_] = match driver {
            Driver::Quorum => &[
                Direct,
                Impatient,
                Forwarded,
                Confirmed,
                Lossy,
                Censor,
                Trickler,
                Withholder,
                Groups(&[0, 1, 2, 3]),
                Groups(&[1]),
                Scattered,
                Returning,
            ],
            _ => &[
                Direct,
                Impatient,
                Forwarded,
                SlowFollower,
                Lossy,
                Groups(&[0]),
                Groups(&[1]),
                Scattered,
                Returning,
            ],
        };
        let (mut rng, case) = (Rng::with_seed(seed), cases[seed as usize % cases.len()]);
        let (writers, calls, call_bytes) = match case {
            SlowFollower => (8, 5, MB),
            Groups(_) | Scattered | Returning => [(8, 1, MB), (40, 3, MB / 10)][rng.usize(..2)],
            Confirmed if seed.is_multiple_of(5) => (8, 2, MB),
            _ => (rng.u8(1..=4), 2, MB),
        };
        Self {
            case,
            rate: [10, 20, 50][rng.usize(..3)] * MB / 8,
            delay: Duration::from_millis([1, 40][rng.usize(..2)]),
            groups: match case {
                SlowFollower if rng.bool() => 6,
                Groups(_) | Scattered | Returning => 16,
                _ => 1,
            },
            writers,
            calls,
            call_bytes,
            frames_per_call: [1, 100][rng.usize(..2)],
        }
    }

    const fn has_faults(self) -> bool {
        matches!(self.case, Case::Lossy | Case::Censor | Case::Trickler | Case::Withholder)
    }

    const fn bytes(self) -> usize {
        self.writers as usize * self.calls * self.call_bytes
    }

    /// Returns the positions of the nodes that get the calls of a writer. The proposer has 0.
    fn entries(self, writer: usize, nodes: usize) -> Vec<usize> {
        match self.case {
            Case::Direct | Case::Impatient | Case::SlowFollower | Case::Returning => vec![0],
            Case::Confirmed => Vec::from_iter(0..nodes),
            Case::Groups(entries) => entries.to_vec(),
            Case::Scattered => vec![writer % nodes],
            _ => vec![1],
        }
    }
}

/// Runs one seed under `quorum`, or else under `raft`. Passes its plan and its result to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_links(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let (plan, hub) = (Plan::draw(driver, seed), MemoryHub::new(seed));
        trace(&format!("{plan:?}"));
        let loss = if plan.case == Case::Lossy { 0.01 } else { 0.0 };
        let faults = LinkFaults::none().delay(plan.delay..=plan.delay).loss(loss);
        hub.set_faults(&faults).expect("the faults are valid");
        let mut sites = sites::start(driver, &hub, plan.groups, plan.rate).await;
        let measured = measure(plan, seed, &hub, &mut sites).await;
        for site in &sites {
            site.node.close().await.or_else(|error| violation(error.to_string()))?;
        }
        let measured = measured?;
        trace(&format!("{measured:.2?}"));
        measured.check(plan, sites.len() - 1)?;
        if (driver, plan.case) == (Driver::Quorum, Case::Returning) {
            trace(&format!("under steady writes: {:.2?}", lagging::catch_up(seed).await?));
        }
        Ok(Coverage::default().with([("runs with faults", plan.has_faults().into())]))
    })
}

#[derive(Debug)]
struct Measured {
    /// The bytes on the wire, for each that the protocol needs.
    sent: f64,
    /// The bytes in the log, for each proposed one.
    logged: f64,
    /// The time until the last large write is answered.
    took: Duration,
    /// The longest wait of the small writer.
    waited: Duration,
}

async fn measure(plan: Plan, seed: u64, hub: &MemoryHub, sites: &mut [Site]) -> Checked<Measured> {
    // The leaders of all groups move to one node.
    sleep(Duration::from_secs(8)).await;
    Writer::open(&sites[0], 100).await?;
    let proposer = sites[0].node.status().groups[0].leader.map_or(1, NodeId::number);
    sites.rotate_left(proposer as usize - 1);
    let mut small = Writer::open(&sites[2], 101).await?;
    let mut writers = Vec::new();
    for number in 1..=plan.writers {
        writers.push(Writer::open(&sites[0], number).await?);
    }
    shape(plan, sites);
    let terms_before = raft_terms(&sites[0]);
    let mut absent = (plan.case == Case::Returning).then(|| sites[1].node.status().node);
    if let Some(node) = absent {
        hub.disconnect(node);
        sites.iter().for_each(|site| site.uplink.state().unreachable = absent);
    }
    let (began, mut large, mut waited) = (Instant::now(), JoinSet::new(), Duration::ZERO);
    let mut entries = Vec::from_iter((0..writers.len()).flat_map(|writer| {
        plan.entries(writer, sites.len()).into_iter().map(move |entry| (writer, entry))
    }));
    // Each node gets the calls in another order.
    Rng::with_seed(seed).shuffle(&mut entries);
    for &(writer, entry) in &entries {
        let mut writer = writers[writer].clone();
        writer.node = sites[entry].clone().node;
        if plan.case == Case::Impatient {
            writer.timeout = Duration::from_secs(1);
        }
        large.spawn(async move {
            for _ in 0..plan.calls {
                writer.write(plan.frames_per_call, plan.call_bytes / plan.frames_per_call).await?;
            }
            Ok(began.elapsed())
        });
    }
    let logged = |site: &Site| {
        site.node.admin().metrics().groups.iter().map(|it| it.bytes).sum::<u64>() as f64
    };
    let (proposed, mut took) = (plan.bytes() as f64, Duration::ZERO);
    while !large.is_empty() || sites[1..].iter().any(|site| logged(site) < proposed) {
        if began.elapsed() > 2 * PATIENCE {
            return violation("a node never catches up");
        }
        if let Some(node) = absent.take_if(|_| large.is_empty()) {
            hub.reconnect(node);
            sites.iter().for_each(|site| site.uplink.state().unreachable = None);
        }
        waited = waited.max(small.write(1, 10).await?);
        sleep(PAUSE).await;
        while let Some(ended) = large.try_join_next() {
            took = took.max(ended.unwrap_or_else(|error| violation(error.to_string()))?);
        }
    }
    // Repeated messages may still be queued.
    sleep(Duration::from_secs(10)).await;
    if !plan.has_faults() && raft_terms(&sites[0]) != terms_before {
        return violation(format!("an election without a fault, for {plan:?}"));
    }
    let sent = sites.iter().map(|site| site.uplink.state().sent_bytes).sum::<usize>() as f64;
    let forwards = entries.iter().filter(|(_, entry)| *entry > 0).count();
    let hops = (sites.len() - 1) as f64 + forwards as f64 / f64::from(plan.writers);
    Ok(Measured {
        sent: sent / proposed / hops,
        logged: logged(&sites[2]) / proposed,
        took,
        waited,
    })
}

fn raft_terms(site: &Site) -> Option<u64> {
    let status = site.node.status();
    (!status.members_may_lie()).then(|| status.groups.iter().map(|it| it.term).sum())
}

/// Gives the links of the proposer the rates of the case.
fn shape(plan: Plan, sites: &[Site]) {
    let (id, mut own) = (|site: &Site| site.node.status().node, sites[0].uplink.state());
    let batches = |rate| sites[1..].iter().map(move |peer| ((id(peer), Channel::Entries), rate));
    match plan.case {
        Case::SlowFollower => {
            (own.rate, own.limits) = (100 * MB, batches(plan.rate).take(1).collect())
        }
        Case::Trickler => own.limits.extend(batches(plan.rate / 40)),
        Case::Withholder => own.limits.extend(batches(0)),
        Case::Censor => {
            for peer in &sites[1..] {
                peer.uplink.state().limits.insert((id(&sites[0]), Channel::Requests), 0);
            }
        }
        _ => {}
    }
}

impl Measured {
    fn check(&self, plan: Plan, peers: usize) -> Checked {
        let transfer = Duration::from_secs_f64((peers * MB) as f64 / plan.rate as f64);
        // Beside several large writers, the bound is that of the manual.
        let transfers = if plan.writers == 1 { 4 } else { 6 };
        let (waited_max, took_max) = match plan.case {
            _ if plan.has_faults() => (WAIT_AMONG_FAULTS, 2 * PATIENCE),
            Case::SlowFollower => (Duration::from_secs(1), Duration::from_secs(5)),
            _ => (transfers * transfer + 8 * plan.delay, 3 * transfer * (plan.bytes() / MB) as u32),
        };
        // A retry that arrives just after its decision goes through the log once more.
        let late =
            f64::from(plan.case == Case::Impatient) / f64::from(plan.writers) / plan.calls as f64;
        let is_wasteful =
            !plan.has_faults() && (self.sent > 1.3 + late || self.logged > 1.05 + late);
        match self.waited > waited_max || self.took > took_max || is_wasteful {
            true => violation(format!("too slow, or too many bytes: {self:.2?} for {plan:?}")),
            false => Ok(()),
        }
    }
}
