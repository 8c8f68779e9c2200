//! Simulated clients that open sessions, propose, retry unanswered frames and settle answered ones.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use quorate_conformance::linearizable::KvOperation;
use quorate_replicator::limits::{BATCH_BYTES_MAX, FRAME_BYTES_MAX};
use quorate_replicator::{Decision, Frame, FrameId, ProposeError, Rejection, SessionId, ShardKey};
use quorate_shard::kv::{Compare, Condition, Op, Transaction, TransactionOp};

use crate::call_keys::CallKeys;
use crate::counters::CounterOp;
use crate::oracle::Oracle;
use crate::registers;
use crate::violation::{Checked, violation};

/// The maximum number of unanswered requests per client.
const SINGLES_MAX: usize = 6;

/// The maximum number of unanswered frames per client, unless it sends long lists. The unanswered
/// frames of all clients then fit into one batch of the log.
const OPEN_MAX: usize = 40;

/// The maximum distance from the oldest unanswered serial to the newest. A session stores the
/// decisions in between, and has room for only a few thousand.
const OPEN_SPAN: u64 = 3000;

/// Clients whose lists can reach this length use small frames.
const LONG_LIST: usize = 100;

/// The maximum number of unanswered frames per client in runs with large frames. More frames would
/// queue until they time out.
const LARGE_OPEN_MAX: usize = 12;

/// An unanswered frame.
#[derive(Debug)]
struct Open {
    frame: Frame,
    /// An attempt ended without an answer: the frame may be in the log.
    unknown: bool,
}

/// Frames proposed in one call. A list stays together and in order across retries.
#[derive(Debug)]
struct Request {
    serials: Vec<u64>,
    /// The call in flight.
    call: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Client {
    number: u8,
    /// The signing keys, if frames are signed.
    keys: Option<Arc<CallKeys>>,
    generation: u8,
    opened: bool,
    next: u64,
    /// The maximum number of frames in a list.
    list_max: usize,
    /// Whether the client uses registers, the keys checked for linearizability. `written` holds its
    /// last value for each, and `made` the operations that have not been collected yet.
    registers: bool,
    /// Whether the client also uses counters.
    counters: bool,
    /// Whether frames can have any size up to the limit.
    large: bool,
    written: HashMap<u32, u64>,
    made: Vec<(FrameId, u32, KvOperation)>,
    open: BTreeMap<u64, Open>,
    requests: Vec<Request>,
    /// Frames whose outcome stays unknown because their session ended with an attempt unresolved.
    pub(crate) orphans: u64,
    pub(crate) answered: u64,
}

impl Client {
    /// Creates a client that proposes lists of up to `list_max` frames. With `registers`, some
    /// frames target keys that are checked for linearizability.
    pub(crate) fn new(number: u8, list_max: usize, registers: bool) -> Self {
        Self {
            registers,
            counters: false,
            large: false,
            written: HashMap::new(),
            made: Vec::new(),
            number,
            keys: None,
            generation: 0,
            opened: false,
            next: 1,
            list_max,
            open: BTreeMap::new(),
            requests: Vec::new(),
            orphans: 0,
            answered: 0,
        }
    }

    /// Sets the session keys, if frames are signed.
    pub(crate) fn signing(self, keys: Option<Arc<CallKeys>>) -> Self {
        Self { keys, ..self }
    }

    /// Enables counters for one seed in four. This bypasses the RNG, so other seeds are unaffected.
    pub(crate) fn counting(self, seed: u64) -> Self {
        Self { counters: seed & 7 > 5, ..self }
    }

    /// Sets whether frames can have any size up to the limit.
    pub(crate) fn writing_large(self, large: bool) -> Self {
        Self { large, ..self }
    }

    fn session(&self) -> SessionId {
        let mut bytes = [self.number; 16];
        bytes[0] = self.generation;
        self.keys.as_ref().map_or_else(|| SessionId::new(bytes), |keys| keys.session(bytes))
    }

