//! Finds the conditions that an operator should act on.
//!
//! The thresholds are those of the alert rules in `deploy/monitoring`.

use std::time::Duration;

use quorate::status::Problem;
use quorate::{Health, NodeId};

use super::samples::Interval;
use super::text;
use super::timeline::{Kind, Timeline};
use crate::server::observation::Observation;

const LAG_BATCHES_MAX: u64 = 1000;
const FLUSH_SECONDS_MAX: f64 = 0.1;

/// How long an election or a crash is worth a notice.
const NOTICE_SHOWN: Duration = Duration::from_secs(300);

/// A condition, and the advice for it.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) problem: String,
    /// Text between backticks is a command.
    pub(super) advice: String,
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
    found.extend(observed.status.problems.iter().map(problem));
    found.extend(last_minute.and_then(slow_flushes));
    found.extend(last_minute.and_then(unsuccessful_proposals));
    found.extend(crash(observed, uptime));
    found.extend(election(timeline, uptime));
    found.sort_by_key(|finding| finding.severity);
    found
}

fn warning(problem: String, advice: &str) -> Finding {
    Finding { severity: Severity::Warning, problem, advice: advice.into() }
}

fn problem(Problem { blocks_writes, message, advice, .. }: &Problem) -> Finding {
    let (first, rest) = message.split_at_checked(1).unwrap_or(("", message));
    Finding {
        severity: if *blocks_writes { Severity::Critical } else { Severity::Warning },
        problem: format!("{}{rest}.", first.to_uppercase()),
        advice: advice.clone(),
    }
}

fn health(health: &Health) -> Option<Finding> {
    let advice = match health {
        Health::Ready => return None,
        Health::Waiting { .. } => {
            "A start or an election takes a few seconds. If this lasts, start the missing nodes, \
             and compare their views with `quorate status`."
        }
        Health::StorageFull => {
            "Enlarge the volume, or delete keys or other files; the node recovers by itself. Never \
             delete files in the data directory."
        }
        _ => "Read the log of the node, remove the cause, and start the node again.",
    };
    let problem = format!("This node is {health}.");
    Some(Finding { severity: Severity::Critical, problem, advice: advice.into() })
}

fn member(observed: &Observation, node: NodeId) -> Option<Finding> {
    if node != observed.status.node && !observed.is_alive(node) {
        return Some(warning(
            format!("{node} does not respond."),
            "The cluster tolerates fewer failures without it. Start the node, or check the \
             network. If its disk is lost, see “Replace a node” in docs/membership.md.",
        ));
    }
    let lag = observed.lag_of(node).filter(|lag| *lag > LAG_BATCHES_MAX)?;
    Some(warning(
        format!("{node} lags by {} batches.", text::count(lag)),
        "A node that has just started catches up by itself. Otherwise check its disk, its \
         processor and its network.",
    ))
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
        advice:
            "The node recovers by itself. If you did not stop it, read its log and that of the \
                 system; it may have run out of memory."
                .into(),
    })
}

fn election(timeline: &Timeline, uptime: Duration) -> Option<Finding> {
    let event = timeline.newest_first().find(|event| event.kind == Kind::Election)?;
    let ago = uptime.saturating_sub(event.at);
    (ago < NOTICE_SHOWN).then(|| Finding {
        severity: Severity::Notice,
        problem: format!("{} ago, {}", text::period(ago), event.text),
        advice: "An election needs no action. If elections repeat, look for a slow disk, a busy \
                 processor or packet loss."
            .into(),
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
        let disk = Problem::new("disk_space_low", "only 5 MiB are free on the disk".into(), "");
        observed.status.problems.push(disk);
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
