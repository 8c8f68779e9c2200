//! The condition of a replica, and its transitions.
//!
//! ```text
//!  AwaitingSnapshot
//!         | Installed
//!         v              Differs                         Tie
//!      Serving <-------------------> Disputed(Open) -----------> Disputed(Tied)
//!       |   ^      Agrees (from both)        |                         |
//! Panic |   | Rewound                        +--- Panic, and back -----+
//!       v   |                                v    with Rewound
//!      Halted:  Holding <--> Refusing --> Skipping --> Rewinding
//!
//!      Serving, Disputed --Outvote--> Outvoted           any --Stop--> Stopped
//! ```
//!
//! | condition | applies batches | new calls | votes |
//! |---|---|---|---|
//! | `Serving` | yes | are served | yes |
//! | `AwaitingSnapshot` | no | wait | as the driver decides |
//! | `Disputed(Open)` | yes, but proposes none | wait | yes |
//! | `Disputed(Tied)` | yes, but proposes none | fail | yes |
//! | `Halted` | no | fail while `Refusing` or tied, and otherwise wait | yes |
//! | `Outvoted`, `Stopped` | no | fail | no |
//!
//! A local read never waits. A bounded read that is fresh enough waits only during a halt.

use quorate_driver_api::Now;
use quorate_replicator::GroupId;
use quorate_storage::Index;

use super::{FaultKind, Stopped};

/// Why a replica [awaits a snapshot](Condition::AwaitingSnapshot).
pub(crate) const STATE_LOST: &str = "the state was set aside or is behind the start of the log, \
     and waits for a snapshot; if none arrives, start the other nodes; if too few of them have \
     the state, restart those whose disks had a passing fault, or restore a backup";

#[derive(Debug)]
// A turn tests the variant many times, and a plain tag is the fastest to test.
#[repr(u8)]
pub(crate) enum Condition {
    Serving,
    /// The state is lost, so that only a snapshot can be applied.
    AwaitingSnapshot,
    /// A voter has another history at an index that no majority has confirmed.
    Disputed(Dispute),
    /// A step of the application has panicked. Any dispute is suspended until the state is rebuilt.
    Halted {
        phase: HaltPhase,
        dispute: Option<Dispute>,
    },
    /// A majority has another state at `index`. The replica stops in its next turn, because a stop
    /// would cancel the reports that the others need.
    Outvoted {
        index: Index,
        cause: String,
    },
    /// The replica does nothing until a restart. The status still shows what held `before`.
    Stopped {
        reason: Stopped,
        kind: FaultKind,
        before: Box<Self>,
    },
}

