//! Decides which frames, reads and subscriptions a running group accepts.
//!
//! A *frame* is one write. A *session* numbers a writer's frames with serials, so that retries are
//! safe. The *host* is the replication layer around the state machine.

use quorate_driver_api::{DecodedBatch, ProtocolVersion};
use quorate_replicator::limits::{
    KEPT_IN_MEMORY_BYTES_MAX, PROPOSE_MANY_MAX, RUN_BYTES_MAX, RUN_FRAMES_MAX,
    RUN_SIGNATURE_BYTES_MAX,
};
use quorate_replicator::{
    Frame, FrameRole, GroupId, ProposeError, ReadError, Resource, SubscribeError,
};
use quorate_storage::Index;

use crate::config::CoreConfig;
use crate::frames::forwarding::HELD_BYTES_MAX;
use crate::frames::hashed_frame::{HashedFrame, cost};
use crate::frames::pool::Load;
use crate::peers::wire::Refusal;
use crate::state::GroupState;

#[derive(Debug)]
pub(crate) struct Admission {
    config: CoreConfig,
    is_storage_full: bool,
    /// Whether a full disk still takes the frames that its way out needs.
    pub(crate) allows_essential: bool,
}

impl Admission {
    pub(crate) const fn new(config: CoreConfig) -> Self {
        Self { config, is_storage_full: false, allows_essential: false }
    }

    /// Records whether the disk is too full for more frames. Returns whether that has changed.
    pub(crate) const fn set_storage_full(&mut self, is_full: bool) -> bool {
        std::mem::replace(&mut self.is_storage_full, is_full) != is_full
    }

    /// Checks whether the group takes the frames of a call made on this node.
    ///
    /// `load` is what all local callers already have in flight. `agreed` is the protocol version
    /// that the members have agreed on.
    #[inline]
    pub(crate) fn check_local(
        &self,
        frames: &[HashedFrame],
        load: Load,
        state: &GroupState,
        agreed: ProtocolVersion,
    ) -> Result<(), ProposeError> {
        self.check_limits(frames, load, self.config.bytes_in_flight_max)?;
        // The host itself handles the frames that open or close a session. The state machine never
        // sees them, so their payload would be lost.
        let mut session_frames = frames.iter().filter(|it| it.frame.role() != FrameRole::Mutation);
        if let Some(HashedFrame { frame, .. }) =
            session_frames.find(|it| !it.frame.payload.is_empty())
        {
            let serial = frame.id.serial;
            let reason = format!(
                "serial {serial} opens or closes a session, and takes no payload; number payloads \
                 from 1, or propose through `Replicator`"
            );
            return Err(ProposeError::Invalid { reason });
        }
        let frames = frames.iter().map(|hashed| &hashed.frame);
        self.check_against(frames, self.is_short_of_space(state), state, agreed)
    }