    /// Returns the frames to propose as `call`: a retry, or new frames if few are unanswered.
    pub(crate) fn next(
        &mut self,
        rng: &mut fastrand::Rng,
        oracle: &Oracle,
        call: u64,
    ) -> Option<Vec<Frame>> {
        let shard = ShardKey::new("sim", "ns0").expect("the shard key is valid");
        if !self.opened {
            if self.requests.is_empty() {
                self.begin(vec![Frame::open_session(self.session(), shard)]);
            }
            return self.retry(call);
        }
        let may_close = self.open.is_empty() && self.next > 1;
        if may_close && rng.u8(..20) == 0 {
            self.begin(vec![Frame::close_session(self.session(), shard)]);
        }
        if self.open.contains_key(&FrameId::CLOSE) {
            // Nothing else is proposed until the session has ended.
            return self.retry(call);
        }
        let waiting: Vec<usize> =
            (0..self.requests.len()).filter(|index| self.requests[*index].call.is_none()).collect();
        let oldest = self.open.keys().next().copied().unwrap_or(self.next);
        let many = self.next.saturating_sub(oldest) > OPEN_SPAN
            || self.requests.len() >= SINGLES_MAX
            || self.open.len() + self.list_max >= self.open_max();
        let index = if !waiting.is_empty() && (many || rng.u8(..4) > 0) {
            waiting[rng.usize(..waiting.len())]
        } else if many {
            return None;
        } else {
            let frames =
                if self.list_max > 1 && rng.bool() { rng.usize(2..=self.list_max) } else { 1 };
            let frames = (0..frames).map(|_| self.frame(rng, oracle)).collect();
            self.begin(frames)
        };
        Some(self.attempt(index, call))
    }

    fn open_max(&self) -> usize {
        let least = if self.large { LARGE_OPEN_MAX } else { OPEN_MAX };
        least.max(2 * self.list_max)
    }

    fn frame(&mut self, rng: &mut fastrand::Rng, oracle: &Oracle) -> Frame {
        let serial = self.next;
        self.next += 1;
        let id = FrameId { session: self.session(), serial };
        let shard =
            ShardKey::new("sim", &format!("ns{}", rng.u8(..3))).expect("the shard key is valid");
        if self.registers && rng.u8(..3) == 0 {
            return self.register_frame(rng, id);
        }
        let mut frame = match oracle.checker.service_frame(rng, id) {
            Some(frame) => frame,
            None => Frame::new(id, shard, self.op(rng, serial)),
        };
        if rng.u8(..12) == 0 {
            frame.valid_until = Some(oracle.log_time().plus_ms(rng.u64(..2000)));
        }
        frame
    }

    fn begin(&mut self, frames: Vec<Frame>) -> usize {
        let serials = frames.iter().map(|frame| frame.id.serial).collect();
        self.requests.push(Request { serials, call: None });
        let open =
            frames.into_iter().map(|frame| (frame.id.serial, Open { frame, unknown: false }));
        self.open.extend(open);
        self.requests.len() - 1
    }

    /// Starts another attempt of a request. All serials below the oldest open one are settled.
    fn attempt(&mut self, index: usize, call: u64) -> Vec<Frame> {
        let settled = *self.open.keys().next().expect("the request has an unanswered frame");
        let request = &mut self.requests[index];
        request.call = Some(call);
        let frame = |serial: &u64| {
            let mut frame = self.open[serial].frame.clone();
            frame.settled = settled.min(*serial);
            frame
        };
        request.serials.iter().map(frame).collect()
    }

    /// Retries an unanswered request that has no call in flight. Never creates new frames.
    pub(crate) fn retry(&mut self, call: u64) -> Option<Vec<Frame>> {
        let index = self.requests.iter().position(|request| request.call.is_none())?;
        Some(self.attempt(index, call))
    }

    /// Returns a frame with a random operation on a register.
    fn register_frame(&mut self, rng: &mut fastrand::Rng, id: FrameId) -> Frame {
        let key = rng.u32(..registers::KEYS);
        let value = u64::from(self.number) << 48 | u64::from(self.generation) << 40 | id.serial;
        let what = match rng.u8(..6) {
            0 => KvOperation::Delete { existed: None },
            1 => KvOperation::Swap { expected: None, value, done: None },
            2 => KvOperation::Swap { expected: self.written.get(&key).copied(), value, done: None },
            _ => KvOperation::Put { value },
        };
        self.written.insert(key, value);
        self.made.push((id, key, what));
        registers::frame(id, key, what)
    }

