//! The stages of a node's life cycle, which decide what its ports serve.
//!
//! ```text
//!   empty directory --> Waiting --> CatchingUp --> Serving --> Removed or Damaged
//!                          restart --> Resuming ------^
//! ```

use std::future::pending;
use std::time::Duration;

use quorate_replicator::Health;
use tokio::sync::watch;

/// A stage in the life cycle of a node. It decides which calls the node serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// The node waits for the leader to add it, and serves only probes.
    Waiting,
    /// The node may still lack access rules and revocations, and serves only probes.
    CatchingUp,
    /// The node has only the access rules from before its restart. It serves reads, and delays
    /// writes.
    Resuming,
    /// The node serves all calls. If it is to become a voter, it is ready only once it is one.
    Serving {
        /// Whether the node has yet to become a voter. Until then, the cluster tolerates one
        /// failure fewer than its size suggests.
        awaits_vote: bool,
    },
    /// The node is no longer a member. It serves no calls, because it would miss new revocations.
    Removed,
    /// The node has founded a second cluster by mistake, and serves no calls.
    Damaged,
}

impl Stage {
    /// Returns why the node is not ready. Unauthenticated clients can read this text.
    pub const fn reason(&self) -> Option<&'static str> {
        Some(match self {
            Self::Waiting => "this node is new, and waits for the leader to add it",
            Self::CatchingUp | Self::Resuming => "this node has not caught up with its cluster yet",
            Self::Serving { awaits_vote: true } => "this node has caught up, but does not vote yet",
            Self::Serving { awaits_vote: false } => return None,
            Self::Removed => {
                "this node was removed from the group; stop it once the removal has succeeded, or \
                 empty its data directory to join again"
            }
            Self::Damaged => {
                "this node has lost its data, and founded a second cluster beside the first; \
                 save what clients have written to it since, and empty its data directory"
            }
        })
    }

    /// Returns whether a call may run now.
    #[inline]
    pub const fn admits(&self, is_write: bool) -> bool {
        matches!((self, is_write), (Self::Serving { .. }, _) | (Self::Resuming, false))
    }

    /// Returns whether the node has stopped serving, so that calls should fail instead of waiting.
    /// A removed validator serves again if it is added back.
    pub const fn has_ended(&self) -> bool {
        matches!(self, Self::Removed | Self::Damaged)
    }
}

/// The stage of one node. Clones share it.
#[derive(Clone, Debug)]
pub struct LifeCycle(watch::Sender<Stage>);

impl Default for LifeCycle {
    fn default() -> Self {
        Self::new(Stage::Serving { awaits_vote: false })
    }
}

impl LifeCycle {
    /// Begins at `stage`.
    pub fn new(stage: Stage) -> Self {
        Self(watch::Sender::new(stage))
    }

    /// Returns the present stage.
    #[inline]
    pub fn stage(&self) -> Stage {
        *self.0.borrow()
    }

    /// Moves on to `stage`.
    pub fn enter(&self, stage: Stage) {
        self.0.send_if_modified(|now| std::mem::replace(now, stage) != stage);
    }

    /// Returns the health of the node, given that of its groups.
    pub fn health(&self, of_groups: Health) -> Health {
        let stage = self.stage();
        match (stage.reason(), of_groups) {
            (None, health) | (_, health @ (Health::Closed | Health::Faulted { .. })) => health,
            (Some(cause), _) if stage == Stage::Damaged => Health::Faulted { cause: cause.into() },
            // Prefer the groups' reason for waiting, which is more specific.
            (_, health)
                if health != Health::Ready && !matches!(stage, Stage::Waiting | Stage::Removed) =>
            {
                health
            }
            (Some(reason), _) => Health::Waiting { reason: reason.into() },
        }
    }

    /// Completes once the node is in a stage for which `fits` returns `true`.
    pub fn until<F: Fn(&Stage) -> bool>(&self, fits: F) -> impl Future<Output = ()> + use<F> {
        let mut stages = self.0.subscribe();
        async move {
            if stages.wait_for(fits).await.is_err() {
                pending().await
            }
        }
    }

    /// Waits until a call may run. The port must then check its client's certificate again.
    ///
    /// # Errors
    ///
    /// The reason why the node does not serve the call.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn admit(&self, is_write: bool, within: Duration) -> Result<(), &'static str> {
        let decided = self.until(move |stage| stage.admits(is_write) || stage.has_ended());
        let _ = tokio::time::timeout(within, decided).await;
        let stage = self.stage();
        stage.reason().filter(|_| !stage.admits(is_write)).map_or(Ok(()), Err)
    }
}
