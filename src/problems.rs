//! Finds the problems of a node.
//!
//! ```text
//!   status, metrics, shards, certificates --+                 +-- `quorate serve`: the log
//!                                           +-- Node::status -+-- `quorate status`, /v1/status
//!   background tasks --> Reports -----------+                 +-- the page, /metrics --> alerts
//! ```
//!
//! The thresholds are those of the alert rules in `deploy/monitoring`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::limits::SESSIONS_MAX;
use quorate_replicator::{Backend, BackupMetrics, Metrics, Problem, Status, Transport, Voting};
use quorate_shard::{Shards, ShardsInternals as _, StateLimit};

use crate::administrators::Administrators;
use crate::measurement::Sources;
use crate::problem_kind::ProblemKind;
use crate::unstarted::Unstarted;
use crate::{disk_shortage, kept_frames};

/// From this share of a limit on, a group is near it.
const NEAR_PERCENT: u128 = 80;

/// A group refuses a write that does not fit, so its state stays a little below the limit.
const FULL_PERCENT: u128 = 99;

/// A kind of problem with its message, if the node has it.
type Found = Option<(ProblemKind, String)>;

/// The last reports of the background tasks.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    failures: Mutex<BTreeMap<ProblemKind, String>>,
    /// The measurements of the schedule, and when it first reported.
    backups: Mutex<Option<(BackupMetrics, SystemTime)>>,
    /// For each certificate setting of a port: when the certificate expires, and when its renewal
    /// becomes overdue.
    port_certificates: Mutex<BTreeMap<&'static str, (SystemTime, SystemTime)>>,
    pub(crate) measurements: Sources,
    /// Why a background task has stopped the node.
    pub(crate) fault: OnceLock<String>,
}

impl Reports {
    pub(crate) fn set(&self, kind: ProblemKind, message: Option<String>) {
        let mut failures = self.failures.lock();
        match message {
            Some(message) => failures.insert(kind, message),
            None => failures.remove(&kind),
        };
    }

    /// Returns the function through which a task reports.
    pub(crate) fn of(self: &Arc<Self>, kind: ProblemKind) -> impl Fn(Option<String>) + use<> {
        let reports = Arc::clone(self);
        move |message| reports.set(kind, message)
    }

    pub(crate) fn set_backups(&self, metrics: Option<BackupMetrics>) {
        let mut backups = self.backups.lock();
        let since = backups.map_or_else(SystemTime::now, |(_, since)| since);
        *backups = metrics.map(|metrics| (metrics, since));
    }

    pub(crate) fn backups(&self) -> Option<BackupMetrics> {
        self.backups.lock().map(|(metrics, _)| metrics)
    }

    /// Locks the map from a port's certificate setting, such as `http.certificate_file`, to the
    /// certificate's expiry and the time from which to warn of it.
    pub(crate) fn port_certificates(
        &self,
    ) -> MutexGuard<'_, BTreeMap<&'static str, (SystemTime, SystemTime)>> {
        self.port_certificates.lock()
    }

    fn overdue_backup(&self) -> Found {
        let (backups, since) = (*self.backups.lock())?;
        let age = backups.newest.unwrap_or(since).elapsed().ok()?;
        (age > backups.interval.saturating_mul(2)).then(|| {
            (ProblemKind::BackupOverdue, "there is no backup from the last two intervals".into())
        })
    }
}

/// The parts of a node that can have a problem.
#[derive(Debug)]
pub(crate) struct Problems {
    pub(crate) backend: Arc<dyn Backend>,
    #[cfg_attr(
        not(feature = "quic"),
        allow(dead_code, reason = "only the network has certificates")
    )]
    pub(crate) transport: Option<Arc<dyn Transport>>,
    /// The guards of a database, or `None` with a low-level state machine.
    pub(crate) shards: Option<Shards>,
    pub(crate) administrators: Administrators,
    pub(crate) reports: Arc<Reports>,
    pub(crate) unstarted: Arc<Unstarted>,
}

