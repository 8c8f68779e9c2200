//! Implements a release, which deletes the frames kept for subscribers up to a cursor. Each group
//! that the cursor names gets its own proposal.

use std::fmt::Display;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_host_core::release_payload;
use quorate_replicator::{
    AdminError, Backend as _, BackendExt as _, Consistency, Cursor, Position, Session, ShardKey,
};

use super::HostNode;
use crate::threads::command::ForGroup;

/// The reason for refusing a release on a node whose state machine keeps no frames.
const KEEPS_NONE: &str = "this node keeps no frames to release; only `Stateless` does, and other \
                          state machines trim their log by themselves";

impl HostNode {
    /// *Releases* the frames (writes) up to `cursor`: all nodes delete the copies that they keep
    /// for subscribers. This proposes one release to each affected group, and waits for the
    /// decisions.
    pub(super) async fn release_frames(
        &self,
        cursor: &Cursor,
        within: Duration,
    ) -> Result<(), AdminError> {
        let refused = |reason| AdminError::Refused { reason };
        if !self.keeps_frames {
            return Err(refused(KEEPS_NONE.into()));
        }
        cursor.positions().try_for_each(|position| self.existing(position.group).map(drop))?;
        let call @ (_, deadline) = self.begin_call(within);
        // Check all groups first, so that an invalid cursor releases nothing. A proposal is
        // addressed to a namespace (`shard`), so use one from each group.
        let shards = self.shard_of_each_group();
        let checks = shards.iter().map(|shard| self.checked_release(shard, cursor, call));
        let releases: Vec<_> = join_all(checks).await.into_iter().collect::<Result<_, _>>()?;

        // Propose the releases in a temporary session, which makes retries safe.
        let this = self.this.upgrade().expect("the caller has a reference");
        let session = Session::new(this).map_err(|error| refused(error.to_string()))?;
        let left = deadline.saturating_sub(self.clock.now());
        let propose = |(shard, position)| session.propose(shard, release_payload(position), left);
        let outcomes = join_all(releases.into_iter().flatten().map(propose)).await;
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop)).map_err(unfinished)
    }

    /// Checks the part of `cursor` for the group of `shard`. Returns `shard` and the position to
    /// release, or `None` if that group has nothing to release.
    ///
    /// `call` has the start time and the deadline of the call.
    async fn checked_release<'a>(
        &self,
        shard: &'a ShardKey,
        cursor: &Cursor,
        call @ (_, deadline): (Duration, Duration),
    ) -> Result<Option<(&'a ShardKey, Position)>, AdminError> {
        let group = self.group(shard);
        if cursor.position(group).is_none() && !cursor.is_from_now() {
            return Ok(None);
        }
        // Catch up first: the cursor may come from a subscriber on a node that is further ahead.
        let end = self.barrier(group, Consistency::Linearizable, call).await.map_err(unfinished)?;
        // A cursor that starts "from now" has no position, and releases everything up to the end.
        let position = cursor.position(group).unwrap_or(end);
        // Batches are numbered from 1, so no frame precedes this position.
        if position.index == 0 {
            return Ok(None);
        }
        let check = |responder| ForGroup::CheckRelease(position, responder);
        self.ask_group(group.number() as usize, deadline, check).await?;
        Ok(Some((shard, position)))
    }
}

/// Returns the error for a release that did not complete, and may have taken effect in part.
fn unfinished(cause: impl Display) -> AdminError {
    AdminError::Unfinished { reason: cause.to_string() }
}
