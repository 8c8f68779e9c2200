//! Finds the conditions that an operator should act on.
//!
//! The thresholds are those of the alert rules in `deploy/monitoring`.

use std::time::{Duration, SystemTime};

use quorate::{Health, NodeId};

use super::samples::Interval;
use super::text;
use super::timeline::{Kind, Timeline};
use crate::observation::Observation;

const LAG_BATCHES_MAX: u64 = 1000;
const FLUSH_SECONDS_MAX: f64 = 0.1;
const DISK_FREE_BYTES_MIN: u64 = 1 << 30;
const STATE_SHARE_MAX: f64 = 0.8;
const CERTIFICATE_LEFT_MIN: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// How long an election or a crash is worth a notice.
const NOTICE_SHOWN: Duration = Duration::from_secs(300);

/// A condition, and the advice for it.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) problem: String,
    /// Text between backticks is a command.
    pub(super) advice: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Critical,
    Warning,
    Notice,
}

/// Returns the findings, the most severe first. `uptime` is the present on the timeline.
pub(super) fn findings(
    observed: &Observation,
    last_minute: Option<Interval<'_>>,
    timeline: &Timeline,
    uptime: Duration,
) -> Vec<Finding> {
    let mut found: Vec<_> = health(&observed.status.health).into_iter().collect();
    found.extend(observed.members().into_iter().filter_map(|node| member(observed, node)));
    found.extend([disk(observed), state(observed), certificate(observed)].into_iter().flatten());
    found.extend(last_minute.and_then(slow_flushes));
    found.extend(last_minute.and_then(unsuccessful_proposals));
    found.extend(crash(observed, uptime));
    found.extend(election(timeline, uptime));
    found.sort_by_key(|finding| finding.severity);
    found
}

const fn warning(problem: String, advice: &'static str) -> Finding {
    Finding { severity: Severity::Warning, problem, advice }
}

fn health(health: &Health) -> Option<Finding> {
    let advice = match health {
        Health::Ready => return None,
        Health::Waiting { .. } => {
            "A start or an election takes a few seconds. If this lasts, start the missing nodes, \
             and compare their views with `quorate status`."
        }
        Health::StorageFull => {
            "Enlarge the volume or delete other files; the node recovers by itself. Never delete \
             files in the data directory."
        }
        _ => "Read the log of the node, remove the cause, and start the node again.",
    };
    let problem = format!("This node is {health}.");
    Some(Finding { severity: Severity::Critical, problem, advice })
}

fn member(observed: &Observation, node: NodeId) -> Option<Finding> {
    if node != observed.status.node && !observed.is_alive(node) {
        return Some(warning(
            format!("{node} does not respond."),
            "The cluster tolerates fewer failures without it. Start the node, or check the \
             network. If its disk is lost, see “Replace a node” in docs/operating.md.",
        ));
    }
    let lag = observed.lag_of(node).filter(|lag| *lag > LAG_BATCHES_MAX)?;
    Some(warning(
        format!("{node} lags by {} batches.", text::count(lag)),
        "A node that has just started catches up by itself. Otherwise check its disk, its \
         processor and its network.",
    ))
}

fn disk(observed: &Observation) -> Option<Finding> {
    let free = observed.metrics.disk_free_bytes.filter(|free| *free < DISK_FREE_BYTES_MIN)?;
    Some(warning(
        format!("Only {} are free on the disk.", text::bytes(free)),
        "Enlarge the volume or delete other files. On a full disk, the node refuses writes.",
    ))
}

fn state(observed: &Observation) -> Option<Finding> {
    let mut limits = observed.state_limits.iter();
    let full = limits.find(|it| it.bytes as f64 > STATE_SHARE_MAX * it.bytes_max as f64)?;
    let (used, limit) = (text::bytes(full.bytes), text::bytes(full.bytes_max));
    Some(warning(
        format!("The state of {} takes {used} of its limit of {limit}.", full.group),
        "At the limit, the group refuses writes that add data. Delete keys, or raise the limit \
         with `quorate kv limit` if every node has the memory.",
    ))
}

