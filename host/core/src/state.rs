//! Replicated state of one group: the state machine and all other data that must be equal on all
//! nodes.
//!
//! A frame is one write. Its *slot* is its number in its batch, and its *place* is the batch index
//! with the slot. The *epoch* rises with each driver switch or restore. The *timeline* changes when
//! writes may have been lost. The *history hash* is a running hash of all outcomes, which nodes
//! compare.

pub(crate) mod apply;
mod commit;
mod departing;
pub(crate) mod frame_outcome;
pub(crate) mod history;
mod in_timeline;
mod keeping;
mod loan;
pub(crate) mod omissions;
mod origin;
pub(crate) mod other_outcomes;
mod recording;
pub(crate) mod results;
pub(crate) mod sessions;
pub(crate) mod skip;
mod skipping;

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use quorate_driver_api::{HistoryHash, ProtocolVersion, msgpack};
use quorate_replicator::support::own_disk::MACHINE_KEY;
use quorate_replicator::{
    Batch, BatchFrame, CheckpointPairs, Commit, Decision, Frame, FrameId, FrameRole, GroupId,
    HistoryId, LogTime, Moved, Outcomes, Position, ProposeError, Reply, RestoreError, StateMachine,
    Timeline, planted,
};
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use self::in_timeline::InTimeline;
use crate::checkpoints::compaction::{Extent, Piece};
use crate::checkpoints::local_metadata::{LocalMetadata, decode_omissions};
use crate::frames::content::{Content, PayloadHash};
use crate::frames::hashed_frame::HashedFrame;
use crate::kept::{KeptFrames, MARKER_KEY, Marker, PAGE_KEY, Place};
use crate::legacy;
use crate::panics::catch_panic;
use crate::start::StoredCheckpoint;
use crate::state::frame_outcome::FrameOutcome;
use crate::state::history::History;
use crate::state::sessions::{Lookup, SessionLimits, Sessions};
use crate::state::skip::{SKIPPED, Skip};

/// The epoch of a group that was never switched or restored.
pub(crate) const FIRST_EPOCH: u32 = 1;
/// The epochs of a forked timeline begin at the number of seconds between this time, the beginning
/// of 2026, and the fork.
const EPOCHS_SINCE: Duration = Duration::from_secs(1_767_225_600);
/// Prefix of session keys in a checkpoint. It is stored, so it must not change.
const SESSION_KEY: u8 = b's';
/// The number of earlier epochs whose end index is remembered.
const ENDED_MAX: usize = 16;
/// The version of [`StateMetadata`] is the group's protocol version plus this. A program therefore
/// refuses the checkpoints of a protocol version that it does not know.
const METADATA_VERSION_OFFSET: u8 = 2;

/// Replicated state of one group. The result of applying a batch depends only on the previous state
/// and the batch.
#[derive(Debug)]
pub(crate) struct GroupState {
    group: GroupId,
    protocol: ProtocolVersion,
    epoch: u32,
    /// The start of the current epoch, or `None` in the first epoch.
    began: Option<EpochTransition>,
    timeline: Timeline,
    /// Identifies the sequence of frames in which a subscriber's cursor is valid.
    /// Taken from the history hash after the timeline's first frames under protocol version 6.
    history_id: Option<HistoryId>,
    machine: Box<dyn StateMachine>,
    /// The state before the first batch.
    origin: origin::Origin,
    /// The writers' sessions, which ensure that a repeated frame is applied only once.
    sessions: Sessions,
    /// The replicated clock, as of the last batch.
    log_time: LogTime,
    /// Total size of all batches since the group was founded.
    bytes: u64,
    history: History,
    /// The index and slot of the last accepted frame; zeros before the first.
    accepted: (Index, u32),
    /// Whether the state machine asks for `kept`, or a restored checkpoint has kept frames.
    keeps_frames: bool,
    /// The accepted frames that checkpoints keep for subscribers. `None` unless the state machine
    /// asks for that, and the protocol version supports it.
    kept: Option<Box<KeptFrames>>,
    /// Slots of retained batches whose frames were not accepted in that slot. Subscribers that read
    /// the log omit them, and so see each accepted frame once. Most batches have none. Like log
    /// retention, this is node-local.
    omissions: BTreeMap<Index, Vec<u32>>,
    /// What the state machine has reported for the accepted frames of the last batch.
    outcomes: Outcomes,
    /// For each frame of the last batch, whether it was accepted, and if not, why.
    frame_outcomes: Vec<(FrameId, PayloadHash, FrameOutcome)>,
    /// The empty buffer for the accepted frames of the next batch.
    spare: Vec<BatchFrame>,
    /// If the machine has a database: the trimmed batches whose omissions are still recorded there.
    stale_omissions: Option<Vec<Index>>,
    /// The number of sessions, while `sessions` and `machine` are lent to a job on another thread.
    lent_sessions: Option<usize>,
    /// The last index at which this node's history hash is confirmed. Each batch carries a hash
    /// from its proposer, and this advances when that hash equals the local one.
    witnessed: Index,
    /// The calls of application code that the group leaves out, because they have panicked.
    pub(crate) skipped_steps: Vec<Skip>,
    /// Set if a recovery has changed the outcomes from this index on. The history hashes in the log
    /// then no longer match, and that is not an error.
    pub(crate) forked_at: Option<Index>,
    /// The first index at which this node computed another history hash than the recorded one, and
    /// whether to continue anyway, as a recovery does.
    pub(crate) departure: other_outcomes::Departure,
    /// A node without peers saves the values that its commands compute, so that a restart with
    /// changed code gets the same values. This tracks what it has saved.
    pub(crate) recorder: results::Recorder,
}

