//! Replaces a leader that seems to have died, without waiting for the election timeout.
//!
//! A follower that suspects its leader stops ignoring requests for votes, and asks for pre-votes
//! itself. It wins only if a majority shares the suspicion, so a false one at a minority changes
//! nothing. It also asks the leader for a hello. A live leader then sends a heartbeat, which ends
//! the suspicion.
//!
//! Followers learn of a death at the same moment. To avoid a split vote, they begin in the order of
//! their raft ids, and each gives way to an earlier one that it would vote for.

use std::time::Duration;

use quorate_driver_api::Output;
use quorate_replicator::planted;

use crate::core::{Core, CoreMessage};
use crate::membership::RaftId;
use crate::timing::FAILOVER_TIMER;

/// Followers begin their pre-votes one after another, spaced by the election timeout divided by
/// this.
const STAGGERS_PER_TIMEOUT: u32 = 50;

/// The pauses between the attempts double, and together they last about one election timeout.
const ATTEMPTS_MAX: u32 = 6;

/// The early pre-votes of this node.
#[derive(Debug, Default)]
pub(crate) struct Failover(Option<Suspicion>);

#[derive(Clone, Copy, Debug)]
struct Suspicion {
    leader: RaftId,
    term: u64,
    attempts: u32,
}

impl Failover {
    /// Begins to replace the leader that `core` follows.
    pub(crate) fn suspect_leader(&mut self, core: &mut Core, out: &mut Output) {
        let Some(leader) = core.leader().filter(|_| !core.is_leader()) else { return };
        core.count_silence(core.timing().election_timeout);
        let successors = core.members().voters().map(|it| it.raft_id).filter(|it| *it != leader);
        let rank = successors.filter(|voter| *voter < core.id()).count();
        if core.is_voter() && core.removed_at().is_none() {
            self.0 = Some(Suspicion { leader, term: core.term(), attempts: 0 });
            match u32::try_from(rank).expect("a group has few members") {
                0 => self.attempt(core, out),
                rank => out.timers.push((FAILOVER_TIMER, Some(stagger(core) * rank))),
            }
        }
    }

    /// Asks for pre-votes, unless the group has a leader again. Call this at the timer.
    pub(crate) fn attempt(&mut self, core: &mut Core, out: &mut Output) {
        let Some(suspicion) = self.ongoing(core) else { return };
        planted!(HintTrusted, return core.campaign_without_pre_vote());
        core.campaign_with_pre_vote();
        suspicion.attempts += 1;
        if suspicion.attempts < ATTEMPTS_MAX {
            let pause = stagger(core) * (1 << (suspicion.attempts - 1));
            out.timers.push((FAILOVER_TIMER, Some(pause)));
        }
    }

    /// Ends the attempts if `message` asks for a pre-vote for a better candidate.
    pub(crate) fn give_way(&mut self, core: &mut Core, message: &CoreMessage) {
        if self.ongoing(core).is_some() && message.from < core.id() && core.would_support(message) {
            self.0 = None;
            core.withdraw_pre_vote();
        }
    }

    fn ongoing(&mut self, core: &Core) -> Option<&mut Suspicion> {
        self.0.take_if(|suspicion| {
            let is_led =
                core.leader().is_some_and(|it| it != suspicion.leader) || core.protects_leader();
            is_led || core.term() != suspicion.term
        });
        self.0.as_mut()
    }
}

fn stagger(core: &Core) -> Duration {
    core.timing().election_timeout / STAGGERS_PER_TIMEOUT
}
