//! Records the samples and events of a node in the background.

use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::ready;
use parking_lot::{Mutex, MutexGuard};
use quorate::Event;
use tokio::time::MissedTickBehavior;

use super::samples::{SAMPLE_INTERVAL, Samples};
use super::timeline::Timeline;
use crate::server::observation::Observation;
use crate::server::served::Served;

/// The shortest time between two observations. Thousands of groups may elect at once.
const OBSERVATION_PAUSE: Duration = Duration::from_millis(50);

/// The number of events that one observation covers at most.
const EVENTS_PER_OBSERVATION: usize = 1024;

/// The recent past of a node. It lives in memory, and begins when the server starts.
#[derive(Debug)]
pub(crate) struct History {
    started: Instant,
    recorded: Mutex<Recorded>,
}

#[derive(Debug, Default)]
pub(super) struct Recorded {
    pub(super) samples: Samples,
    pub(super) timeline: Timeline,
}

impl History {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), recorded: Mutex::default() }
    }

    /// Observes the node until the future is dropped.
    pub(crate) async fn record(&self, served: &Served) {
        let has_elections = !Observation::of(served).proposers_rotate();
        let is_election = |event: &Event| has_elections && matches!(event, Event::Leader { .. });
        let elections = served.node.events().filter(|event| ready(is_election(event)));
        let mut elections = elections.ready_chunks(EVENTS_PER_OBSERVATION);
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let (mut recorded, at, observed) = self.observe(served);
                    recorded.samples.add(at, &observed);
                }
                // An election is often over before the next tick.
                Some(_) = elections.next() => drop(self.observe(served)),
            }
            tokio::time::sleep(OBSERVATION_PAUSE).await;
        }
    }

    /// Brings the timeline up to date. Also returns the time since the start, and the observation.
    pub(super) fn observe(
        &self,
        served: &Served,
    ) -> (MutexGuard<'_, Recorded>, Duration, Observation) {
        // Locking first keeps the observations in order. A panic loses at most one of them.
        let mut recorded = self.recorded.lock();
        let (at, observed) = (self.started.elapsed(), Observation::of(served));
        recorded.timeline.observe(at, &observed);
        (recorded, at, observed)
    }
}