    /// Takes the register operations created since the last call.
    pub(crate) fn made(&mut self) -> Vec<(FrameId, u32, KvOperation)> {
        std::mem::take(&mut self.made)
    }

    /// Returns a random operation on a few keys, so that operations conflict. Each value is unique.
    fn op(&self, rng: &mut fastrand::Rng, serial: u64) -> Bytes {
        let key = format!("key{}", rng.u8(..8));
        let other = format!("key{}", rng.u8(..8));
        let mut value = format!("{}/{}/{serial}/", self.number, self.generation);
        if self.large {
            if rng.u8(..8) == 0 {
                return largest(&key, value);
            }
            let length = large(rng);
            value.extend(std::iter::repeat_n('x', length));
        } else if self.list_max < LONG_LIST {
            value.extend(std::iter::repeat_n('x', rng.usize(..200)));
        }
        let counts = self.counters && serial % 4 == 1;
        let op = Self::key_op(rng, &key, &other, &value);
        match serial % 16 {
            9 if counts => CounterOp::Largest.encode(),
            _ if counts => CounterOp::Add { name: key, by: 1 + serial % 6 }.encode(),
            _ => op,
        }
    }

    fn key_op(rng: &mut fastrand::Rng, key: &str, other: &str, value: &str) -> Bytes {
        let (key, other, value) = (key.as_bytes(), other.as_bytes(), value.as_bytes());
        match rng.u8(..10) {
            0 => Op::delete(key),
            1 => Op::compare_and_swap(key, rng.u64(..20), value),
            2 => Op::delete_prefix(b"key1"),
            3 => Op::Transaction(Transaction {
                compare: vec![Compare { key, condition: Condition::Exists }],
                then: vec![
                    TransactionOp::Put { key: other, value, ttl_ms: None },
                    TransactionOp::Delete { key },
                ],
                otherwise: vec![TransactionOp::Put { key, value, ttl_ms: None }],
            }),
            4 => Op::Put { key, value, ttl_ms: Some(1 + rng.u64(..500)), condition: None },
            _ => Op::put(key, value),
        }
        .encode()
    }

    /// Returns the id of a frame with an unknown outcome and no call in flight.
    pub(crate) fn unresolved(&self) -> Option<FrameId> {
        let idle = self.requests.iter().filter(|request| request.call.is_none());
        let serials = idle.flat_map(|request| &request.serials);
        serials.map(|serial| &self.open[serial]).find(|open| open.unknown).map(|open| open.frame.id)
    }

    /// Returns whether the client has yet to settle the frame.
    pub(crate) fn awaits(&self, id: FrameId) -> bool {
        id.session == self.session() && self.open.contains_key(&id.serial)
    }

    /// Handles the answer to a call.
    pub(crate) fn answered(
        &mut self,
        call: u64,
        answer: &Result<Vec<Decision>, ProposeError>,
    ) -> Checked {
        let Some(index) = self.requests.iter().position(|request| request.call == Some(call))
        else {
            return Ok(());
        };
        self.requests[index].call = None;
        let serials = self.requests[index].serials.clone();
        match answer {
            Ok(decisions) => {
                if decisions.len() != serials.len() {
                    return violation(format!(
                        "{} frames have {} decisions",
                        serials.len(),
                        decisions.len()
                    ));
                }
                for (serial, decision) in serials.into_iter().zip(decisions) {
                    self.decided(serial, decision)?;
                }
            }
            Err(ProposeError::SessionEnded) => self.renew(),
            Err(error) if error.may_commit() => self.mark_unknown(&serials),
            Err(_) => {}
        }
        Ok(())
    }

