//! Finds the group for a frame, a read or a subscription, also if its namespace has moved.

use std::sync::Arc;

use quorate_replicator::{Accepted, Frame, GroupId, OpenError, Route, Router, ShardKey};

use crate::HostConfig;

/// The home groups of a node, and the router of its state machine.
#[derive(Debug)]
pub(crate) struct Routing {
    pub(crate) home_groups: u32,
    /// `None` if no namespace can move: there is one group, or the state machine has no router.
    pub(crate) router: Option<Arc<dyn Router>>,
}

impl Routing {
    pub(crate) fn new(
        router: Option<Arc<dyn Router>>,
        config: &HostConfig,
    ) -> Result<Self, OpenError> {
        match &router {
            Some(router) => router.set_home_groups(config.groups),
            None if config.added_groups > 0 => {
                let problem = "the state machine cannot move namespaces, so an added group would \
                               stay empty; set added_groups = 0";
                return Err(OpenError::Config { problem: problem.into() });
            }
            None => {}
        }
        Ok(Self { home_groups: config.groups, router: router.filter(|_| config.all_groups() > 1) })
    }

    /// Returns the group that receives frames with this key. An addressed group may not exist.
    #[inline]
    pub(crate) fn destination(&self, shard: &ShardKey) -> GroupId {
        shard.destination(self.home_groups)
    }

    /// Returns where a namespace is, or `None` if this node knows of no move.
    #[inline]
    pub(crate) fn moved(&self, shard: &ShardKey) -> Option<Route> {
        self.router.as_ref()?.route(shard)
    }

    /// Returns where a namespace is.
    pub(crate) fn route(&self, shard: &ShardKey) -> Route {
        self.moved(shard).unwrap_or_else(|| Route::Settled(GroupId::of(shard, self.home_groups)))
    }

    /// Returns whether the destination of a frame may decide it.
    pub(crate) fn admits(&self, frame: &Frame) -> bool {
        let Some(group) = frame.shard.address() else { return true };
        group == GroupId::of(&frame.shard, self.home_groups)
            || self.router.as_ref().is_some_and(|router| router.admits(group, frame))
    }

    /// See [`Router::must_wait`].
    #[inline]
    pub(crate) fn must_wait(&self, frame: &Frame) -> bool {
        self.router.as_ref().is_some_and(|router| router.must_wait(frame))
    }

    /// Returns the end condition for a subscription to one namespace that begins after an index.
    pub(crate) fn departure(&self, shard: &ShardKey, after: u64) -> Option<Departure> {
        let (router, group) = (self.router.clone()?, self.destination(shard));
        Some(Departure { router, group, shard: shard.clone(), after })
    }
}

/// Ends a subscription to one namespace where the namespace leaves the group. The subscriber would
/// otherwise miss its later frames without notice.
#[derive(Debug)]
pub(crate) struct Departure {
    router: Arc<dyn Router>,
    group: GroupId,
    shard: ShardKey,
    /// The index at which the subscription began.
    after: u64,
}

impl Departure {
    /// Detects that the namespace has moved to another group, before the subscription began or
    /// within `frames`. Returns the index of the move, and the error for the subscriber.
    pub(crate) fn find(&self, frames: &[Accepted]) -> Option<(u64, String)> {
        let Self { router, group, shard, after } = self;
        let (last, to) = router.departure(*group, shard, *after)?;
        let leaves = |it: &&Accepted| it.position.index >= last || router.is_departure(&it.frame);
        let index = if last <= *after { last } else { frames.iter().find(leaves)?.position.index };
        let error = match index >= last {
            true => {
                format!("{shard} has moved from {group} to {to}; subscribe to it in that group")
            }
            false => format!(
                "{shard} has moved from {group} several times; subscribe to its organisation"
            ),
        };
        Some((index, error))
    }
}
