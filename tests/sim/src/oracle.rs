//! The client-visible guarantees that every run must satisfy.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;

use bytes::Bytes;
use quorate_replicator::{
    Accepted, Commit, Decision, Frame, FrameId, GroupId, GroupStatus, LogTime, Position, Rejection,
    SessionId, ShardKey,
};

use crate::checker::Checker;
use crate::follower::Follower;
use crate::node::Node;
use crate::state_dump::dump_state;
use crate::violation::{Checked, violation};

/// Reused frame ids are drawn from this many of the most recent indexes.
const IMPOSTOR_WINDOW: u64 = 20;

/// A subscriber whose frames are compared with those of all other subscribers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observer {
    /// The subscriber has received all frames up to here, or was notified that it missed them.
    pub(crate) at: Position,
}

impl Observer {
    pub(crate) fn new() -> Self {
        Self { at: Position::origin(GroupId::new(0)) }
    }
}

/// Records all proposals, answers and subscription deliveries, across nodes and restarts.
#[derive(Debug)]
pub(crate) struct Oracle {
    proposed: HashMap<FrameId, Frame>,
    /// The position and reply of each acknowledged frame. A retry must return the same.
    acknowledged: BTreeMap<FrameId, (Position, Option<Bytes>)>,
    newest_acknowledged: Option<Position>,
    /// The position at which each session opened. `used` is the index of its last accepted frame.
    opened: HashMap<SessionId, Position>,
    used: HashMap<SessionId, u64>,
    /// The newest position that a read was answered with.
    newest_read: Option<Position>,
    /// The frame that subscribers received at each position.
    order: BTreeMap<Position, FrameId>,
    positions: HashMap<FrameId, Position>,
    /// Up to here the subscribers together have seen everything.
    complete: Position,
    /// The history hash and log time at each index observed at the end of a turn.
    seen: BTreeMap<u64, ([u8; 32], u64)>,
    /// The predecessor of each frame in its list.
    before: HashMap<FrameId, FrameId>,
    /// Whether no subscriber has been cut off.
    is_whole: bool,
    /// The number of attempts per frame that were not definitely refused.
    attempts: HashMap<FrameId, u32>,
    /// Frames that were decided as rejected.
    rejected: HashSet<FrameId>,
    /// A digest of the state at each index at which it was inspected.
    states: HashMap<u64, u64>,
    /// The checker for state machine replies.
    pub(crate) checker: Checker,
    follower: Follower,
}

impl Oracle {
    pub(crate) fn new(checker: Checker, seed: u64) -> Self {
        Self {
            proposed: HashMap::new(),
            acknowledged: BTreeMap::new(),
            newest_acknowledged: None,
            opened: HashMap::new(),
            used: HashMap::new(),
            newest_read: None,
            order: BTreeMap::new(),
            positions: HashMap::new(),
            complete: Position::origin(GroupId::new(0)),
            seen: BTreeMap::new(),
            before: HashMap::new(),
            is_whole: true,
            attempts: HashMap::new(),
            rejected: HashSet::new(),
            states: HashMap::new(),
            checker,
            follower: Follower::new(seed),
        }
    }

    /// Records a proposal. Several frames form an ordered list.
    pub(crate) fn proposed(&mut self, frames: &[Frame]) {
        for frame in frames {
            self.proposed.entry(frame.id).or_insert_with(|| frame.clone());
            *self.attempts.entry(frame.id).or_default() += 1;
        }
        for pair in frames.windows(2) {
            self.before.insert(pair[1].id, pair[0].id);
        }
    }