    fn decided(&mut self, serial: u64, decision: &Decision) -> Checked {
        let Some(open) = self.open.get_mut(&serial) else { return Ok(()) };
        let id = open.frame.id;
        match decision {
            Decision::Accept(_) => {
                self.settle(serial);
                self.answered += 1;
                match serial {
                    FrameId::OPEN => self.opened = true,
                    FrameId::CLOSE => self.renew(),
                    _ => {}
                }
            }
            Decision::Reject(Rejection::Expired) => self.settle(serial),
            Decision::Reject(rejection) => {
                return violation(format!("{id} rejected: {rejection}"));
            }
            Decision::Timeout => open.unknown = true,
            Decision::Undecided => {
                return violation(format!("{id}: a proposal answered Undecided"));
            }
        }
        Ok(())
    }

    /// Removes an answered frame from its request.
    fn settle(&mut self, serial: u64) {
        self.open.remove(&serial);
        for request in &mut self.requests {
            if let Ok(at) = request.serials.binary_search(&serial) {
                request.serials.remove(at);
            }
        }
        self.requests.retain(|request| !request.serials.is_empty());
    }

    fn mark_unknown(&mut self, serials: &[u64]) {
        for serial in serials {
            if let Some(open) = self.open.get_mut(serial) {
                open.unknown = true;
            }
        }
    }

    /// Handles the result of a decision query.
    pub(crate) fn learned(&mut self, id: FrameId, decision: &Decision) {
        let is_open =
            |request: &Request| request.call.is_none() && request.serials.contains(&id.serial);
        if matches!(decision, Decision::Accept(_))
            && id.session == self.session()
            && self.requests.iter().any(is_open)
        {
            self.settle(id.serial);
            self.answered += 1;
        }
    }

    /// Replaces the ended session. Frames with an unknown outcome become orphans; the others are
    /// dropped.
    fn renew(&mut self) {
        self.orphans += self.open.values().filter(|open| open.unknown).count() as u64;
        self.open.clear();
        self.requests.clear();
        self.opened = false;
        self.generation += 1;
        self.next = 1;
    }

    /// Abandons a call that will not be answered, or that the client has stopped waiting for.
    pub(crate) fn lost(&mut self, call: u64) {
        if let Some(request) = self.requests.iter_mut().find(|request| request.call == Some(call)) {
            request.call = None;
            let serials = request.serials.clone();
            self.mark_unknown(&serials);
        }
    }

    /// Returns a call in flight, if any.
    pub(crate) fn waits_for(&self) -> Option<u64> {
        self.requests.iter().find_map(|request| request.call)
    }

    /// Describes the unanswered frames.
    pub(crate) fn waiting(&self) -> String {
        let serials: Vec<_> = self.open.keys().collect();
        format!("client {}, session {}: {serials:?}", self.number, self.generation)
    }

    /// Returns whether every frame has been answered.
    pub(crate) fn is_done(&self) -> bool {
        self.open.is_empty()
    }
}

/// Returns a value size for runs with large frames. Sizes are often near the batch limits, but two
/// values always fit into one transaction.
fn large(rng: &mut fastrand::Rng) -> usize {
    match rng.u8(..6) {
        0 => BATCH_BYTES_MAX / 2 - rng.usize(200..600),
        1 => BATCH_BYTES_MAX / 3 - rng.usize(..400),
        2 => rng.usize(..BATCH_BYTES_MAX / 2 - 200),
        3 => rng.usize(..64 << 10),
        _ => rng.usize(..200),
    }
}

/// Returns a put whose payload is at or just below the frame size limit.
fn largest(key: &str, mut value: String) -> Bytes {
    let put = |value: &str| Op::put(key.as_bytes(), value.as_bytes()).encode();
    value.extend(std::iter::repeat_n('x', FRAME_BYTES_MAX - value.len()));
    let over = put(&value).len() - FRAME_BYTES_MAX;
    value.truncate(FRAME_BYTES_MAX - over);
    put(&value)
}

/// Returns whether `error` guarantees that none of the call's `frames` frames will be decided.
pub(crate) fn refuses_all(error: &ProposeError, frames: usize) -> bool {
    // `SessionEnded` applies to one frame; other frames of the call may have been decided.
    !error.may_commit() && (frames == 1 || *error != ProposeError::SessionEnded)
}