fn certificate(observed: &Observation) -> Option<Finding> {
    let expiry = observed.quic.as_ref()?.expiry;
    let (whose, advice) = if expiry.certificate <= expiry.authority {
        ("this node", "Run `quorate certs renew`, copy the files to the node, and send it SIGHUP.")
    } else {
        ("the authority", "Replace the authority, as docs/transport.md describes.")
    };
    let when = match expiry.left(SystemTime::now()) {
        Duration::ZERO => "has expired".into(),
        left if left < CERTIFICATE_LEFT_MIN => format!("expires in {}", text::period(left)),
        _ => return None,
    };
    Some(warning(format!("The TLS certificate of {whose} {when}."), advice))
}

fn slow_flushes(last_minute: Interval<'_>) -> Option<Finding> {
    let slowest = last_minute.quantile(|metrics| &metrics.log_flushes, 0.99)?;
    (slowest > FLUSH_SECONDS_MAX).then(|| {
        warning(
            format!("The slowest 1 % of log flushes take {} or more.", text::latency(slowest)),
            "Every write waits for a flush. Check what else uses the disk, or use a faster one.",
        )
    })
}

fn unsuccessful_proposals(last_minute: Interval<'_>) -> Option<Finding> {
    let timeouts = last_minute.increase(|sample| sample.timeouts);
    let failed = last_minute.increase(|sample| sample.metrics.proposals_failed);
    (timeouts + failed > 0).then(|| {
        let timeouts = text::counted(timeouts, "proposal", "proposals");
        warning(
            format!("In the last minute, {timeouts} timed out and {} failed.", text::count(failed)),
            "Timeouts are normal during an election. Otherwise the node is overloaded, or clients \
             exceed a limit; their errors name it.",
        )
    })
}

fn crash(observed: &Observation, uptime: Duration) -> Option<Finding> {
    (observed.metrics.recovered_from_crash && uptime < NOTICE_SHOWN).then(|| Finding {
        severity: Severity::Notice,
        problem: format!(
            "{} ago, this node started again after a crash, a kill or a power loss.",
            text::period(uptime)
        ),
        advice: "The node recovers by itself. If you did not stop it, read its log and that of the \
                 system; it may have run out of memory.",
    })
}

fn election(timeline: &Timeline, uptime: Duration) -> Option<Finding> {
    let event = timeline.newest_first().find(|event| event.kind == Kind::Election)?;
    let ago = uptime.saturating_sub(event.at);
    (ago < NOTICE_SHOWN).then(|| Finding {
        severity: Severity::Notice,
        problem: format!("{} ago, {}", text::period(ago), event.text),
        advice: "An election needs no action. If elections repeat, look for a slow disk, a busy \
                 processor or packet loss.",
    })
}

#[cfg(test)]
mod tests {
    use super::super::samples::Samples;
    use super::*;

    #[test]
    fn findings_are_ordered_by_severity() {
        let (mut samples, mut timeline) = (Samples::default(), Timeline::default());
        let mut problems = |second, observed: &Observation| {
            let at = Duration::from_secs(second);
            samples.add(at, observed);
            timeline.observe(at, observed);
            let found = findings(observed, samples.last_minute(), &timeline, at);
            found.into_iter().map(|finding| finding.problem).collect::<Vec<_>>()
        };
        let mut observed = Observation::example(1);
        assert_eq!(problems(0, &observed), [""; 0]);

        observed.status.health = Health::Closed;
        observed.metrics.peers.remove(&NodeId::new(3));
        observed.metrics.recovered_from_crash = true;
        observed.metrics.disk_free_bytes = Some(5 << 20);
        observed.metrics.log_flushes.record(Duration::from_millis(200));
        let group = &mut observed.status.groups[0];
        (group.term, group.committed, group.timeouts) = (2, 1001, 1);
        assert_eq!(
            problems(1, &observed),
            [
                "This node is closed.",
                "n1 lags by 1,001 batches.",
                "n3 does not respond.",
                "Only 5 MiB are free on the disk.",
                "The slowest 1 % of log flushes take 261 ms or more.",
                "In the last minute, 1 proposal timed out and 0 failed.",
                "1 s ago, this node started again after a crash, a kill or a power loss.",
                "0 s ago, n2 regained the leadership in term 2.",
            ]
        );
    }
}