    /// The part of [`check_local`](Self::check_local) that needs the state machine and the
    /// sessions. `was_short` is whether the group was short of space when the frames arrived.
    #[inline]
    pub(crate) fn check_against<'a>(
        &self,
        frames: impl ExactSizeIterator<Item = &'a Frame> + Clone,
        was_short: bool,
        state: &GroupState,
        agreed: ProtocolVersion,
    ) -> Result<(), ProposeError> {
        // The check is repeated when a job returns the machine.
        if was_short && !state.is_lent() && self.lacks_space_for(frames.clone(), state) {
            return Err(ProposeError::StorageFull);
        }
        match frames.clone().find_map(|frame| state.refusal(frame, agreed)) {
            Some(reason) => Err(ProposeError::Invalid { reason }),
            None => self.check_session_capacity(frames, state),
        }
    }

    /// Returns the frames of a forward that enter the pool, given the `load` of their sender.
    ///
    /// Only the originating node validates frames against the state on admission. They are decided
    /// even if the state has changed since.
    pub(crate) fn admit_forwarded(
        &self,
        DecodedBatch { head, frames }: DecodedBatch,
        load: Load,
        state: &GroupState,
    ) -> Result<Vec<HashedFrame>, Refusal> {
        // Only a faulty node sends frames of another group. Refuse the rest of its stream too.
        if !frames.iter().all(|frame| self.serves(frame, state)) {
            return Err(Refusal::Gap);
        }
        let frames = needed(frames, head.witness.index, state);
        if self.lacks_space_for(frames.iter().map(|hashed| &hashed.frame), state) {
            return Err(Refusal::StorageFull);
        }
        match self.check_limits(&frames, load, self.config.bytes_in_flight_max.min(HELD_BYTES_MAX))
        {
            Ok(()) => Ok(frames),
            Err(ProposeError::Overloaded { resource, limit }) => {
                Err(Refusal::Overloaded(resource, limit))
            }
            Err(ProposeError::StorageFull) => Err(Refusal::StorageFull),
            Err(_) => Err(Refusal::Gap),
        }
    }

    /// Returns whether the genesis allows a frame in this group's log.
    pub(crate) fn allows(&self, frame: &Frame, state: &GroupState) -> bool {
        frame.payload.len() <= self.config.frame_bytes_max && self.serves(frame, state)
    }

    /// Checks that one more read may wait, given the number that already do.
    pub(crate) fn check_read(&self, waiting: usize) -> Result<(), ReadError> {
        if waiting >= self.config.reads_max {
            let limit = self.config.reads_max as u64;
            return Err(ReadError::Overloaded { resource: Resource::Reads, limit });
        }
        Ok(())
    }

    /// Checks that one more subscription may begin, given the number that exist.
    pub(crate) fn check_subscription(&self, existing: usize) -> Result<(), SubscribeError> {
        if existing >= self.config.subscriptions_max {
            let limit = self.config.subscriptions_max as u64;
            return Err(SubscribeError::Overloaded { resource: Resource::Subscriptions, limit });
        }
        Ok(())
    }

    /// Returns whether `frames` must be refused for lack of space. Essential frames, such as
    /// deletes, are taken even then.
    #[inline]
    fn lacks_space_for<'a>(
        &self,
        mut frames: impl Iterator<Item = &'a Frame>,
        state: &GroupState,
    ) -> bool {
        self.is_short_of_space(state) && !frames.all(|frame| state.is_essential(frame))
    }

    /// Returns whether the disk is full, or whether a node without a disk (`volatile`) has reached
    /// its memory limit for the frames that it keeps for subscribers.
    #[inline]
    pub(crate) fn is_short_of_space(&self, state: &GroupState) -> bool {
        self.is_storage_full
            || self.config.volatile && state.kept_bytes() >= KEPT_IN_MEMORY_BYTES_MAX
    }

    /// Checks the limits that apply to local and forwarded frames alike.
    #[inline]
    fn check_limits(
        &self,
        frames: &[HashedFrame],
        load: Load,
        bytes_max: usize,
    ) -> Result<(), ProposeError> {
        if self.is_storage_full && !self.allows_essential {
            return Err(ProposeError::StorageFull);
        }
        if frames.len() > PROPOSE_MANY_MAX {
            return Err(too_large("list of frames", frames.len(), PROPOSE_MANY_MAX));
        }
        if frames.iter().any(|hashed| hashed.frame.signed.is_some()) {
            check_signed_runs(frames)?;
        }
        let Load { frames: waiting, mut bytes } = load;
        for HashedFrame { frame, .. } in frames {
            let (size, limit) = (frame.payload.len(), self.config.frame_bytes_max);
            if size > limit {
                return Err(too_large("payload in bytes", size, limit));
            }
            if frame.settled > frame.id.serial {
                return Err(settles_itself(frame));
            }
            bytes += cost(frame);
        }
        if waiting + frames.len() > self.config.frames_in_flight_max {
            let limit = self.config.frames_in_flight_max as u64;
            return Err(ProposeError::Overloaded { resource: Resource::Frames, limit });
        }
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
    #[inline]
    fn check_session_capacity<'a>(
        &self,
        mut frames: impl ExactSizeIterator<Item = &'a Frame>,
        state: &GroupState,
    ) -> Result<(), ProposeError> {
        match frames.len() == 0 || frames.any(|frame| state.session_has_capacity(frame)) {
            true => Ok(()),
            false => Err(ProposeError::Overloaded {
                resource: Resource::Unsettled,
                limit: self.config.sessions.unsettled_max as u64,
            }),
        }
    }

    /// Returns whether a frame belongs to this group. Reads would never see a frame that the wrong
    /// group decided.
    fn serves(&self, frame: &Frame, state: &GroupState) -> bool {
        GroupId::of(&frame.shard, self.config.groups) == self.config.group
            || state.admits_moved(frame)
    }
}

#[cold]
fn too_large(what: &'static str, size: usize, limit: usize) -> ProposeError {
    ProposeError::TooLarge { what: what.into(), size, limit }
}

#[cold]
fn settles_itself(frame: &Frame) -> ProposeError {
    let reason = format!(
        "the frame settles serials below {}, including its own serial {}; settle only serials that \
         have been answered",
        frame.settled, frame.id.serial
    );
    ProposeError::Invalid { reason }
}

