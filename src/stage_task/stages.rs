//! The transitions between the [stages](Stage) of a node, without clocks, tasks or files. A *stage*
//! decides which requests the node serves. *Progress* is how far this process has got since its
//! start.
//!
//! ```text
//!   progress:  Behind --CaughtUp--> CaughtUp --has its vote--> Settled        any --> Ended
//!   stage:     Waiting              Serving, but not ready     Serving        Removed
//!              CatchingUp                                      Removed        Damaged
//!              Resuming
//! ```
//!
//! Progress never goes back. The stage follows from it and from the last [`Observation`].

use quorate_client::Stage;

// The texts of the file `STAGE`. `CAUGHT_UP` is followed by the version of the access policy.
const NEW: &str = "new";
const CAUGHT_UP: &str = "caught-up ";
const REMOVED: &str = "removed";
const DAMAGED: &str = "damaged";

const READY: Stage = Stage::Serving { awaits_vote: false };

#[derive(Debug)]
pub(super) struct Stages {
    progress: StartProgress,
    /// The version of the policy in the last process that had caught up, if any had.
    known_policy: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartProgress {
    /// The node may lack rules and revocations from before its start.
    Behind,
    CaughtUp,
    /// The node has caught up, and has become a voter if it is meant to be one.
    Settled,
    Ended(End),
}

/// Why a node never serves again with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Removed,
    /// The node has founded a second cluster while the first one still exists.
    Damaged,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Observed(Observation),
    /// The node has the rules and revocations from before its start.
    CaughtUp(Observation),
    Ended(End),
}

/// What a node sees in its groups. The default is that of a healthy member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observation {
    /// Grows with each change of any group's access policy.
    pub(super) policy_version: u64,
    /// Whether the node has asked to join, and knows no member yet.
    pub(super) awaits_addition: bool,
    /// Whether all groups have halted.
    pub(super) is_halted: bool,
    /// Whether it is meant to vote in a group, but does not yet.
    pub(super) lacks_vote: bool,
    /// Whether it knows the members, and is none of them. A validator can be added again.
    pub(super) is_outsider: bool,
    /// Whether the engine knows that the node was removed for good.
    pub(super) is_removed: bool,
}

impl Stages {
    /// Resumes from the `stored` text. Earlier releases and restores store none. The node then
    /// counts as having caught up before if its data lists it as a member (`lists_node`).
    pub(super) fn new(stored: Option<&str>, lists_node: bool) -> Self {
        Self {
            progress: match stored {
                Some(REMOVED) => StartProgress::Ended(End::Removed),
                Some(DAMAGED) => StartProgress::Ended(End::Damaged),
                _ => StartProgress::Behind,
            },
            known_policy: match stored {
                Some(text) => text.strip_prefix(CAUGHT_UP).and_then(|it| it.parse().ok()),
                None => lists_node.then_some(0),
            },
        }
    }

    /// Returns whether a node can have stored `text`.
    pub(super) fn knows(text: &str) -> bool {
        [NEW, REMOVED, DAMAGED].contains(&text)
            || Self::new(Some(text), false).known_policy.is_some()
    }

