//! Finds the problems that a round of introductions shows, and reports those that last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_raft::forming::Introduction;
use tokio::time::Instant;

use super::settings::Answers;
use crate::problem_kind::ProblemKind;
use crate::problems::Reports;

/// How long a condition must last before the node reports it as a problem.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(30);

pub(super) struct FormingProblems {
    pub(super) reports: Arc<Reports>,
    since: BTreeMap<ProblemKind, Instant>,
}

impl FormingProblems {
    pub(super) const fn new(reports: Arc<Reports>) -> Self {
        Self { reports, since: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, kind: ProblemKind, trouble: Option<String>) {
        let since = self.since.remove(&kind).unwrap_or_else(Instant::now);
        self.since.extend(trouble.as_ref().map(|_| (kind, since)));
        self.reports.set(kind, trouble.filter(|_| since.elapsed() >= GRACE_PERIOD));
    }
}

/// Returns what keeps this node from its role: the leader's note, or why it reaches no member.
pub(super) fn of_join(own: &Introduction, answers: &Answers) -> Option<String> {
    let note = answers.values().flatten().map(|it| &it.note).find(|note| !note.is_empty());
    let is_alone = own.is_waiting && answers.values().flatten().all(|it| it.members.is_empty());
    let error = answers.values().find_map(|it| it.as_ref().err()).filter(|_| is_alone);
    note.cloned().or_else(|| error.map(ToString::to_string))
}

/// Returns whether a new node or client would find this node's cluster at one of `addresses`.
fn is_found<'a>(
    own: &Introduction,
    answers: &Answers,
    addresses: impl IntoIterator<Item = &'a String>,
) -> bool {
    addresses.into_iter().any(|address| match answers.get(address) {
        Some(Ok(answer)) => !own.is_foreign_to(answer),
        _ => own.addresses.lists(address),
    })
}

pub(super) fn of_seeds(
    own: &Introduction,
    answers: &Answers,
    seeds: &BTreeSet<String>,
) -> Option<String> {
    let message = "no member is at an address of the founders or of cluster.join";
    (!own.is_waiting && !is_found(own, answers, seeds)).then(|| message.into())
}

/// Returns an address of this cluster at which a member of a separately founded cluster answers. A
/// test copy shares no address with this cluster, so it is not reported.
pub(super) fn rival<'a>(
    own: &Introduction,
    answers: &'a Answers,
    founders: &[String],
) -> Option<&'a str> {
    let is_shared = |address: &String| {
        own.address() != Some(address) && own.addresses.lists(address)
            || founders.contains(address) && is_found(own, answers, founders)
    };
    let is_foreign = |it: &Introduction| own.is_foreign_to(it) && !it.members.is_empty();
    answers
        .iter()
        .find(|(at, it)| it.as_ref().is_ok_and(is_foreign) && is_shared(at))
        .map(|it| it.0.as_str())
}