    /// Records that an attempt failed with an error that guarantees it will never be decided.
    pub(crate) fn refused(&mut self, id: FrameId) -> Checked {
        let attempts = self.attempts.get_mut(&id).expect("a refused frame was proposed");
        *attempts -= 1;
        match self.positions.get(&id) {
            Some(position) if *attempts == 0 => violation(format!(
                "all attempts of {id} were refused, but it was accepted at {position}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks a decision against earlier decisions for the same frame.
    pub(crate) fn answered(&mut self, id: FrameId, decision: &Decision) -> Checked {
        match decision {
            Decision::Accept(commit) => self.accepted(id, commit),
            Decision::Reject(_) if self.acknowledged.contains_key(&id) => {
                violation(format!("{id} was accepted, and then rejected"))
            }
            Decision::Reject(Rejection::Expired) => {
                self.rejected.insert(id);
                match self.proposed.get(&id).and_then(|frame| frame.valid_until) {
                    Some(_) => Ok(()),
                    None => violation(format!("{id} expired without a `valid_until`")),
                }
            }
            _ => Ok(()),
        }
    }

    /// Checks that a frame that reuses an accepted id for different content is not accepted.
    pub(crate) fn impostor_answered(&self, id: FrameId, decision: &Decision) -> Checked {
        match decision {
            Decision::Accept(commit) => violation(format!(
                "another payload under the id {id} was accepted at {}",
                commit.position
            )),
            _ => Ok(()),
        }
    }

    fn accepted(&mut self, id: FrameId, commit: &Commit) -> Checked {
        if self.rejected.contains(&id) {
            return violation(format!("{id} was rejected, and then accepted"));
        }
        let used = self.used.entry(id.session).or_default();
        *used = commit.position.index.max(*used);
        match id.serial {
            FrameId::OPEN => return self.opened(id.session, commit.position),
            // Subscribers do not receive the frame that closes a session.
            FrameId::CLOSE => return Ok(()),
            _ => {}
        }
        self.newest_acknowledged = self.newest_acknowledged.max(Some(commit.position));
        let reply = commit.reply.bytes().cloned();
        match self.acknowledged.get_mut(&id) {
            None => {
                self.acknowledged.insert(id, (commit.position, reply));
            }
            Some((position, _)) if *position != commit.position => {
                return violation(format!(
                    "{id} was accepted at {position} and again at {}",
                    commit.position
                ));
            }
            Some((_, known @ None)) => *known = reply,
            Some((_, Some(known))) if reply.as_ref().is_some_and(|reply| reply != known) => {
                return violation(format!("{id} has two replies: {known:?} and {reply:?}"));
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Checks a `SessionEnded` error at log time `now`. The session must have been closed, or idle
    /// for `idle_ms`.
    pub(crate) fn ended(&self, id: FrameId, idle_ms: u64, now: LogTime) -> Checked {
        let close = FrameId { serial: FrameId::CLOSE, ..id };
        let used = self.used.get(&id.session).filter(|_| !self.proposed.contains_key(&close));
        match used.and_then(|index| self.seen.range(..=*index).next_back()) {
            Some((index, (_, at))) if at + idle_ms > now.as_ms() => violation(format!(
                "the session of {id} was used at {index}, {at} ms, but already ended at {now}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a frame rejected as expired is past its validity at log time `now`.
    pub(crate) fn expired(&self, id: FrameId, now: LogTime) -> Checked {
        match self.proposed.get(&id).and_then(|frame| frame.valid_until) {
            Some(until) if until >= now => {
                violation(format!("{id} is valid until {until}, but expired at {now}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a session is opened only once.
    fn opened(&mut self, session: SessionId, position: Position) -> Checked {
        match *self.opened.entry(session).or_insert(position) {
            known if known == position => Ok(()),
            known => violation(format!(
                "session {session} was opened at {known} and again at {position}"
            )),
        }
    }

    /// Returns a duplicate of an acknowledged frame. If its serial is even, the frame that opened
    /// its session comes first; this choice bypasses the RNG.
    pub(crate) fn duplicates(&self, rng: &mut fastrand::Rng) -> Vec<Frame> {
        let Some(frame) = self.duplicate(rng) else { return Vec::new() };
        let open = FrameId { serial: FrameId::OPEN, ..frame.id };
        let open = self.proposed.get(&open).filter(|_| frame.id.serial % 2 == 0);
        open.cloned().into_iter().chain([frame]).collect()
    }

    /// Returns a random acknowledged frame, as it was first proposed.
    pub(crate) fn duplicate(&self, rng: &mut fastrand::Rng) -> Option<Frame> {
        let (_, last) = self.order.last_key_value()?;
        let index = rng.u64(..=self.positions[last].index);
        let from = Position { index, slot: 0, ..self.complete };
        let (_, id) = self.order.range(from..).next()?;
        self.acknowledged.contains_key(id).then(|| self.proposed[id].clone())
    }

    /// Returns a frame with a recently accepted id but a different payload, namespace or validity.
    pub(crate) fn impostor(&self, rng: &mut fastrand::Rng) -> Option<Frame> {
        let (last, _) = self.order.last_key_value()?;
        let index = last.index.saturating_sub(rng.u64(..IMPOSTOR_WINDOW));
        let (_, id) = self.order.range(Position { index, slot: 0, ..self.complete }..).next()?;
        let frame = self.acknowledged.contains_key(id).then(|| &self.proposed[id])?;
        let mut other = frame.clone();
        match frame.id.serial % 3 {
            0 => other.shard = ShardKey::new("sim", "elsewhere").expect("the shard key is valid"),
            1 => other.valid_until = Some(LogTime::from_ms(u64::MAX)),
            _ => other.payload = Bytes::from_static(b"another payload"),
        }
        Some(other)
    }

    /// Returns whether any caller has received `Accept` for this frame.
    pub(crate) fn is_acknowledged(&self, id: FrameId) -> bool {
        self.acknowledged.contains_key(&id)
    }

    /// Returns whether a frame may have been applied. This can be ruled out only if no subscriber
    /// was ever cut off.
    pub(crate) fn may_have_happened(&self, id: FrameId) -> bool {
        self.positions.contains_key(&id) || !self.is_whole || self.checker.void_at(id).is_some()
    }

    /// Returns the newest acknowledged position.
    pub(crate) fn newest_acknowledged(&self) -> Option<Position> {
        self.newest_acknowledged
    }

    /// Returns the lowest position that a new read may see: it covers all acknowledged writes and
    /// completed reads.
    pub(crate) fn read_floor(&self) -> Option<Position> {
        self.newest_acknowledged.max(self.newest_read)
    }

    /// Checks that a read reached `floor`. A `strict` read raises the floor for later reads.
    pub(crate) fn read(
        &mut self,
        floor: Option<Position>,
        reached: Position,
        strict: bool,
    ) -> Checked {
        if let Some(floor) = floor
            && reached < floor
        {
            return violation(format!(
                "a read saw {reached}, but a client had observed {floor} before it began"
            ));
        }
        if strict {
            self.newest_read = self.newest_read.max(Some(reached));
        }
        Ok(())
    }

    /// Queries the service on a node whose linearizable read has `reached` a position.
    ///
    /// The answers must be those of the model at the node's applied index. They are linearizable
    /// because [`read`](Self::read) holds every later read to the state that they show.
    pub(crate) fn query(&mut self, node: &Node, reached: Position) -> Checked {
        if node.faulted().is_some() {
            return Ok(());
        }
        let applied = node.status().applied;
        if let Some(index) = self.checker.compare_service(&node.shards, applied)? {
            self.newest_read = self.newest_read.max(Some(Position { index, slot: 0, ..reached }));
        }
        Ok(())
    }

    /// Lets the service's follower act after a turn of an honest node.
    pub(crate) fn follow(&mut self, node: &Node) -> Checked {
        self.follower.step(&self.checker, &node.shards)
    }

    /// Checks the service on a node at the end of a run.
    pub(crate) fn finish_service(&mut self, node: &Node) -> Checked {
        self.checker.compare_service(&node.shards, node.status().applied)?;
        self.follower.finish(&self.checker, &node.shards)
    }

    /// Checks the frames delivered to a subscriber, which is now up to date through `reached`.
    pub(crate) fn given(
        &mut self,
        observer: &mut Observer,
        frames: &[Accepted],
        reached: Position,
    ) -> Checked {
        let follows = observer.at <= self.complete;
        for Accepted { position, frame } in frames {
            let (position, id) = (*position, frame.id);
            if observer.at >= position {
                return violation(format!("a subscriber got {position} after {}", observer.at));
            }
            self.nothing_between(observer.at, Bound::Excluded(position))?;
            observer.at = position;
            match self.order.get(&position) {
                Some(known) if *known == id => continue,
                Some(known) => {
                    return violation(format!(
                        "subscribers received both {known} and {id} at {position}"
                    ));
                }
                None if position <= self.complete => {
                    return violation(format!("other subscribers missed {id} at {position}"));
                }
                None => {}
            }
            self.first_given(position, frame)?;
        }
        if reached > observer.at {
            self.nothing_between(observer.at, Bound::Included(reached))?;
            observer.at = reached;
        }
        if follows {
            self.complete = self.complete.max(observer.at);
        }
        Ok(())
    }

    fn nothing_between(&self, from: Position, to: Bound<Position>) -> Checked {
        match self.order.range((Bound::Excluded(from), to)).next() {
            Some((position, id)) => violation(format!("a subscriber missed {id} at {position}")),
            None => Ok(()),
        }
    }

    fn first_given(&mut self, position: Position, frame: &Frame) -> Checked {
        let id = frame.id;
        if self.checker.void_at(id).is_some() {
            return violation(format!("a subscriber got {id} at {position}, which is void"));
        }
        if let Some(before) = self.positions.insert(id, position) {
            return violation(format!("{id} was accepted at {before} and at {position}"));
        }
        match self.proposed.get(&id) {
            None => return violation(format!("{id} was never proposed")),
            Some(proposed)
                if (&proposed.shard, &proposed.payload) != (&frame.shard, &frame.payload) =>
            {
                return violation(format!("{id} is not what was proposed"));
            }
            Some(proposed) => self.in_time(proposed, position)?,
        }
        if self.attempts.get(&id) == Some(&0) {
            return violation(format!(
                "all attempts of {id} were refused, but it was accepted at {position}"
            ));
        }
        self.order.insert(position, id);
        Ok(())
    }

    /// Checks that a frame was not accepted after its `valid_until`.
    fn in_time(&self, frame: &Frame, position: Position) -> Checked {
        let Some(until) = frame.valid_until else { return Ok(()) };
        match self.seen.get(&position.index) {
            Some((_, at)) if *at > until.as_ms() => violation(format!(
                "{} was valid until {} and is accepted at log time {at}",
                frame.id,
                until.as_ms()
            )),
            _ => Ok(()),
        }
    }

    /// Checks that all nodes have the same state digest after applying `index`.
    fn state(&mut self, index: u64, digest: u64) -> Checked {
        match *self.states.entry(index).or_insert(digest) {
            known if known == digest => Ok(()),
            _ => violation(format!("nodes have different states at index {index}")),
        }
    }

    /// Compares a node's state with the model and the other nodes, unless the node has faulted.
    pub(crate) fn check_state(&mut self, node: &Node) -> Checked {
        if node.faulted().is_some() {
            return Ok(());
        }
        let (actual, applied) = (dump_state(node), node.status().applied);
        if let Some(expected) = self.checker.state_at(applied)
            && expected != actual
        {
            let differs =
                expected.iter().zip(&actual).find(|(expected, actual)| expected != actual);
            return violation(format!(
                "at index {applied} a node's state has {} lines, expected {}; first difference: \
                 {differs:?}",
                actual.len(),
                expected.len()
            ));
        }
        self.checker.compare_service(&node.shards, applied)?;
        let mut digest = DefaultHasher::new();
        (actual, node.shards.state_bytes()).hash(&mut digest);
        self.state(applied, digest.finish())
    }

    /// Returns the newest observed log time.
    pub(crate) fn log_time(&self) -> LogTime {
        LogTime::from_ms(self.seen.last_key_value().map_or(0, |(_, (_, log_time))| *log_time))
    }

    /// Records that a subscriber was cut off and resumes after `from`.
    pub(crate) fn cut_off(&mut self, observer: &mut Observer, from: Position) {
        self.is_whole = false;
        observer.at = observer.at.max(from);
    }

    /// Checks a node's status after a turn. Each index must have the same history hash across nodes
    /// and restarts, and log time must not decrease.
    pub(crate) fn seen(&mut self, status: &GroupStatus) -> Checked {
        self.checker.outcome()?;
        let (index, log_time) = (status.applied, status.log_time.as_ms());
        if let Some((history, known)) = self.seen.get(&index) {
            if *history != status.history {
                return violation(format!("index {index} has two histories"));
            }
            if *known != log_time {
                return violation(format!(
                    "index {index} has conflicting log times {known} and {log_time}"
                ));
            }
            return Ok(());
        }
        if let Some((before, (_, earlier))) = self.seen.range(..index).next_back()
            && *earlier > log_time
        {
            return violation(format!(
                "log time went back from {earlier} at {before} to {log_time} at {index}"
            ));
        }
        if let Some((after, (_, later))) = self.seen.range(index..).next()
            && *later < log_time
        {
            return violation(format!(
                "log time went back from {log_time} at {index} to {later} at {after}"
            ));
        }
        self.seen.insert(index, (status.history, log_time));
        Ok(())
    }

    /// Checks that a single node has all acknowledged frames after replaying its log.
    pub(crate) fn replayed(&self, status: &GroupStatus) -> Checked {
        match self.newest_acknowledged() {
            Some(newest) if newest.index > status.applied => violation(format!(
                "{newest} was acknowledged, but the restarted node has applied only up to {}",
                status.applied
            )),
            _ => Ok(()),
        }
    }

    /// Runs the final checks once the subscribers have caught up, and returns the number of frames.
    /// Each acknowledged frame must appear once, at its acknowledged position, unless it is void.
    /// Lists must be in order.
    pub(crate) fn finish(&self) -> Checked<u64> {
        for (id, (position, _)) in &self.acknowledged {
            match self.positions.get(id) {
                // All subscribers may have been cut off before reaching this position.
                None if *position > self.complete => {}
                None if self.checker.void_at(*id) == Some((position.index, position.slot)) => {}
                None => {
                    return violation(format!("{id} was acknowledged at {position} and is lost"));
                }
                Some(given) if given != position => {
                    return violation(format!(
                        "{id} was acknowledged at {position} but applied at {given}"
                    ));
                }
                Some(_) => {}
            }
        }
        for (later, earlier) in &self.before {
            if let (Some(first), Some(second)) =
                (self.positions.get(earlier), self.positions.get(later))
                && first > second
            {
                return violation(format!(
                    "a list was reordered: {earlier} at {first} was proposed before {later} at \
                     {second}"
                ));
            }
        }
        Ok(self.frames())
    }

    /// Returns the number of distinct frames delivered to subscribers.
    pub(crate) fn frames(&self) -> u64 {
        self.order.len() as u64
    }

    /// Returns all delivered frames in order.
    pub(crate) fn order(&self) -> impl Iterator<Item = (Position, FrameId)> {
        self.order.iter().map(|(position, id)| (*position, *id))
    }
}
