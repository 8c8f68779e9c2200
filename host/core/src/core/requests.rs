//! Calls from clients: proposals, reads, subscriptions and admin requests.
//!
//! The *core* is the replica of one group, without I/O. A *frame* is one proposed write.

use bytes::Bytes;
use quorate_driver_api::{Admin, Now, ProtocolVersion};
use quorate_replicator::{
    Accepted, AdminError, Consistency, Cursor, FrameId, MemberChange, Position, ProposeError,
    ReadError, Scope, SubscribeError,
};

use super::{HostCore, TAKING};
use crate::calls::reads::{ReadKind, Waiting};
use crate::calls::responders::{Answer, Responder, Responders};
use crate::effects::Effects;
use crate::frames::hashed_frame::HashedFrame;
use crate::kept::release::ReleaseRefusal;
use crate::legacy;
use crate::subscriptions::Retained;
use crate::subscriptions::output::SubscriptionId;

impl<C: Responders> HostCore<C> {
    /// Proposes one frame, to be answered by `deadline`.
    pub fn propose(
        &mut self,
        frame: HashedFrame,
        deadline: Now,
        responder: C::Propose,
        effects: &mut Effects<C>,
    ) {
        if let Err(error) = self.admits(std::slice::from_ref(&frame)) {
            return effects.answers.push(Answer::Propose(responder, Err(error)));
        }
        let responder = self.responders.insert(Responder::Propose(responder));
        self.pool.add_one(frame, responder, deadline);
        if self.state.is_lent() {
            self.pool.defer_check(self.admission.is_short_of_space(&self.state));
        }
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
            return effects.answers.push(Answer::ProposeMany(responder, Err(error)));
        }
        if frames.is_empty() {
            return effects.answers.push(Answer::ProposeMany(responder, Ok(Vec::new())));
        }
        let responder = self.responders.insert(Responder::ProposeMany(responder));
        self.pool.add_many(frames, responder, deadline);
        if self.state.is_lent() {
            self.pool.defer_check(self.admission.is_short_of_space(&self.state));
        }
    }

    /// Checks whether the core would admit all of `frames` now.
    ///
    /// # Errors
    ///
    /// Returns the error that proposing the frames would produce.
    pub fn admits(&self, frames: &[HashedFrame]) -> Result<(), ProposeError> {
        if let Some(stopped) = self.integrity.refusal() {
            // The replica is closed or has faulted. `false` says that no frame was submitted.
            return Err(stopped.propose_error(false));
        }
        // This node takes no writes while a member runs a build that is too old. That member could
        // stop at an operation that it does not know.
        if let Some(cause) = self.batcher.upgrade.hold.cause() {
            return Err(ProposeError::Unreachable { problem: cause.to_string() });
        }
        // `None` selects the undecided frames of local callers, not those forwarded by a peer.
        let (load, protocol) = (self.pool.load(None), self.agreed_protocol());
        self.admission.check_local(frames, load, &self.state, protocol)
    }

    /// Returns the protocol version that the group has, or rises to with its next batch.
    #[inline]
    pub fn agreed_protocol(&self) -> ProtocolVersion {
        self.batcher.upgrade.proposed(self.state.protocol(), self.engine.get())
    }

    /// Keeps this node from proposing a rise beyond `limit`. The core then needs a turn.
    pub const fn limit_protocol(&mut self, limit: ProtocolVersion) {
        self.batcher.upgrade.limit = limit;
    }

    /// Submits an admin request, to be answered by `deadline`.
    pub fn admin(
        &mut self,
        admin: Admin,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        if let Err(error) = self.check_admin(&admin) {
            return effects.answers.push(Answer::Admin(responder, Err(error)));
        }
        let responder = self.responders.insert(Responder::Admin(responder));
        self.admin.add(admin, deadline, responder, &mut self.responders.completed);
        self.responders.flush(&mut effects.answers);
    }

    fn check_admin(&self, admin: &Admin) -> Result<(), AdminError> {
        if let Some(stopped) = self.condition().stopped() {
            return Err(stopped.admin_error());
        }
        if let Admin::Change(change) = admin {
            self.integrity.check_member_change(change, &self.log)?;
            self.taken_at.map_or(Ok(()), |_| Err(AdminError::Refused { reason: TAKING.into() }))?;
        }
        // An older member would ignore the change, and then have another member list.
        if let Admin::Change(MemberChange::SetData { .. }) = admin
            && let Some(cause) = self.batcher.upgrade.hold.cause()
        {
            return Err(AdminError::Refused { reason: cause.to_string() });
        }
        Ok(())
    }

    /// Requests a stored checkpoint that covers all applied batches, to be answered by `deadline`.
    pub fn request_checkpoint(
        &mut self,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        let error = if let Some(stopped) = self.integrity.refusal() {
            stopped.admin_error()
        } else if !self.checkpoints.schedule.stores() {
            let reason = "durability is memory, so this node stores no checkpoints".into();
            AdminError::Refused { reason }
        } else {
            let responder = self.responders.insert(Responder::Admin(responder));
            return self.checkpoints.request(responder, self.state.applied(), deadline);
        };
        effects.answers.push(Answer::Admin(responder, Err(error)));
    }

    /// Checks whether the group would accept a [release](crate::release_payload), which deletes the
    /// frames kept for subscribers up to `position`.
    ///
    /// # Errors
    ///
    /// The applied history lacks the position, or the protocol version keeps no frames.
    pub fn check_release(&self, position: Position) -> Result<(), AdminError> {
        let checked = match legacy::lacks_kept_frames(self.agreed_protocol()) {
            true => Err(ReleaseRefusal::NotKeeping),
            false => self.state.check_release(position),
        };
        checked.map_err(|refusal| AdminError::Refused { reason: refusal.to_string() })
    }

    /// Reports the total time for which the computer has been
    /// [suspended](quorate_replicator::Clock::suspended). Call this before each read with bounded
    /// staleness, because `now` does not count that time.
    pub fn set_suspended(&mut self, now: Now, total: std::time::Duration) {
        self.reads.set_suspended(now, total);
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
            // During a halt, even a fresh state may be rewound to the last checkpoint, so the read
            // must wait.
            Consistency::Bounded(bound) if self.condition().is_halted() => (true, Some(bound)),
            Consistency::Bounded(bound) => (!self.reads.is_fresh(now, bound), Some(bound)),
            _ => (false, None),
        };
        match self.admit_read(waits) {
            Err(error) => effects.answers.push(Answer::Read(responder, Err(error))),
            Ok(()) if waits => {
                let responder = self.responders.insert(Responder::Read(responder));
                self.reads.add(Waiting { responder, deadline, kind: ReadKind::Barrier { bound } });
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
            return effects.answers.push(Answer::Decision(responder, Err(error)));
        }
        let responder = self.responders.insert(Responder::Decision(responder));
        self.reads.add(Waiting { responder, deadline, kind: ReadKind::Decision(id) });
    }

    /// Checks that the group is running, and that a waiting read stays within the limit.
    fn admit_read(&self, waits: bool) -> Result<(), ReadError> {
        match self.integrity.refusal() {
            Some(stopped) => Err(stopped.read_error()),
            None if waits => self.admission.check_read(self.reads.count()),
            None => Ok(()),
        }
    }

    /// Begins a subscription.
    pub fn subscribe(
        &mut self,
        scope: Scope,
        from: &Cursor,
        responder: C::Subscribe,
        effects: &mut Effects<C>,
    ) {
        self.subscribe_to((scope, false), from, responder, effects);
    }

    /// Like `subscribe`. `wanted` holds the scope, and the handler's
    /// [`needs_void_marks`](quorate_replicator::Handler::needs_void_marks).
    pub fn subscribe_to(
        &mut self,
        wanted: (Scope, bool),
        from: &Cursor,
        responder: C::Subscribe,
        effects: &mut Effects<C>,
    ) {
        effects.answers.push(Answer::Subscribe(responder, self.add_subscription(wanted, from)));
    }

    /// Returns the replies to the frames of a chunk, or `None` if they were read from the log,
    /// which has no replies.
    pub fn replies(&self, frames: &[Accepted]) -> Option<Vec<Bytes>> {
        self.subscriptions.replies(frames)
    }

    fn add_subscription(
        &mut self,
        wanted: (Scope, bool),
        from: &Cursor,
    ) -> Result<SubscriptionId, SubscribeError> {
        if let Some(stopped) = self.condition().stopped() {
            return Err(stopped.subscribe_error());
        }
        self.admission.check_subscription(self.subscriptions.len())?;
        let checkpoint = self.checkpoints.on_disk();
        let retained = Retained { state: &self.state, log: &self.log, checkpoint };
        self.subscriptions.add(wanted, from, &retained)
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
