//! Finds the id of the cluster's history, which is that of its first group.

use std::io;
use std::time::Duration;

use quorate_replicator::{
    Backend as _, BackendExt as _, Consistency, Decision, Frame, GroupId, HistoryId, ReadError,
    SessionId,
};

use super::HostNode;
use crate::threads::command::ForGroup;

const FIRST_GROUP: GroupId = GroupId::new(0);

/// The most frames to propose in order to get a history id. One may not suffice, because it may be
/// rejected.
const FRAMES_MAX: usize = 3;

impl HostNode {
    pub(super) async fn identify_history(&self, within: Duration) -> Result<HistoryId, ReadError> {
        let (began, deadline) = self.begin_call(within);
        let known = || self.read(FIRST_GROUP, deadline, ForGroup::HistoryId);
        if let Some(id) = known().await? {
            return Ok(id);
        }
        self.barrier(FIRST_GROUP, Consistency::Linearizable, (began, deadline)).await?;
        for _ in 0..FRAMES_MAX {
            if let Some(id) = known().await? {
                return Ok(id);
            }
            self.decide_any_frame(deadline).await?;
        }
        known().await?.ok_or(ReadError::NoHistoryId)
    }

    /// Opens and closes a session, which no state machine or subscriber sees.
    async fn decide_any_frame(&self, deadline: Duration) -> Result<(), ReadError> {
        let failed = |error: &dyn std::error::Error| ReadError::Unreachable {
            problem: format!(
                "{} cannot propose the first frame of the history: {error}",
                self.node
            ),
        };
        let (open, close) = self.session_frames().map_err(|error| failed(&error))?;
        let decision = self.propose(open, deadline.saturating_sub(self.clock.now())).await;
        match decision.map_err(|error| failed(&error))? {
            Decision::Accept(_) => self.end_session(close),
            Decision::Reject(_) => {}
            Decision::Timeout | Decision::Undecided => return Err(ReadError::Timeout),
        }
        Ok(())
    }

    /// Returns the frames that open and close a new session in the first group.
    fn session_frames(&self) -> io::Result<(Frame, Frame)> {
        let mut shards = self.shard_of_each_group().into_iter();
        let shard = shards.find(|it| self.group(it) == FIRST_GROUP).expect("each group has one");
        let signer = self.signer()?;
        let open = match &signer {
            Some(signer) => signer.open_session(&shard, &self.status())?,
            None => Frame::open_session(SessionId::random()?, shard.clone()),
        };
        let mut close = Frame::close_session(open.id.session, shard);
        if let Some(signer) = signer {
            signer.sign(std::slice::from_mut(&mut close))?;
        }
        Ok((open, close))
    }
}