/// Checks that each signed run in `frames` is complete and fits in a batch.
fn check_signed_runs(frames: &[HashedFrame]) -> Result<(), ProposeError> {
    let invalid = |reason| Err(ProposeError::Invalid { reason });
    let mut rest = frames;
    while let Some(HashedFrame { frame: first, .. }) = rest.first() {
        let length = first.run();
        let Some((run, others)) = rest.split_at_checked(length) else {
            return invalid(format!(
                "the signature of {} covers {length} frames, but only {} were given; propose all \
                 frames of a signed run in one call",
                first.id,
                rest.len()
            ));
        };
        let signature = first.signed.as_ref().map_or(0, |signed| signed.size());
        if signature > RUN_SIGNATURE_BYTES_MAX {
            return invalid(format!(
                "the key and the signature of {} have {signature} bytes; the limit is \
                 {RUN_SIGNATURE_BYTES_MAX}",
                first.id
            ));
        }
        let bytes: usize = run.iter().map(|hashed| hashed.frame.cost()).sum();
        if length > 1 && (length > RUN_FRAMES_MAX || bytes > RUN_BYTES_MAX) {
            return invalid(format!(
                "the signature of {} covers {length} frames totalling {bytes} bytes; the limit is \
                 {RUN_FRAMES_MAX} frames and {RUN_BYTES_MAX} bytes",
                first.id
            ));
        }
        if let Some(within) = run.iter().skip(1).find(|hashed| hashed.frame.signed.is_some()) {
            return invalid(format!(
                "{} is signed but is already covered by another signature; signed runs must not \
                 overlap",
                within.frame.id
            ));
        }
        rest = others;
    }
    Ok(())
}

/// Returns the forwarded frames that are safe to decide, and that their sender needs.
///
/// The sender has yet to apply the batches from `unapplied` on, unless that is 0. It thus learns
/// the decisions in them without a second copy.
///
/// Harmful frames are dropped along with their signed run. Refusing them would make the sender
/// retransmit them forever, and block the frames behind them.
fn needed(frames: Vec<Frame>, unapplied: Index, state: &GroupState) -> Vec<HashedFrame> {
    let is_on_its_way = |hashed: &HashedFrame| {
        (1..=state.applied()).contains(&unapplied)
            && state.accepted_at(hashed.content()) >= Some(unapplied)
    };
    let mut needed: Vec<HashedFrame> = Vec::with_capacity(frames.len());
    let mut frames = frames.into_iter();
    while let Some(first) = frames.next() {
        let (begin, others) = (needed.len(), first.run() - 1);
        needed.push(HashedFrame::lazy(first));
        needed.extend(frames.by_ref().take(others).map(HashedFrame::lazy));
        let run = &needed[begin..];
        if run.iter().any(|it| state.is_harmful(&it.frame, false)) || run.iter().all(is_on_its_way)
        {
            needed.truncate(begin);
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{config, frame, state_at};

    fn forward(admission: &Admission, load: Load) -> Result<usize, Refusal> {
        let state = state_at(0);
        let head = quorate_driver_api::BatchHead {
            log_time: state.log_time(),
            witness: state.history_hash(),
        };
        admission
            .admit_forwarded(DecodedBatch { head, frames: vec![frame(1).frame] }, load, &state)
            .map(|it| it.len())
    }

    #[test]
    fn call_is_refused_unless_all_its_frames_fit() {
        let admission = Admission::new(CoreConfig { frames_in_flight_max: 3, ..config() });
        let check = |frames| {
            admission.check_local(
                &[frame(1), frame(2)],
                Load { frames, bytes: 0 },
                &state_at(0),
                ProtocolVersion::V1,
            )
        };
        assert_eq!(check(1), Ok(()));
        assert_eq!(
            check(2),
            Err(ProposeError::Overloaded { resource: Resource::Frames, limit: 3 })
        );
    }

    #[test]
    fn forwarding_node_may_hold_fewer_bytes_than_local_callers() {
        let (admission, load) =
            (Admission::new(config()), Load { frames: 1, bytes: HELD_BYTES_MAX });
        assert_eq!(
            admission.check_local(&[frame(1)], load, &state_at(0), ProtocolVersion::V1),
            Ok(())
        );
        let refusal = Refusal::Overloaded(Resource::Bytes, HELD_BYTES_MAX as u64);
        assert_eq!(forward(&admission, load), Err(refusal));
    }

    #[test]
    fn full_disk_refuses_frames_but_not_reads() {
        let mut admission = Admission::new(config());
        assert_eq!(forward(&admission, Load::default()), Ok(1));
        assert!(admission.set_storage_full(true) && !admission.set_storage_full(true));
        assert_eq!(forward(&admission, Load::default()), Err(Refusal::StorageFull));
        assert_eq!(admission.check_read(0), Ok(()));
    }
}