impl Problems {
    /// Returns at most one problem of each kind, those that block writes first.
    pub(crate) fn find(&self, status: &Status) -> Vec<Problem> {
        let (shards, metrics) = (self.shards.as_ref(), self.backend.admin().metrics());
        #[cfg(feature = "quic")]
        let network = self.transport.as_ref().and_then(crate::network::transport);
        #[cfg(feature = "quic")]
        let network = network.map(|network| network.status());
        // Each entry checks for one problem, and is `None` if the node does not have it.
        let observed = [
            shards.and_then(moves),
            shards.and_then(|shards| state(&shards.state_limits())),
            shards.and_then(unstorable),
            shards.and_then(|it| Some((ProblemKind::ValueOverLimit, it.oversized_values()?))),
            shards.and_then(|it| Some((ProblemKind::EffectsWaiting, it.waiting_effects()?))),
            shards.and_then(|it| Some((ProblemKind::EncodingUnstable, it.unstable_encoding()?))),
            status.groups.iter().find_map(|it| Some((ProblemKind::GroupHalted, it.halt.clone()?))),
            status.groups.iter().find_map(|it| {
                Some((
                    ProblemKind::StateDiffers,
                    format!("in {} {}", it.group, it.difference.as_ref()?),
                ))
            }),
            sessions(status),
            disk_shortage::describe(status, &metrics).map(|it| (ProblemKind::DiskSpaceLow, it)),
            kept_frames::unreleased(status, &metrics).map(|it| (ProblemKind::FramesUnreleased, it)),
            kept_frames::not_kept(&metrics).map(|it| (ProblemKind::FramesNotKept, it)),
            metrics.slow_disk.clone().map(|it| (ProblemKind::DiskSlow, it)),
            open_files(),
            metrics
                .shrink_failures
                .values()
                .next()
                .map(|it| (ProblemKind::ShrinkFailing, it.clone())),
            damage(&metrics),
            metrics.damage.failure.clone().map(|it| (ProblemKind::ScrubFailing, it)),
            subscriptions(&metrics),
            added_groups(status),
            offenders(status),
            slow_rounds(status),
            differing_validators(status),
            self.reports.overdue_backup(),
            self.unstarted.problem().map(|it| (ProblemKind::ServiceNotRunning, it)),
            self.administrators.problem(status, shards).map(|it| (ProblemKind::AccessOpen, it)),
            #[cfg(feature = "quic")]
            certificate(network.as_ref().map(|it| it.expiry), &self.reports),
            #[cfg(feature = "quic")]
            network.and_then(|network| Some((ProblemKind::NodeRunsTwice, network.duplicate?))),
            #[cfg(feature = "quic")]
            shards.and_then(stalled_clients),
        ];
        // Merge these with the failures that background tasks have reported, by kind.
        let mut found = self.reports.failures.lock().clone();
        found.extend(observed.into_iter().flatten());
        // If the node knows a remedy for corrupt data, its advice replaces the general one.
        let problem = |(kind, message): (ProblemKind, _)| {
            let mut problem = kind.problem(message);
            if let Some(advice) = metrics.damage.remedy.and_then(|it| kind.advice_for(it)) {
                problem.advice = advice.into();
            }
            problem
        };
        let mut found: Vec<_> = found.into_iter().map(problem).collect();
        found.sort_by_key(|problem| !problem.blocks_writes);
        found
    }
}

/// Reports the TLS certificate that expires first, among those whose renewal is overdue.
///
/// `expiry` covers the transport's certificate and its issuer. `reports` has those of the HTTP and
/// etcd ports.
#[cfg(feature = "quic")]
fn certificate(expiry: Option<quorate_transport_quic::Expiry>, reports: &Reports) -> Found {
    let (now, ports) = (SystemTime::now(), reports.port_certificates().clone());
    // Each candidate is (its description, its expiry, when to start warning).
    let of_transport = expiry.into_iter().flat_map(|it| {
        [
            ("of the node".into(), it.certificate, it.certificate_warning),
            ("of the secret or of the authority".into(), it.authority, it.authority_warning),
        ]
    });
    let of_ports =
        ports.into_iter().map(|(key, (end, warning))| (format!("in {key}"), end, warning));
    let overdue = of_transport.chain(of_ports).filter(|(.., warning)| now >= *warning);
    let (owner, end, _) = overdue.min_by_key(|(_, end, _)| *end)?;
    let left = end.duration_since(now).unwrap_or_default();
    let when = match left.as_secs() / (24 * 60 * 60) {
        _ if left.is_zero() => "has expired".into(),
        0 if left.as_secs() < 60 * 60 => "expires within an hour".into(),
        0 => "expires within a day".into(),
        days => format!("expires within {} days", days + 1),
    };
    let message = format!("the TLS certificate {owner} {when}");
    Some((ProblemKind::CertificateExpiring, message))
}

#[cfg(feature = "quic")]
impl quorate_client::ProblemSource for Problems {
    fn problems(&self) -> Vec<Problem> {
        self.find(&self.backend.status())
    }
}

fn unstorable(shards: &Shards) -> Found {
    let message = match &shards.unstorable_values()[..] {
        [] => return None,
        [only] => only.clone(),
        [first, others @ ..] => format!("{first}; neither can {} other values", others.len()),
    };
    Some((ProblemKind::ValueNotStorable, message))
}

fn moves(shards: &Shards) -> Found {
    let message = match shards.moving_count() {
        0 => return None,
        1 => "writes to a namespace wait for an unfinished move".into(),
        count => format!("writes to {count} namespaces wait for unfinished moves"),
    };
    Some((ProblemKind::MoveUnfinished, message))
}