    pub(super) fn is_settled(&self) -> bool {
        self.progress == StartProgress::Settled
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.progress, StartProgress::Ended(_))
    }

    /// Handles `event`, and returns the node's *stage*, which decides which requests it serves.
    ///
    /// The stage follows from the event and from `self.progress`, which says how far this process
    /// has got since its start. That goes from `Behind` over `CaughtUp` to `Settled` (the node has
    /// its role), and never back.
    pub(super) fn handle(&mut self, event: Event) -> Stage {
        let seen = match event {
            Event::Observed(seen) | Event::CaughtUp(seen) => seen,
            Event::Ended(_) => Observation::default(),
        };
        self.progress = match (self.progress, event) {
            (StartProgress::Ended(end), _) | (_, Event::Ended(end)) => StartProgress::Ended(end),
            _ if seen.is_removed => StartProgress::Ended(End::Removed),
            // Only the event `CaughtUp` ends `Behind`, and a settled node stays settled.
            (StartProgress::Behind, Event::Observed(_)) | (StartProgress::Settled, _) => {
                self.progress
            }
            // The node has caught up, but still waits to become a member or a voter.
            _ if seen.lacks_vote || seen.is_outsider => StartProgress::CaughtUp,
            _ => StartProgress::Settled,
        };
        // A restarted node must not serve under older access rules than it had before.
        // `known_policy` is the version of the rules that it had then, or `None` if it has never
        // caught up.
        let lacks_rules = self.known_policy.is_none_or(|known| seen.policy_version < known);
        match self.progress {
            StartProgress::Behind if lacks_rules && seen.awaits_addition => Stage::Waiting,
            StartProgress::Behind if lacks_rules => Stage::CatchingUp,
            // All groups have halted, for example after a panic. Admit requests anyway, so that
            // writes fail at once and name that cause.
            StartProgress::Behind if seen.is_halted => READY,
            StartProgress::Behind => Stage::Resuming,
            StartProgress::CaughtUp => Stage::Serving { awaits_vote: true },
            StartProgress::Settled if !seen.is_outsider => READY,
            StartProgress::Settled | StartProgress::Ended(End::Removed) => Stage::Removed,
            StartProgress::Ended(End::Damaged) => Stage::Damaged,
        }
    }

    /// Returns the text to store in `stage`, or `None` if the stored one must stay.
    pub(super) fn text(&self, stage: Stage, policy_version: u64) -> Option<String> {
        match (self.progress, stage) {
            (StartProgress::Ended(End::Damaged), _) => Some(DAMAGED.into()),
            (StartProgress::Ended(End::Removed), _) => Some(REMOVED.into()),
            (_, Stage::Serving { .. }) => Some(format!("{CAUGHT_UP}{policy_version}")),
            _ => self.known_policy.is_none().then(|| NEW.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Event::{CaughtUp, Ended, Observed};
    use super::*;

    const UNREADY: Stage = Stage::Serving { awaits_vote: true };

    fn usual() -> Observation {
        Observation { policy_version: 3, ..Observation::default() }
    }

    /// Each step has an event, the stage after it, and the text to store.
    #[track_caller]
    fn play(stored: Option<&str>, steps: &[(Event, Stage, Option<&str>)]) {
        let mut stages = Stages::new(stored, false);
        for (event, stage, text) in steps {
            assert_eq!(stages.handle(*event), *stage, "{event:?}");
            assert_eq!(stages.text(*stage, 3).as_deref(), *text, "{event:?}");
        }
    }

    #[test]
    fn joiner_serves_after_catching_up_and_is_ready_with_its_vote() {
        let learner = Observation { lacks_vote: true, ..usual() };
        let steps = [
            (
                Observed(Observation { awaits_addition: true, ..learner }),
                Stage::Waiting,
                Some("new"),
            ),
            (Observed(learner), Stage::CatchingUp, Some("new")),
            (CaughtUp(learner), UNREADY, Some("caught-up 3")),
            (Observed(usual()), READY, Some("caught-up 3")),
            (Observed(learner), READY, Some("caught-up 3")),
        ];
        play(None, &steps);
    }

    #[test]
    fn restarted_node_reads_once_it_has_the_rules_that_it_had() {
        let halted = Observation { is_halted: true, ..usual() };
        let steps = [
            (Observed(Observation { policy_version: 2, ..halted }), Stage::CatchingUp, None),
            (Observed(halted), READY, Some("caught-up 3")),
            (Observed(usual()), Stage::Resuming, None),
            (CaughtUp(usual()), READY, Some("caught-up 3")),
        ];
        play(Some("caught-up 3"), &steps);
    }

    #[test]
    fn listed_member_resumes_only_if_no_text_is_stored() {
        assert_eq!(Stages::new(None, true).handle(Observed(usual())), Stage::Resuming);
        for text in ["new", "caught-up x", ""] {
            assert_eq!(Stages::new(Some(text), true).handle(Observed(usual())), Stage::CatchingUp);
        }
    }

    #[test]
    fn validator_can_leave_and_return() {
        let outsider = Observation { is_outsider: true, ..usual() };
        let steps = [
            (CaughtUp(outsider), UNREADY, Some("caught-up 3")),
            (Observed(usual()), READY, Some("caught-up 3")),
            (Observed(outsider), Stage::Removed, None),
            (Observed(usual()), READY, Some("caught-up 3")),
        ];
        play(Some("caught-up 0"), &steps);
    }

    #[test]
    fn first_end_outlasts_all_events_and_a_restart() {
        for (end, stage, text) in [
            (Observed(Observation { is_removed: true, ..usual() }), Stage::Removed, "removed"),
            (Ended(End::Removed), Stage::Removed, "removed"),
            (Ended(End::Damaged), Stage::Damaged, "damaged"),
        ] {
            let events = [end, CaughtUp(usual()), Ended(End::Damaged), Ended(End::Removed)];
            let steps = events.map(|event| (event, stage, Some(text)));
            play(None, &steps);
            play(None, &[(CaughtUp(usual()), READY, Some("caught-up 3")), steps[0]]);
            play(Some(text), &steps[1..]);
        }
    }
}
