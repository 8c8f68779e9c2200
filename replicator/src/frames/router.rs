//! What a host needs to know about namespaces that move between groups.

use std::fmt;

use crate::limits::GROUPS_MAX;
use crate::{Consistency, Frame, GroupId, Position, ReadError, ShardKey, planted};

/// The most routes that one barrier tries. Each further one follows progress in some group, and a
/// route passes a group at most twice.
const ROUTES_MAX: u32 = 2 * GROUPS_MAX;

/// Locates moved namespaces in the applied state of all groups of a node.
///
/// A state machine whose namespaces can move [provides](crate::StateMachine::router) one. The host
/// calls it from any thread, also while batches are applied.
pub trait Router: fmt::Debug + Send + Sync + 'static {
    /// Sets the number of [home groups](GroupId::of). The host calls this once, before it applies
    /// anything.
    fn set_home_groups(&self, groups: u32);

    /// Returns where the namespace is, or `None` if its home group knows of no move.
    fn route(&self, shard: &ShardKey) -> Option<Route>;

    /// Returns whether `group` may decide `frame`, although it is not the frame's home group.
    ///
    /// Validators vote by this, so it must depend only on the frame and the state of `group`. Once
    /// true for a frame, it must stay true.
    fn admits(&self, group: GroupId, frame: &Frame) -> bool;

    /// Returns whether every group would reject `frame` now, because its namespace is moving.
    fn must_wait(&self, frame: &Frame) -> bool;

    /// Returns the index at which the namespace last left `group`, and its next group. Returns
    /// `None` if it never left, or left by index `after` and has returned.
    fn departure(&self, group: GroupId, shard: &ShardKey, after: u64) -> Option<(u64, GroupId)>;

    /// Returns whether `frame` moves its namespace out of the group that decided the frame. This
    /// detects moves before the [last one](Self::departure). The default returns `false`.
    fn is_departure(&self, frame: &Frame) -> bool {
        let _ = frame;
        false
    }

    /// Returns a namespace whose move some groups have applied further than others allow.
    ///
    /// That is normal while a node lags. But a cluster that continued from these states, as from a
    /// backup, would lose the namespace or serve it twice. Call this between batches.
    fn torn_move(&self) -> Option<ShardKey>;
}

/// Where a namespace is, according to the applied state of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a host must handle every case")]
pub enum Route {
    /// The group serves the namespace.
    Settled(GroupId),
    /// The namespace is being copied, and takes no writes.
    Moving {
        /// The group that has the complete state.
        from: GroupId,
        /// The group that decides when the move takes effect.
        to: GroupId,
    },
    /// This node must apply more of this group to find the namespace.
    Behind(GroupId),
}

/// For hosts: a [read barrier](crate::Backend::read_barrier) that follows moves.
///
/// `route` returns the namespace's current route, and `barrier` runs a barrier in one group. The
/// result is a position of the group that has the namespace.
///
/// # Errors
///
/// The first error of `barrier`.
///
/// # Cancel safety
///
/// Cancel safe if `barrier` is.
pub async fn routed_barrier<F: Future<Output = Result<Position, ReadError>>>(
    mut level: Consistency,
    route: impl Fn() -> Route,
    barrier: impl Fn(GroupId, Consistency) -> F,
) -> Result<Position, ReadError> {
    let mut expected = route();
    for _ in 0..ROUTES_MAX {
        let group = match expected {
            Route::Settled(group) => group,
            Route::Moving { from, to } => {
                // The old group learns later that the new one has taken over.
                let decider = to;
                planted!(ReadFromOldGroup, decider = from);
                barrier(decider, level).await?;
                from
            }
            Route::Behind(group) => {
                level = Consistency::Linearizable;
                group
            }
        };
        let position = barrier(group, level).await?;
        planted!(RouteNotConfirmed, return Ok(position));
        let found = route();
        if found == expected && !matches!(found, Route::Behind(_)) {
            return Ok(position);
        }
        expected = found;
    }
    Err(ReadError::Timeout)
}
