//! A validator returns under steady writes, behind a link that carries less than twice as much.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use quorate_transport_memory::{LinkFaults, MemoryHub};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use super::sites::{self, Site, Writer};
use super::uplink::Downlink;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};

/// The bytes per second that the validator's link carries, and those that the writers propose.
const LINK_RATE: usize = 1_500_000;
const WRITE_RATE: usize = 1_000_000;

const WRITERS: u8 = 8;
const ABSENCE: Duration = Duration::from_secs(5);

/// The missed writes need 10 s of the spare capacity, or twice that with a long round trip.
const CATCH_UP_MAX: Duration = Duration::from_secs(45);

/// A validator has caught up if it keeps up for this long, and gets each write only once.
const KEEPS_UP_FOR: Duration = Duration::from_secs(3);

/// Returns how long the validator has needed to catch up.
pub(super) async fn catch_up(seed: u64) -> Checked<Duration> {
    let (mut rng, hub) = (Rng::with_seed(seed), MemoryHub::new(seed));
    let delay = Duration::from_millis([1, 40][rng.usize(..2)]);
    hub.set_faults(&LinkFaults::none().delay(delay..=delay)).expect("the faults are valid");
    let sites = sites::start(Driver::Quorum, &hub, 1, 100 * LINK_RATE).await;
    let (calls_per_second, mut writers) = ([1, 4][rng.usize(..2)], JoinSet::new());
    for number in 1..=WRITERS {
        let mut writer = Writer::open(&sites[0], number).await?;
        let (pause, start) = (Duration::from_secs(1) / calls_per_second, rng.u64(..1000));
        let bytes = WRITE_RATE / usize::from(WRITERS) / calls_per_second as usize;
        writers.spawn(async move {
            sleep(Duration::from_millis(start)).await;
            let mut due = interval(pause);
            while writer.write(1, bytes).await.is_ok() {
                due.tick().await;
            }
        });
    }
    let proposer = sites[0].node.status().groups[0].leader;
    let slow = sites[1..].iter().find(|it| Some(it.node.status().node) != proposer);
    let slow = slow.expect("only one validator proposes");
    let node = slow.node.status().node;
    hub.disconnect(node);
    sleep(ABSENCE).await;
    let downlink = Arc::new(Downlink::new(node, LINK_RATE));
    sites.iter().for_each(|site| site.uplink.state().downlink = Some(Arc::clone(&downlink)));
    hub.reconnect(node);

    let applied = |site: &Site| site.node.status().groups[0].applied;
    let returned = Instant::now();
    while returned.elapsed() <= CATCH_UP_MAX {
        let (took, decided, received) = (returned.elapsed(), applied(&sites[0]), downlink.bytes());
        sleep(Duration::from_secs(1)).await;
        if applied(slow) < decided {
            continue;
        }
        sleep(KEEPS_UP_FOR - Duration::from_secs(1)).await;
        let rate = (downlink.bytes() - received) / KEEPS_UP_FOR.as_secs() as usize;
        if rate < WRITE_RATE * 5 / 4 && writers.try_join_next().is_none() {
            for site in &sites {
                site.node.close().await.or_else(|error| violation(error.to_string()))?;
            }
            return Ok(took);
        }
    }
    violation(format!(
        "{node} has applied {} of {} heights, or gets the writes twice; delay {delay:?}, \
         {calls_per_second} calls per writer and second",
        applied(slow),
        applied(&sites[0])
    ))
}