/// The result of applying a batch.
#[derive(Debug)]
pub(crate) struct AppliedBatch {
    /// The accepted mutations.
    pub(crate) accepted: Vec<BatchFrame>,
    /// The other frames, in order.
    pub(crate) omitted: Vec<Frame>,
    /// The number of rejected frames.
    pub(crate) rejected: u64,
}

/// Group metadata that a checkpoint stores in addition to its pairs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateMetadata {
    version: u8,
    pub(crate) epoch: u32,
    log_time: u64,
    accepted: (Index, u32),
    began: Option<EpochTransition>,
    bytes: u64,
    /// Absent in the first timeline, as in all checkpoints before protocol version 4, unless the
    /// next field is present: the encoding has no field names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeline: Option<Timeline>,
    /// Absent in all checkpoints before protocol version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history_id: Option<HistoryId>,
}

/// The transition from the previous epoch to the current one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochTransition {
    /// The first index of the epoch, which holds no frames.
    pub(crate) index: Index,
    /// The index and slot of the last frame accepted before this epoch.
    accepted: (Index, u32),
    /// The most recent earlier epochs, each with its end index. All nodes had the same history
    /// below that index.
    ended: Vec<(u32, Index)>,
}

/// Returns the position of a stored checkpoint, which follows every frame of its last batch.
///
/// # Errors
///
/// `metadata` is not valid host metadata of a checkpoint.
pub fn checkpoint_position(
    group: GroupId,
    index: Index,
    metadata: &[u8],
) -> Result<Position, RestoreError> {
    let (_, metadata) = decode_metadata(metadata)?;
    Ok(Position { group, epoch: metadata.epoch, index, slot: u32::MAX })
}

/// Returns the protocol version of a checkpoint with this metadata.
pub(crate) fn checkpoint_protocol(metadata: &[u8]) -> Result<ProtocolVersion, RestoreError> {
    Ok(decode_metadata(metadata)?.0)
}

/// Returns the index and slot of the last accepted frame in the checkpoint with this `metadata`.
pub(crate) fn checkpoint_accepted(metadata: &[u8]) -> Result<Place, RestoreError> {
    Ok(decode_metadata(metadata)?.1.accepted)
}

fn decode_metadata(metadata: &[u8]) -> Result<(ProtocolVersion, StateMetadata), RestoreError> {
    // The version comes first, so that it is readable in any future format.
    let version = match metadata {
        [first, second, ..] if first & 0xf0 == 0x90 && *second < 0x80 => *second,
        _ => return Err(RestoreError::new("the checkpoint metadata is malformed")),
    };
    let protocol =
        version.checked_sub(METADATA_VERSION_OFFSET).and_then(ProtocolVersion::from_number);
    let protocol = protocol.ok_or_else(|| {
        RestoreError::new(format!(
            "the checkpoint has format {version}, but this program reads formats {} to {}; use the \
             program that wrote it",
            metadata_version(legacy::FIRST),
            metadata_version(ProtocolVersion::NEWEST),
        ))
    })?;
    let metadata = msgpack::decode_all(metadata).map_err(|problem| {
        RestoreError::new(format!("cannot decode checkpoint metadata: {problem}"))
    })?;
    Ok((protocol, metadata))
}

