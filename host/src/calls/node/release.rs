//! Proposes the release of kept frames to each group of a cursor.

use std::time::Duration;

use quorate_engine::release_payload;
use quorate_replicator::{
    AdminError, Backend as _, BackendExt as _, Consistency, Cursor, Error, ErrorKind, Session,
    ShardKey, join_unordered,
};

use super::HostNode;

const KEEPS_NONE: &str = "this node keeps no frames to release; only `Stateless` does, and other \
                          state machines trim their log by themselves";

impl HostNode {
    pub(super) async fn release_frames(
        &self,
        cursor: &Cursor,
        within: Duration,
    ) -> Result<(), AdminError> {
        let refused = |reason| AdminError::Refused { reason };
        if !self.keeps_frames {
            return Err(refused(KEEPS_NONE.into()));
        }
        cursor.positions().try_for_each(|it| self.existing(it.group).map(drop)).map_err(refused)?;
        let this = self.this.upgrade().expect("the caller has a reference");
        let session = Session::new(this).map_err(|error| refused(error.to_string()))?;
        let (call, shards) = (self.begin_call(within), self.shard_of_each_group());
        let releases = shards.iter().map(|shard| self.release_in(shard, cursor, &session, call));
        let outcomes = join_unordered(releases.collect()).await;
        outcomes.into_iter().collect::<Result<(), _>>().map_err(|error| match error.kind() {
            ErrorKind::Invalid => refused(error.to_string()),
            _ => AdminError::Unfinished { reason: error.to_string() },
        })
    }

    async fn release_in(
        &self,
        shard: &ShardKey,
        cursor: &Cursor,
        session: &Session,
        call @ (_, deadline): (Duration, Duration),
    ) -> Result<(), Error> {
        let group = self.group(shard);
        let position = match cursor.position(group) {
            Some(position) => position,
            None if cursor.is_from_now() => {
                self.barrier(group, Consistency::Linearizable, call).await?
            }
            None => return Ok(()),
        };
        if position.index > 0 {
            // The session opens first, so even a lagging node has then reached a valid position.
            let left = deadline.saturating_sub(self.clock.now());
            session.propose(shard, release_payload(position), left).await?;
        }
        Ok(())
    }
}
