//! Client requests and their admission checks.

use quorate_driver_api::{Admin, Now};
use quorate_replicator::limits::{RUN_BYTES_MAX, RUN_FRAMES_MAX, RUN_SIGNATURE_BYTES_MAX};
use quorate_replicator::planted;
use quorate_replicator::{
    Consistency, Cursor, DecidedBatch, FrameId, NodeId, Position, ProposeError, ReadError,
    Resource, Scope, SubscribeError,
};
use quorate_storage::Index;

use super::{HostCore, Stopped};
use crate::effects::Effects;
use crate::forwarding;
use crate::hashed_frame::{HashedFrame, cost};
use crate::pool::Load;
use crate::proved::ProvedBatch;
use crate::reads::{ReadKind, Waiting};
use crate::responders::{Answer, Responders};
use crate::subscriptions::SubscriptionId;

/// Checks that each signed run in `frames` is complete and fits in a batch.
fn check_signed_runs(frames: &[HashedFrame]) -> Result<(), String> {
    let mut rest = frames;
    while let Some(HashedFrame { frame: first, .. }) = rest.first() {
        let length = first.run();
        let Some((run, others)) = rest.split_at_checked(length) else {
            return Err(format!(
                "the signature of {} covers {length} frames, but only {} were given; propose all \
                 frames of a signed run in one call",
                first.id,
                rest.len()
            ));
        };
        let signature = first.signed.as_ref().map_or(0, |signed| signed.size());
        if signature > RUN_SIGNATURE_BYTES_MAX {
            return Err(format!(
                "the key and the signature of {} have {signature} bytes; the limit is \
                 {RUN_SIGNATURE_BYTES_MAX}",
                first.id
            ));
        }
        let bytes: usize = run.iter().map(|hashed| hashed.frame.cost()).sum();
        if length > 1 && (length > RUN_FRAMES_MAX || bytes > RUN_BYTES_MAX) {
            return Err(format!(
                "the signature of {} covers {length} frames totalling {bytes} bytes; the limit is \
                 {RUN_FRAMES_MAX} frames and {RUN_BYTES_MAX} bytes",
                first.id
            ));
        }
        if let Some(within) = run.iter().skip(1).find(|hashed| hashed.frame.signed.is_some()) {
            return Err(format!(
                "{} is signed but is already covered by another signature; signed runs must not \
                 overlap",
                within.frame.id
            ));
        }
        rest = others;
    }
    Ok(())
}

impl<C: Responders> HostCore<C> {
    /// Proposes one frame, to be answered by `deadline`.
    pub fn propose(
        &mut self,
        frame: HashedFrame,
        deadline: Now,
        responder: C::Propose,
        effects: &mut Effects<C>,
    ) {
        let frames = std::slice::from_ref(&frame);
        if let Err(error) = self.admits(frames) {
            effects.answers.push(Answer::Propose(responder, Err(error)));
            return;
        }
        let call = self.pool.calls.one(responder, deadline);
        self.pool.add(frame, call, 0);
    }

    /// Proposes several frames in their order; admits all or none, and answers by `deadline`.
    pub fn propose_many(
        &mut self,
        frames: Vec<HashedFrame>,
        deadline: Now,
        responder: C::ProposeMany,
        effects: &mut Effects<C>,
    ) {
        if let Err(error) = self.admits(&frames) {
            effects.answers.push(Answer::ProposeMany(responder, Err(error)));
            return;
        }
        if frames.is_empty() {
            effects.answers.push(Answer::ProposeMany(responder, Ok(Vec::new())));
            return;
        }
        let call = self.pool.calls.many(responder, frames.len(), deadline);
        for (slot, frame) in (0..).zip(frames) {
            self.pool.add(frame, call, slot);
        }
    }

    /// Submits an admin request, to be answered by `deadline`.
    pub fn admin(
        &mut self,
        admin: Admin,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        let added = match &self.stopped {
            Some(stopped) => Err((responder, stopped.as_admin_error())),
            None => self.admin_requests.add(admin, deadline, responder),
        };
        if let Err((responder, error)) = added {
            effects.answers.push(Answer::Admin(responder, Err(error)));
        }
    }

