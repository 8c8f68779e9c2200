//! Finds the id of a node whose data directory is empty.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use quorate_driver_raft::forming::{Enrolment, Introduction, Newcomer};
use quorate_replicator::{Backoff, Bytes, NodeId};
use quorate_transport_network::Introductions;
use tokio::time::{Instant, sleep};

use super::settings::{Settings, introduce};
use crate::NodeError;

/// The pauses between two rounds of introductions.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A reason to wait is logged again after this time, if it has changed.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Exchanges introductions as `n0` until the node may found or join. Zero means no timeout.
pub(super) async fn enrol(settings: &Settings, within: Duration) -> Result<Enrolment, NodeError> {
    let (transport, network) = settings.bind(NodeId::new(0), BTreeMap::new())?;
    let newcomer = Newcomer::new(settings.own.clone(), settings.secret.founders().to_vec());
    let listener =
        Arc::new(Listener { own: settings.own.encode(), newcomer: Mutex::new(newcomer) });
    network.answer_introductions(Arc::clone(&listener) as _);
    network.listen();
    let (began, mut backoff, mut random) =
        (Instant::now(), BACKOFF, fastrand::Rng::with_seed(settings.own.process));
    let mut logged: Option<(Instant, String)> = None;
    let enrolled = loop {
        let answers = introduce(&network, &settings.own, settings.seeds()).await;
        answers.values().flatten().for_each(|answer| listener.newcomer().hear(answer));
        let may_found = settings.secret.found_until().is_some_and(|it| SystemTime::now() < it);
        let reason = match listener.newcomer().decide(&answers, may_found, &mut random) {
            Ok(enrolment) => break Ok(enrolment),
            Err(reason) => reason,
        };
        if !within.is_zero() && began.elapsed() >= within {
            break Err(NodeError::NotReady { within, reason, applied: 0, committed: 0 });
        }
        if logged.as_ref().is_none_or(|(at, last)| *last != reason && at.elapsed() >= LOG_INTERVAL)
        {
            tracing::warn!("{reason}");
            logged = Some((Instant::now(), reason));
        }
        sleep(backoff.pause()).await;
    };
    // The node needs the port for its own identity.
    transport.close().await;
    enrolled
}

/// Answers other newcomers, and hears of a cluster whose members look for the founders.
#[derive(Debug)]
struct Listener {
    own: Bytes,
    newcomer: Mutex<Newcomer>,
}

impl Listener {
    fn newcomer(&self) -> MutexGuard<'_, Newcomer> {
        // Every update is a single step, so poisoning is harmless.
        self.newcomer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Introductions for Listener {
    fn answer(&self, message: &[u8]) -> Result<Bytes, String> {
        self.newcomer().hear(&Introduction::decode(message).map_err(|error| error.to_string())?);
        Ok(self.own.clone())
    }
}