#[derive(Debug)]
pub(crate) enum Dispute {
    /// The dispute is recent, and the report of another voter may still resolve it.
    Open { since: Now },
    /// No history has found a majority in time.
    Tied { description: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HaltPhase {
    /// The members vote on the skip, and calls wait. A halt begins here. A node that starts with an
    /// approval stays here, so that it can open.
    Holding,
    /// The members vote on the skip, and calls fail.
    Refusing,
    /// The members have agreed. The rewind waits for the running checkpoint.
    Skipping,
    /// The shell rebuilds the state from before the panic.
    Rewinding,
}

/// A transition between conditions: one arrow in the diagram of this module.
#[derive(Debug)]
pub(super) enum Change {
    Installed,
    Differs(Now),
    Tie(String),
    Agrees,
    Panic,
    Phase(HaltPhase),
    Rewound,
    Outvote(Index, String),
    Stop(Stopped, FaultKind),
}

impl Condition {
    /// Returns the condition after `change`. A change that the diagram does not allow in the
    /// current condition has no effect.
    pub(super) fn after(self, change: Change) -> Self {
        let halted = |dispute| Self::Halted { phase: HaltPhase::Holding, dispute };
        match (self, change) {
            (stopped @ Self::Stopped { .. }, _) => stopped,
            (before, Change::Stop(reason, kind)) => {
                Self::Stopped { reason, kind, before: Box::new(before) }
            }
            (Self::AwaitingSnapshot, Change::Installed) => Self::Serving,
            (Self::Serving, Change::Differs(since)) => Self::Disputed(Dispute::Open { since }),
            (Self::Disputed(_), Change::Tie(description)) => {
                Self::Disputed(Dispute::Tied { description })
            }
            (Self::Disputed(_), Change::Agrees) => Self::Serving,
            (Self::Serving, Change::Panic) => halted(None),
            (Self::Disputed(dispute), Change::Panic) => halted(Some(dispute)),
            (Self::Halted { dispute, .. }, Change::Phase(phase)) => Self::Halted { phase, dispute },
            (Self::Halted { dispute, .. }, Change::Rewound) => {
                dispute.map_or(Self::Serving, Self::Disputed)
            }
            (Self::Serving | Self::Disputed(_), Change::Outvote(index, cause)) => {
                Self::Outvoted { index, cause }
            }
            (unchanged, _) => unchanged,
        }
    }

    /// Returns why the replica of `group` refuses calls, if it does.
    #[inline]
    pub(super) fn refusal(&self, group: GroupId) -> Option<Stopped> {
        if self.is_serving() { None } else { self.rare_refusal(group) }
    }

    #[cold]
    fn rare_refusal(&self, group: GroupId) -> Option<Stopped> {
        match self {
            Self::Stopped { reason, .. } => Some(reason.clone()),
            Self::Outvoted { cause, .. } => Some(Stopped::Faulted(cause.clone())),
            Self::Halted { phase: HaltPhase::Refusing, .. } => Some(Stopped::halted(group)),
            _ => self.tie().map(|description| Stopped::Faulted(description.into())),
        }
    }

    pub(crate) const fn is_serving(&self) -> bool {
        matches!(self, Self::Serving)
    }

    /// Returns whether a read that has waited for its index may now see the state.
    pub(crate) const fn passes_barriers(&self) -> bool {
        matches!(self, Self::Serving | Self::AwaitingSnapshot)
    }

    pub(crate) const fn awaits_snapshot(&self) -> bool {
        matches!(self, Self::AwaitingSnapshot)
    }

    pub(crate) const fn is_halted(&self) -> bool {
        matches!(self, Self::Halted { .. })
    }

    pub(crate) const fn is_outvoted(&self) -> bool {
        matches!(self, Self::Outvoted { .. })
    }

    pub(crate) const fn is_stopped(&self) -> bool {
        matches!(self, Self::Stopped { .. })
    }

    pub(crate) const fn stopped(&self) -> Option<&Stopped> {
        if let Self::Stopped { reason, .. } = self { Some(reason) } else { None }
    }

    /// Returns the kind and the cause, if a fault has stopped the replica.
    pub(crate) fn fault(&self) -> Option<(FaultKind, &str)> {
        match self {
            Self::Stopped { reason: Stopped::Faulted(cause), kind, .. } => Some((*kind, cause)),
            _ => None,
        }
    }

    /// Returns whether the replica serves nothing until an operator acts.
    #[inline]
    pub(crate) fn needs_operator(&self) -> bool {
        self.fault().is_some() || self.is_halted() || self.tie().is_some()
    }

    /// Returns the current condition or, if the replica has stopped, its condition before the stop.
    pub(crate) const fn before_stop(&self) -> &Self {
        if let Self::Stopped { before, .. } = self { before } else { self }
    }

    pub(super) const fn dispute(&self) -> Option<&Dispute> {
        match self {
            Self::Disputed(dispute) | Self::Halted { dispute: Some(dispute), .. } => Some(dispute),
            _ => None,
        }
    }

    /// Describes the tie, if there is one.
    #[inline]
    pub(super) fn tie(&self) -> Option<&str> {
        if let Dispute::Tied { description } = self.dispute()? { Some(description) } else { None }
    }
}