    /// Checks whether the core would admit all of `frames` now.
    ///
    /// # Errors
    ///
    /// Returns the error that proposing the frames would produce.
    pub fn admits(&self, frames: &[HashedFrame]) -> Result<(), ProposeError> {
        self.check_capacity(frames, None)?;
        match frames.iter().find_map(|hashed| self.state.refusal(&hashed.frame)) {
            Some(reason) => Err(ProposeError::Invalid { reason }),
            None => self.check_session_capacity(frames),
        }
    }

    /// Checks that the pool can accept `frames`. `from` is the node that forwarded them, if any.
    ///
    /// Only the originating node validates frames against the state on admission. They are decided
    /// even if the state has changed since.
    pub(super) fn check_capacity(
        &self,
        frames: &[HashedFrame],
        from: Option<NodeId>,
    ) -> Result<(), ProposeError> {
        match &self.stopped {
            Some(Stopped::Closed) => return Err(ProposeError::Closed { submitted: false }),
            Some(Stopped::Faulted(cause)) => {
                return Err(ProposeError::Faulted { cause: cause.clone(), submitted: false });
            }
            None => {}
        }
        if self.storage_full {
            return Err(ProposeError::StorageFull);
        }
        let many = quorate_replicator::limits::PROPOSE_MANY_MAX;
        if frames.len() > many {
            return Err(ProposeError::TooLarge {
                what: "list of frames".into(),
                size: frames.len(),
                limit: many,
            });
        }
        if let Err(reason) = check_signed_runs(frames) {
            return Err(ProposeError::Invalid { reason });
        }
        let Load { frames: waiting, mut bytes } = self.pool.load(from);
        for HashedFrame { frame, .. } in frames {
            let (size, limit) = (frame.payload.len(), self.config.frame_bytes_max);
            if size > limit {
                return Err(ProposeError::TooLarge {
                    what: "payload in bytes".into(),
                    size,
                    limit,
                });
            }
            if frame.settled > frame.id.serial {
                return Err(ProposeError::Invalid {
                    reason: format!(
                        "the frame settles serials below {}, including its own serial {}; settle \
                         only serials that have been answered",
                        frame.settled, frame.id.serial
                    ),
                });
            }
            bytes += cost(frame);
        }
        if waiting + frames.len() > self.config.frames_in_flight_max {
            let limit = self.config.frames_in_flight_max as u64;
            return Err(ProposeError::Overloaded { resource: Resource::Frames, limit });
        }
        let bytes_max = match from {
            None => self.config.bytes_in_flight_max,
            Some(_) => self.config.bytes_in_flight_max.min(forwarding::HELD_BYTES_MAX),
        };
        if bytes > bytes_max {
            let limit = bytes_max as u64;
            return Err(ProposeError::Overloaded { resource: Resource::Bytes, limit });
        }
        Ok(())
    }

    /// Checks against the local session table that at least one frame fits in its session.
    ///
    /// The oldest open serial of a session always fits, even within a list. The check runs on
    /// admission, because a frame can no longer be refused once it is forwarded.
    fn check_session_capacity(&self, frames: &[HashedFrame]) -> Result<(), ProposeError> {
        let takes = |hashed: &HashedFrame| self.state.session_has_capacity(&hashed.frame);
        match frames.is_empty() || frames.iter().any(takes) {
            true => Ok(()),
            false => Err(ProposeError::Overloaded {
                resource: Resource::Unsettled,
                limit: self.config.sessions.unsettled_max as u64,
            }),
        }
    }

    /// Requests a read barrier.
    pub fn read(
        &mut self,
        now: Now,
        level: Consistency,
        deadline: Now,
        responder: C::Read,
        effects: &mut Effects<C>,
    ) {
        let (waits, bound) = match level {
            Consistency::Linearizable => (true, None),
            Consistency::Bounded(bound) => (!self.reads.is_fresh(now, bound), Some(bound)),
            _ => (false, None),
        };
        match self.admit_read(waits) {
            Err(error) => effects.answers.push(Answer::Read(responder, Err(error))),
            Ok(()) if waits => {
                self.reads.add(Waiting { deadline, what: ReadKind::Barrier(responder), bound });
            }
            Ok(()) => effects.answers.push(Answer::Read(responder, Ok(self.state.position()))),
        }
    }

    /// Requests the decision on a frame.
    pub fn decision(
        &mut self,
        id: FrameId,
        deadline: Now,
        responder: C::Decision,
        effects: &mut Effects<C>,
    ) {
        if let Err(error) = self.admit_read(true) {
            effects.answers.push(Answer::Decision(responder, Err(error)));
            return;
        }
        self.reads.add(Waiting { deadline, what: ReadKind::Decision(id, responder), bound: None });
    }

