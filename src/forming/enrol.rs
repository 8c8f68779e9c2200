//! Finds the id of a node whose data directory is empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_driver_raft::forming::{Enrolment, Newcomer};
use quorate_host::DamagedNode;
use quorate_replicator::support::Backoff;
use quorate_replicator::{Bytes, NodeId};
use quorate_storage::RealDisk;
use quorate_transport_quic::{IntroductionRefusal, Introductions};
use tokio::time::{Instant, sleep};

use super::settings::{Settings, decode_received, introduce, is_from_future};
use crate::{Config, NodeError};

/// The pauses between two rounds of introductions.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A reason to wait is logged again after this time, if it has changed.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// How long a lone founder listens for the members of a cluster whose data it may have lost. Such
/// members dial the founder every second, and each attempt times out after two seconds.
const LISTENING_TIME: Duration = Duration::from_secs(4);

/// How long a node waits for the addresses in `cluster.join` before it joins a cluster that has
/// none of them. They may belong to a restored cluster that is still starting, or be outdated.
const JOIN_PATIENCE: Duration = Duration::from_secs(120);

/// Exchanges introductions under the placeholder id `n0` until the node may found or join a
/// cluster. Starts over when a change of the secret or the seed addresses needs a new transport.
pub(super) async fn enrol(
    config: &Config,
    settings: &mut Settings,
) -> Result<Enrolment, NodeError> {
    let began = Instant::now();
    loop {
        if let Some(enrolment) = attempt(config, settings, began).await? {
            return Ok(enrolment);
        }
    }
}

async fn attempt(
    config: &Config,
    settings: &mut Settings,
    began: Instant,
) -> Result<Option<Enrolment>, NodeError> {
    let within = config.node.open_within;
    let has_set_data_aside = DamagedNode::is_marked(&RealDisk::new(&config.node.data_dir));
    let (transport, network) = settings.bind(NodeId::new(0), BTreeMap::new())?;
    let mut newcomer = Newcomer::new(settings.own.clone(), settings.secret.founders().to_vec());
    newcomer.advertise(settings.cluster.advertise.clone());
    let listener =
        Arc::new(Listener { own: settings.own.encode(), newcomer: Mutex::new(newcomer) });
    network.answer_introductions(Arc::clone(&listener) as _);
    network.listen();
    let (mut backoff, mut random) = (BACKOFF, fastrand::Rng::with_seed(settings.own.process));
    let mut logged: Option<(Instant, String)> = None;
    let enrolled = loop {
        let mut answers = introduce(&network, &settings.own, settings.seeds()).await;
        answers.values().flatten().for_each(|answer| listener.newcomer.lock().hear(answer));
        // The cluster may be split. If a member answers at an address in `cluster.join`, ignore the
        // answers from all other addresses.
        let is_chosen = |address: &String| settings.cluster.join.contains(address);
        if answers
            .iter()
            .any(|(at, it)| is_chosen(at) && it.as_ref().is_ok_and(|it| !it.members.is_empty()))
        {
            answers.retain(|address, _| is_chosen(address));
        }
        let is_unchosen = |it: &Enrolment| {
            let (join, patience) =
                (&settings.cluster.join, if within.is_zero() { JOIN_PATIENCE } else { within / 2 });
            let is_elsewhere =
                !answers.keys().all(is_chosen) && !join.iter().any(|at| it.addresses.lists(at));
            !join.is_empty()
                && is_elsewhere
                && !it.founders.contains(&it.node)
                && began.elapsed() < patience
        };
        let decided = listener.newcomer.lock().decide(&answers, settings.may_found(), &mut random);
        let reason = match decided {
            Ok(it) if it.founders.contains(&it.node) && has_set_data_aside => {
                "this node has set its corrupt data aside, and waits for a member of its cluster"
                    .into()
            }
            Ok(it) if it.founders == [it.node] && began.elapsed() < LISTENING_TIME => {
                sleep(LISTENING_TIME / 8).await;
                continue;
            }
            Ok(it) if is_unchosen(&it) => {
                "no member answers at the addresses of --join; if that lasts, \
                                           this node joins the cluster of the founders"
                    .into()
            }
            Ok(enrolment) => break Ok(Some(enrolment)),
            Err(error) => error.to_string(),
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
        // The file may be half written.
        let Ok(mut next) = Settings::of(config) else { continue };
        next.fit_listen_address().await;
        if next.secret.text().expose() != settings.secret.text().expose()
            || next.network.listen != settings.network.listen
            || is_from_future(network.status().expiry.certificate, SystemTime::now())
        {
            *settings = next;
            break Ok(None);
        }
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

impl Introductions for Listener {
    fn answer(&self, message: &[u8]) -> Result<Bytes, IntroductionRefusal> {
        self.newcomer.lock().hear_dialler(&decode_received(message)?);
        Ok(self.own.clone())
    }
}