fn state(limits: &[StateLimit]) -> Found {
    // A group has no limit until it has loaded its state.
    let shares = limits.iter().filter_map(|it| Some((percent(it.bytes, it.bytes_max)?, it.group)));
    let (share, group) = shares.max()?;
    let kind = match share {
        FULL_PERCENT.. => ProblemKind::StateFull,
        NEAR_PERCENT.. => ProblemKind::StateNearLimit,
        _ => return None,
    };
    Some((kind, format!("the state of {group} takes {share} % of its limit")))
}

#[cfg(feature = "quic")]
fn stalled_clients(shards: &Shards) -> Found {
    let accounts = shards.accountant::<quorate_client::account::Accounts>();
    Some((ProblemKind::ClientsStalled, accounts.recent_eviction()?))
}

fn sessions(status: &Status) -> Found {
    let fullest = status.groups.iter().max_by_key(|group| group.sessions)?;
    let kind = match percent(fullest.sessions, SESSIONS_MAX as u64)? {
        100.. => ProblemKind::SessionsFull,
        NEAR_PERCENT.. => ProblemKind::SessionsNearLimit,
        _ => return None,
    };
    Some((kind, format!("{} has {} of {SESSIONS_MAX} sessions", fullest.group, fullest.sessions)))
}

fn percent(used: u64, limit: u64) -> Option<u128> {
    (u128::from(used) * 100).checked_div(limit.into())
}

fn open_files() -> Found {
    let message = "the process cannot open a further file or connection";
    crate::open_files::are_exhausted().then(|| (ProblemKind::OpenFilesExhausted, message.into()))
}

fn damage(Metrics { damage, .. }: &Metrics) -> Found {
    let kind =
        if damage.is_unmended { ProblemKind::DataDamaged } else { ProblemKind::DamageMended };
    Some((kind, damage.last.clone()?))
}

fn subscriptions(metrics: &Metrics) -> Found {
    let message = match metrics.failed_subscriptions {
        0 => return None,
        1 => "a subscription has failed".into(),
        count => format!("{count} subscriptions have failed"),
    };
    Some((ProblemKind::SubscriptionFailed, message))
}

fn offenders(status: &Status) -> Found {
    let of_groups = status.groups.iter().filter_map(|group| group.voting.as_ref());
    let nodes: BTreeSet<_> = of_groups.flat_map(Voting::offenders).collect();
    let names = nodes.iter().map(ToString::to_string).reduce(|all, next| all + " and " + &next)?;
    Some((ProblemKind::ValidatorEquivocated, format!("{names} voted or proposed twice")))
}

fn slow_rounds(status: &Status) -> Found {
    let slow =
        status.groups.iter().find(|it| it.voting.as_ref().is_some_and(Voting::is_too_slow))?;
    Some((
        ProblemKind::RoundsTooSlow,
        format!("a proposal in {} did not arrive within timeout_max", slow.group),
    ))
}

fn differing_validators(status: &Status) -> Found {
    let mut groups = status.groups.iter().filter_map(|it| Some((it.group, it.voting.as_ref()?)));
    let (first, voting) = groups.next().filter(|_| status.members_may_lie())?;
    let (other, _) = groups.find(|(_, other)| !other.has_voters_of(voting))?;
    let message =
        format!("the validators, their power or their keys differ between {first} and {other}");
    Some((ProblemKind::ValidatorsDiffer, message))
}

fn added_groups(status: &Status) -> Found {
    let added = &status.groups[status.home_groups().len()..];
    let group = added.iter().find(|group| !group.has_joined())?.group;
    Some((ProblemKind::GroupNotJoined, format!("the node has not joined the added group {group}")))
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Durability, GroupId, GroupStatus, Health, NodeId, Role};

    use super::*;

    #[test]
    fn sessions_and_added_groups_become_problems() {
        let kind = |found: Found| found.map(|(kind, _)| kind);
        let mut status = Status::new(NodeId::new(1), "raft", Durability::Disk, Health::Ready);
        status.groups = [0, 1].map(|it| GroupStatus::new(GroupId::new(it), Role::Learner)).into();
        for (count, expected) in [
            (79_999, None),
            (99_999, Some(ProblemKind::SessionsNearLimit)),
            (100_000, Some(ProblemKind::SessionsFull)),
        ] {
            status.groups[1].sessions = count;
            assert_eq!(kind(sessions(&status)), expected);
        }

        assert_eq!(added_groups(&status), None);
        status.added_groups = 1;
        assert_eq!(kind(added_groups(&status)), Some(ProblemKind::GroupNotJoined));
    }
}