    /// Checks that the group is running, and that a waiting read stays within the limit.
    fn admit_read(&self, waits: bool) -> Result<(), ReadError> {
        match &self.stopped {
            Some(Stopped::Closed) => return Err(ReadError::Closed),
            Some(Stopped::Faulted(cause)) => {
                return Err(ReadError::Faulted { cause: cause.clone() });
            }
            None => {}
        }
        if waits && self.reads.count() >= self.config.reads_max {
            let limit = self.config.reads_max as u64;
            return Err(ReadError::Overloaded { resource: Resource::Reads, limit });
        }
        Ok(())
    }

    /// Looks up the batch decided at `index`, with its proof.
    pub fn decided(&self, index: Index) -> ProvedBatch {
        let applied = self.state.applied();
        if index == 0 || index > applied {
            return ProvedBatch::Nothing(format!(
                "index {index} is not decided, as far as this node knows; it has applied {applied}"
            ));
        }
        if let Some(batch) = self.proved.get(index) {
            return ProvedBatch::Here(batch);
        }
        if index < self.log_first {
            return ProvedBatch::Nothing(format!(
                "index {index} is no longer in the log of this node, which begins at {}",
                self.log_first
            ));
        }
        ProvedBatch::InLog
    }

    /// Returns the result of [`Engine::member_batches`](quorate_driver_api::Engine::member_batches).
    pub fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        self.engine.member_batches(after)
    }

    /// Begins a subscription.
    pub fn subscribe(
        &mut self,
        scope: Scope,
        from: &Cursor,
        responder: C::Subscribe,
        effects: &mut Effects<C>,
    ) {
        let begun =
            self.admit_subscription(from).map(|cursor| self.subscriptions.add(scope, cursor));
        effects.answers.push(Answer::Subscribe(responder, begun));
    }

    pub(super) fn admit_subscription(&self, from: &Cursor) -> Result<(Index, u32), SubscribeError> {
        match &self.stopped {
            Some(Stopped::Closed) => return Err(SubscribeError::Closed),
            Some(Stopped::Faulted(cause)) => {
                return Err(SubscribeError::Faulted { cause: cause.clone() });
            }
            None => {}
        }
        if self.subscriptions.len() >= self.config.subscriptions_max {
            let limit = self.config.subscriptions_max as u64;
            return Err(SubscribeError::Overloaded { resource: Resource::Subscriptions, limit });
        }
        let reached = self.state.position();
        let cursor = match from.position(self.config.group) {
            None if from.is_from_now() => (reached.index, u32::MAX),
            None => (0, u32::MAX),
            Some(asked) if (asked.epoch, asked.index) > (reached.epoch, reached.index) => {
                return Err(SubscribeError::Ahead { asked, reached });
            }
            Some(asked) if asked.epoch < reached.epoch => {
                self.state.resume_point(asked).ok_or_else(|| self.compacted())?
            }
            Some(asked) => (asked.index, asked.slot),
        };
        planted!(GivenAgain, cursor = (cursor.0.saturating_sub(1), cursor.1));
        let first_wanted = if cursor.1 == u32::MAX { cursor.0 + 1 } else { cursor.0 };
        if first_wanted < self.log_first && first_wanted <= reached.index {
            return Err(self.compacted());
        }
        Ok(cursor)
    }

    fn compacted(&self) -> SubscribeError {
        let (oldest, snapshot) = self.oldest_readable();
        SubscribeError::Compacted { oldest, snapshot }
    }

    pub(super) fn oldest_readable(&self) -> (Position, Option<Position>) {
        let stored = self.compaction.stored();
        let snapshot = (self.compaction.stores() && stored > 0)
            .then(|| self.state.position_of(stored, u32::MAX));
        let first = self.log_first;
        planted!(SentOnTooFar, first = first.max(stored));
        (self.state.position_of(first, 0), snapshot)
    }

    /// Reports that a subscriber has handled its chunk and is ready for the next.
    pub fn handled(&mut self, id: SubscriptionId) {
        self.subscriptions.handled(id);
    }

    /// Cancels a subscription.
    pub fn unsubscribe(&mut self, id: SubscriptionId) {
        self.subscriptions.remove(id);
    }
}