const fn metadata_version(protocol: ProtocolVersion) -> u8 {
    protocol.number() + METADATA_VERSION_OFFSET
}

/// A checkpoint in progress. Its pairs are read on another thread.
pub(crate) struct StateCheckpoint {
    /// Group metadata, in the form that [`GroupState::restore`] expects.
    pub(crate) words: Vec<u8>,
    /// The state machine's pairs.
    pub(crate) machine: CheckpointPairs,
    /// The pairs of the session table, and of the kept frames.
    pub(crate) host: CheckpointPairs,
}

impl std::fmt::Debug for StateCheckpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateCheckpoint").finish_non_exhaustive()
    }
}

impl GroupState {
    /// Creates the state before the first batch.
    pub(crate) fn new(
        group: GroupId,
        epoch: u32,
        mut machine: Box<dyn StateMachine>,
        limits: SessionLimits,
    ) -> Self {
        Self {
            stale_omissions: machine.own_disk().map(|_| Vec::new()),
            keeps_frames: machine.keeps_frames(),
            kept: None,
            lent_sessions: None,
            witnessed: 0,
            skipped_steps: Vec::new(),
            forked_at: None,
            departure: Default::default(),
            recorder: Default::default(),
            group,
            protocol: legacy::FIRST,
            epoch,
            began: None,
            timeline: Timeline::FIRST,
            history_id: None,
            machine,
            origin: origin::Origin::default(),
            sessions: Sessions::new(limits),
            log_time: LogTime::ZERO,
            bytes: 0,
            history: History::new(0, [0; 32]),
            accepted: (0, 0),
            omissions: BTreeMap::new(),
            outcomes: Outcomes::default(),
            frame_outcomes: Vec::new(),
            spare: Vec::new(),
        }
    }

    /// Replaces the entire state with the contents of a checkpoint. Returns the index ranges of the
    /// log with their sizes, which the checkpoint stores so that the node knows how much to trim.
    pub(crate) fn restore(
        &mut self,
        stored: StoredCheckpoint<'_>,
    ) -> Result<Vec<Piece>, RestoreError> {
        // `words` is the metadata that all nodes share, and `own` is that of this node alone.
        // `omissions` lists the frames in the log that subscribers do not get.
        let StoredCheckpoint { index, state: history, words, own, machine, host, .. } = stored;
        let own = LocalMetadata::decode(&own)?;
        let (protocol, metadata) = decode_metadata(&words)?;
        let omissions = decode_omissions(&own.state)?;
        let timeline = metadata.timeline.unwrap_or(Timeline::FIRST);
        self.application().into_iter().for_each(|it| it.restores_in(timeline.id));
        // Restore the state machine from its key-value pairs.
        self.machine.restore(&mut InTimeline { pairs: machine, timeline: timeline.id })?;
        self.origin.is_unstored = false;
        // Restore the pairs that the node itself stores (`host`): sessions, and the frames kept for
        // subscribers. The first byte of a key says which kind it is.
        let mut sessions = Sessions::new(self.sessions.limits());
        let mut kept: Option<Box<KeptFrames>> = None;
        host.visit_pairs(&mut |key, value| match key.split_first() {
            Some((&SESSION_KEY, id)) => sessions.restore(id, value),
            Some((&PAGE_KEY, _)) => kept.get_or_insert_default().restore_page(key, value),
            Some((&MARKER_KEY, [])) => {
                kept.get_or_insert_default().marker = Marker::decode(value)?;
                Ok(())
            }
            Some((&MACHINE_KEY, _)) if self.has_database() => Ok(()),
            _ => Err(RestoreError::new(format!("unknown host key {key:02x?}"))),
        })?;
        self.keeps_frames |= kept.is_some();
        self.kept = kept;
        // Take over the metadata.
        (self.protocol, self.epoch, self.began) = (protocol, metadata.epoch, metadata.began);
        (self.timeline, self.history_id) = (timeline, metadata.history_id);
        self.log_time = LogTime::from_ms(metadata.log_time);
        planted!(LogTimeNotRestored, self.log_time = LogTime::ZERO);
        (self.accepted, self.bytes) = (metadata.accepted, metadata.bytes);
        self.history = History::new(index, history);
        self.sessions = sessions;
        self.omissions = omissions;
        // An old checkpoint may not list all frames that are hidden from subscribers. Note that.
        self.doubt_voids();
        // The slot `u32::MAX` stands for the end of the batch.
        let position = self.position_of(index, u32::MAX);
        if let Some(application) = self.application() {
            application.restored_at(position);
            application.restored_under(protocol.number());
        }
        Ok(own.log)
    }

    /// Returns the agreed protocol version.
    pub(crate) const fn protocol(&self) -> ProtocolVersion {
        self.protocol
    }

    /// Adopts the version of the next batch. A new proposer may lag and name an older one.
    pub(crate) fn raise_protocol(&mut self, protocol: ProtocolVersion) {
        self.protocol = self.protocol.max(protocol);
    }

    /// Speeds up the [`apply`](Self::apply) of these frames, and changes nothing.
    pub(crate) fn prefetch<'a>(&self, frames: impl Iterator<Item = &'a Frame>) {
        self.sessions.prefetch(frames);
    }

    /// Applies the batch at `index`, which must be the next index. `stamped` is the log time (the
    /// replicated clock) that its proposer has put in it.
    ///
    /// # Panics
    ///
    /// If the state machine panics or does not reply to each frame. The caller then stops the
    /// group.
    pub(crate) fn apply(
        &mut self,
        index: Index,
        stamped: LogTime,
        frames: impl Iterator<Item = HashedFrame>,
    ) -> AppliedBatch {
        assert_eq!(index, self.history.index() + 1, "batches are applied in order");
        // A proposer whose estimate is behind must not turn time back.
        let before = self.log_time;
        planted!(LogTimeBack, before = if stamped > LogTime::ZERO { stamped } else { before });
        self.log_time = before.max(stamped);
        self.sessions.expire(self.log_time);
        self.begin_keeping();
        self.frame_outcomes.clear();
        let (mut fresh, mut omitted) = (std::mem::take(&mut self.spare), Vec::new());
        fresh.reserve(frames.size_hint().0);
        let mut rejected = 0;
        // The slots of frames that the group has agreed to skip, because they panic.
        let left_out =
            if self.skipped_steps.is_empty() { Vec::new() } else { self.begin_skips(index) };
        // Decide each frame. It is *fresh* if it is valid and its session has not seen it before.
        for (slot, HashedFrame { frame, hash }) in (0..).zip(frames) {
            let (id, content) = (frame.id, Content::new(&frame, hash));
            let position = self.position_of(index, slot);
            // A release, which deletes frames kept for subscribers, must name a known position.
            let refusal = self.kept.as_ref().and_then(|_| self.check_if_release(&frame).err());
            let validate = |frame: &Frame| match refusal {
                _ if !left_out.is_empty() && left_out.contains(&slot) => Err(SKIPPED.into()),
                Some(refusal) => Err(refusal.to_string()),
                None => self.machine.validate(frame),
            };
            let at = (self.log_time, self.protocol);
            let frame_outcome = self.sessions.evaluate(content, position, at, validate);
            match frame_outcome {
                FrameOutcome::Fresh => fresh.push(BatchFrame { slot, frame }),
                _ => omitted.push(frame),
            }
            rejected += u64::from(matches!(frame_outcome, FrameOutcome::Rejected(_)));
            self.frame_outcomes.push((id, hash, frame_outcome));
        }
        // Run the fresh frames, and record which frames subscribers get.
        self.apply_fresh(index, &fresh);
        let releases = self.keep(index, &fresh);
        self.record_omissions(index, &fresh, &releases);
        if let Some(last) = fresh.last() {
            self.accepted = (index, last.slot);
        }
        let frame_outcomes =
            self.frame_outcomes.iter().map(|(id, _, frame_outcome)| (*id, frame_outcome));
        let Self { protocol, epoch, log_time, .. } = *self;
        self.history.extend(protocol, epoch, index, log_time, frame_outcomes, &self.outcomes);
        // Derive the history id from the hash after the first batch with frames. Before that, all
        // clusters have the same hash: only the random session ids of frames make it differ.
        if self.history_id.is_none()
            && !legacy::lacks_history_id(protocol)
            && !self.frame_outcomes.is_empty()
        {
            self.history_id = self.history.hash().first_chunk().copied().map(HistoryId::new);
        }
        AppliedBatch { accepted: fresh, omitted, rejected }
    }

    fn apply_fresh(&mut self, index: Index, fresh: &[BatchFrame]) {
        self.outcomes.reset(true);
        self.outcomes.set_protocol(self.protocol.number());
        let batch = Batch {
            group: self.group,
            epoch: self.epoch,
            index,
            log_time: self.log_time,
            frames: fresh,
        };
        self.machine.apply(&batch, &mut self.outcomes);
        assert_eq!(
            self.outcomes.replies().len(),
            fresh.len(),
            "the state machine must answer each frame of a batch exactly once"
        );
        for (frame, reply) in fresh.iter().zip(self.outcomes.replies()) {
            self.sessions.reply(frame.frame.id, reply);
        }
    }

    /// Keeps the buffer of [`AppliedBatch::accepted`] for the next batch, while it is in the CPU's
    /// cache.
    pub(crate) fn recycle(&mut self, mut accepted: Vec<BatchFrame>) {
        accepted.clear();
        self.spare = accepted;
    }

    /// Releases the buffers of earlier batches.
    pub(crate) fn shrink(&mut self) {
        (self.spare, self.frame_outcomes) = Default::default();
    }

    /// Returns the replies to the accepted frames of the batch that was just applied.
    pub(crate) fn replies(&self) -> &[Bytes] {
        self.outcomes.replies()
    }

    /// Passes each frame of the batch that was just applied to `answer`, with its decision.
    ///
    /// Call this at most once per batch: the replies are moved into the decisions.
    pub(crate) fn decisions(
        &mut self,
        batch: &AppliedBatch,
        mut answer: impl FnMut(Content<'_>, Result<Decision, ProposeError>),
    ) {
        let first = self.position_of(self.applied(), 0);
        let accept = |position, reply| {
            Ok(Decision::Accept(Commit { position, reply: Reply::Known(reply), proof: None }))
        };
        let (mut accepted, mut omitted) = (batch.accepted.iter(), batch.omitted.iter());
        let mut replies = self.outcomes.drain_replies();
        for (slot, (id, hash, frame_outcome)) in (0..).zip(&self.frame_outcomes) {
            let frame = match frame_outcome {
                FrameOutcome::Fresh => accepted.next().map(|accepted| &accepted.frame),
                _ => omitted.next(),
            };
            let content = Content::new(frame.expect("each slot has a frame"), *hash);
            let decision = match frame_outcome {
                FrameOutcome::Fresh => {
                    let reply = replies.next().expect("one reply for each fresh frame");
                    accept(Position { slot, ..first }, reply)
                }
                FrameOutcome::Session(position) => accept(*position, Bytes::new()),
                FrameOutcome::Rejected(rejection) => Ok(Decision::Reject(rejection.clone())),
                FrameOutcome::Repeated => {
                    match self.sessions.lookup(self.group, *id, Some(content)) {
                        Lookup::Decided(decision) => Ok(decision),
                        // Settled by a later frame of the same batch.
                        Lookup::Undecided | Lookup::Ended => Err(ProposeError::SessionEnded),
                    }
                }
                FrameOutcome::SessionEnded => Err(ProposeError::SessionEnded),
                FrameOutcome::NoRoom(resource, limit) => {
                    Err(ProposeError::Overloaded { resource: *resource, limit: *limit })
                }
            };
            answer(content, decision);
        }
    }

    pub(crate) fn machine(&self) -> &dyn StateMachine {
        &*self.machine
    }

    /// Returns the timeline.
    pub(crate) const fn timeline(&self) -> Timeline {
        self.timeline
    }

    pub(crate) const fn history_id(&self) -> Option<HistoryId> {
        self.history_id
    }

    /// Switches to `timeline`. A restore or a recovery begins a new timeline, because other nodes
    /// may have continued differently from the same state.
    ///
    /// The state machine must have [accepted] the timeline. Call [`begin_epoch`](Self::begin_epoch)
    /// next.
    ///
    /// [accepted]: StateMachine::check_timeline
    pub(crate) fn begin_timeline(&mut self, timeline: Timeline) {
        (self.timeline, self.history_id) = (timeline, None);
        self.raise_protocol(ProtocolVersion::OLDEST_PROPOSED);
        // Mix the timeline into the history hash, which the nodes compare. Nodes in different
        // timelines then have different hashes at once, even before the next write.
        let forked = [&self.history.hash()[..], &msgpack::encode(&timeline)].concat();
        self.history = History::new(self.applied(), blake3::hash(&forked).into());
        self.machine.begin_timeline(&timeline);
    }

    /// Starts the next epoch at a dedicated index that holds no frames.
    ///
    /// This ensures that no position is reused, even if other nodes continue the old epoch. It also
    /// ensures that a joining node receives a checkpoint that records the new epoch.
    ///
    /// `shared` is `None` if this node has the whole history of the ending epoch. Otherwise it is
    /// the last index up to which the old members are known to share this node's history. Cursors
    /// of the ending epoch beyond that index become invalid. If the state machine keeps no frames,
    /// all cursors of that epoch do.
    ///
    /// # Panics
    ///
    /// Same as [`apply`](Self::apply).
    pub(crate) fn begin_epoch(&mut self, shared: Option<Index>) {
        let index = self.applied() + 1;
        let mut ended = self.began.take().map_or_else(Vec::new, |began| began.ended);
        let end = shared.map_or(index, |shared| if self.keeps_frames { shared + 1 } else { 0 });
        ended.push((self.epoch, end));
        ended.drain(..ended.len().saturating_sub(ENDED_MAX));
        let next = self.epoch.checked_add(1).expect("the epoch fits in 32 bits");
        // A sibling timeline may have used the next epoch, but not one that follows the calendar.
        let age = self.timeline.began().duration_since(UNIX_EPOCH + EPOCHS_SINCE);
        let by_calendar = age.ok().and_then(|age| i32::try_from(age.as_secs()).ok());
        self.epoch = next.max(by_calendar.map_or(0, i32::unsigned_abs));
        self.began = Some(EpochTransition { index, accepted: self.accepted, ended });
        self.apply(index, self.log_time, std::iter::empty());
        // The log starts over.
        self.trim(index + 1);
    }

    /// Returns the index and slot of the cursor `asked`, which must not be ahead of this state.
    ///
    /// Returns `None` if the subscriber may have seen frames that this history lacks, for example
    /// frames that a restore has discarded.
    pub(crate) fn place_of(&self, asked: Position) -> Option<Place> {
        // A driver switch or a restore begins a new epoch, which may reuse indexes for other
        // frames. So a cursor of an earlier epoch is valid only below `end`, where all nodes had
        // the same history. The cursor of the last release is valid too: the application has saved
        // its own data up to there, and must be able to resume from it.
        let is_shared = |(epoch, end): &(u32, Index)| *epoch == asked.epoch && asked.index < *end;
        let is_known = asked.epoch == self.epoch
            || self.ended_epochs().iter().any(is_shared)
            || self.kept.as_ref().is_some_and(|kept| kept.marker.released == Some(asked));
        is_known.then_some((asked.index, asked.slot))
    }

    /// Converts an index and slot to a position, by finding the epoch that contains it. If an ended
    /// epoch no longer accepts a cursor at that index, the position names the next epoch.
    pub(crate) fn position_at(&self, (index, slot): Place) -> Position {
        let ended = self.ended_epochs().iter().find(|(_, end)| index < *end);
        Position { epoch: ended.map_or(self.epoch, |it| it.0), ..self.position_of(index, slot) }
    }

    /// Returns the most recent earlier epochs, each with the index below which all nodes had the
    /// same history.
    fn ended_epochs(&self) -> &[(u32, Index)] {
        self.began.as_ref().map_or(&[], |began| &began.ended)
    }

    /// Returns whether the group has applied an encoded batch, which names its protocol version.
    /// Log entries that the consensus engine writes for itself do not count.
    pub(crate) const fn has_batches(&self) -> bool {
        self.bytes > 0
    }

    /// Advances an index and slot over the batches that are known to have no accepted frames.
    pub(crate) fn skip_frameless(&self, cursor: (Index, u32)) -> (Index, u32) {
        match &self.began {
            _ if cursor >= self.accepted => (self.applied(), u32::MAX),
            Some(began) if cursor >= began.accepted => cursor.max((began.index, u32::MAX)),
            _ => cursor,
        }
    }

    /// Returns whether the frame's session has capacity for it.
    pub(crate) fn session_has_capacity(&self, frame: &Frame) -> bool {
        self.sessions.has_capacity(frame)
    }

    /// Adds the size of a batch to the total.
    pub(crate) const fn grow(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes as u64);
    }

    /// Returns how much the group has decided.
    pub(crate) fn extent(&self) -> Extent {
        let state_bytes = self.machine.checkpoint_bytes() + self.kept_bytes();
        Extent { bytes: self.bytes, log_time: self.log_time, state_bytes }
    }

    /// Starts a checkpoint of the current state. Takes constant time, plus one step per changed
    /// session.
    pub(crate) fn begin_checkpoint(&mut self) -> StateCheckpoint {
        let sessions = self.sessions.begin_checkpoint();
        planted!(SessionsNotStored, sessions = self.sessions.begin_checkpoint());
        let kept = self.kept.as_mut().map(|kept| kept.begin_checkpoint());
        StateCheckpoint {
            words: self.metadata(),
            machine: self.origin.complete(self.machine.begin_checkpoint()),
            host: Box::new(kept.into_iter().flatten().chain(sessions.pairs(SESSION_KEY))),
        }
    }

    /// Encodes the node-local metadata of a checkpoint, with the pieces of the `log`.
    pub(crate) fn local_metadata(&self, log: Vec<Piece>) -> Vec<u8> {
        LocalMetadata { state: msgpack::encode(&self.omissions), log }.encode()
    }

    /// Encodes the replicated metadata of a checkpoint.
    fn metadata(&self) -> Vec<u8> {
        let metadata = StateMetadata {
            version: metadata_version(self.protocol),
            epoch: self.epoch,
            log_time: self.log_time.as_ms(),
            accepted: self.accepted,
            began: self.began.clone(),
            bytes: self.bytes,
            timeline: Some(self.timeline)
                .filter(|it| *it != Timeline::FIRST || self.history_id.is_some()),
            history_id: self.history_id,
        };
        msgpack::encode(&metadata)
    }

    /// Returns whether a node that is short of disk space still takes a frame.
    #[cold]
    pub(crate) fn is_essential(&self, frame: &Frame) -> bool {
        frame.role() != FrameRole::Mutation
            || self.is_release(frame)
            || catch_panic(|| self.machine.is_essential(frame)).unwrap_or(false)
    }

    /// Returns why a frame would be refused if it were decided next. Returns `None` for an already
    /// decided frame, which is not validated again. All members support the version `agreed`.
    pub(crate) fn refusal(&self, frame: &Frame, agreed: ProtocolVersion) -> Option<String> {
        if frame.role() != FrameRole::Mutation {
            return None;
        }
        let ask = || {
            self.check_if_release(frame).map_err(|refusal| refusal.to_string())?;
            self.machine.knows(frame)?;
            self.machine.validate(frame)?;
            self.machine.admits(frame, agreed.number())
        };
        let answer = catch_panic(ask).unwrap_or_else(|panic| {
            // If decided, this frame would stop the group on every node.
            Err(format!("the state machine panicked while validating the frame: {panic}"))
        });
        // A frame may change groups only after a decided rejection, which rules out earlier copies.
        let reason = answer.err().filter(|reason| Moved::from_reason(reason).is_none())?;
        // Refuse even if the session is unknown, because the preceding frame may open it.
        (!matches!(self.lookup(frame.id), Lookup::Decided(_))).then_some(reason)
    }

    /// Returns whether this group may decide a frame of another home group.
    pub(crate) fn admits_moved(&self, frame: &Frame) -> bool {
        self.machine.router().is_some_and(|router| router.admits(self.group, frame))
    }

    /// Returns whether a frame would cause harm if it were decided next.
    ///
    /// A frame is harmful if the state machine panics on it, or does not know it: a later version
    /// that knows the frame would replay the log differently. A frame that merely fails validation
    /// is harmless and is decided as refused. `is_opened` is whether an earlier frame of the batch
    /// opens its session.
    ///
    /// A frame admitted as a duplicate is also harmless if its session has since settled it or
    /// ended.
    pub(crate) fn is_harmful(&self, frame: &Frame, is_opened: bool) -> bool {
        let is_known = || {
            let _ = self.machine.validate(frame);
            self.machine.knows(frame).is_ok()
        };
        // Ask the state machine first. It accepts almost all frames, which saves the lookup.
        frame.role() == FrameRole::Mutation
            && !catch_panic(is_known).unwrap_or(false)
            && self.would_apply(frame, is_opened)
    }

    /// Returns the reason if this version does not know a decided frame, and so cannot apply it as
    /// other nodes do. `is_opened` is as in `is_harmful`.
    pub(crate) fn unknown(&self, frame: &Frame, is_opened: bool) -> Option<String> {
        let is_mutation = frame.role() == FrameRole::Mutation;
        let reason = is_mutation.then(|| self.machine.knows(frame).err()).flatten()?;
        self.would_apply(frame, is_opened).then_some(reason)
    }

    /// Returns whether a frame could reach the state machine if it were decided next.
    fn would_apply(&self, frame: &Frame, is_opened: bool) -> bool {
        // Within one batch, a session can end, lose its tombstone to other ending sessions, and be
        // reopened. None of its frames then counts as decided.
        is_opened || self.lookup(frame.id) == Lookup::Undecided
    }

    /// Returns the status of a frame.
    pub(crate) fn lookup(&self, id: FrameId) -> Lookup {
        self.sessions.lookup(self.group, id, None)
    }

    /// Returns the index at which this very frame was accepted, while its session remembers that.
    pub(crate) fn accepted_at(&self, content: Content<'_>) -> Option<Index> {
        match self.sessions.lookup(self.group, content.frame.id, Some(content)) {
            Lookup::Decided(Decision::Accept(commit))
                if content.frame.role() == FrameRole::Mutation =>
            {
                Some(commit.position.index)
            }
            _ => None,
        }
    }

    /// Returns the position that follows every frame of the last applied batch.
    pub(crate) fn position(&self) -> Position {
        Position { group: self.group, epoch: self.epoch, index: self.applied(), slot: u32::MAX }
    }

    /// Returns the position of a slot in the log.
    pub(crate) const fn position_of(&self, index: Index, slot: u32) -> Position {
        Position { group: self.group, epoch: self.epoch, index, slot }
    }

    /// Returns the last applied index.
    pub(crate) const fn applied(&self) -> Index {
        self.history.index()
    }

    /// Returns the history hash at the last applied index.
    pub(crate) const fn history_hash(&self) -> HistoryHash {
        HistoryHash { index: self.history.index(), history: self.history.hash() }
    }

    /// Returns whether another node's history hash matches the local one. Returns `true` if the
    /// local hash at that index is not retained, which happens only just after a restore.
    pub(crate) fn check_witness(&mut self, witness: &HistoryHash) -> bool {
        match self.history.at(witness.index) {
            // In old protocol versions, a matching hash proves only that this node agrees with the
            // proposer, so `witnessed` does not advance.
            Some(hash) if hash == witness.history && legacy::lacks_confirmation(self.protocol) => {}
            Some(hash) if hash == witness.history => {
                self.witnessed = self.witnessed.max(witness.index)
            }
            Some(_) => return self.depart(witness.index, &witness.history),
            None => {}
        }
        true
    }

    /// Returns the last index at which the log is known to record this node's history hash.
    pub(crate) const fn witnessed(&self) -> Index {
        self.witnessed
    }

    /// Returns the history hash at a recent index.
    pub(crate) fn history_at(&self, index: Index) -> Option<HistoryHash> {
        self.history.at(index).map(|history| HistoryHash { index, history })
    }

    /// Returns the log time of the last applied batch.
    pub(crate) const fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Returns the number of live sessions.
    pub(crate) fn sessions(&self) -> usize {
        self.lent_sessions.unwrap_or_else(|| self.sessions.len())
    }

    /// Returns the state machine's next deadline.
    pub(crate) fn next_deadline(&self) -> Option<LogTime> {
        self.machine.next_deadline()
    }
}
