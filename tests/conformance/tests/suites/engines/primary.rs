//! A primary-backup engine. The first node is always the primary; nothing is decided without it.
//!
//! An entry is decided once it is durable on the primary and on a majority, so the primary holds
//! every decided entry. After a restart, its whole log is decided once a majority acknowledges it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_conformance::EngineFactory;
use quorate_driver_api::{
    Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus, Input, Message, Now, Opening,
    Outgoing, Output, Placed, ReadAnswer, ReadId, TimerId,
};
use quorate_replicator::limits::BATCH_BYTES_MAX;
use quorate_replicator::{AdminError, Capabilities, NodeId, Role, Tolerance};
use quorate_storage::{Body, Entry, Index, Record, Seq, Tag};

/// A fault that can be planted in the primary-backup engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// Backups acknowledge entries that are not durable yet.
    AcksBeforeDurable,
    /// The primary does not wait for acknowledgements.
    DecidesAlone,
    /// Backups keep entries that conflict with those of the primary.
    NeverCuts,
    /// Backups answer reads with their own delivered index.
    ReadsLocally,
    /// A restarted primary answers reads before it has recovered the decided index.
    ReadsTooEarly,
    /// The primary does not retransmit when its timer fires.
    NeverResends,
    /// A snapshot is installed without resetting the log.
    InstallsWithoutReset,
    /// The primary sends a snapshot at an index that has no checkpoint.
    SendsNoCheckpoint,
    /// Sends wait for a write that does not exist.
    SendsAfterNoWrite,
    /// Notes are written again at open.
    RewritesNotes,
    /// The primary limits the entries of a message, but not its bytes.
    SendsTooMuch,
    /// A backup installs a snapshot although its log continues beyond it.
    InstallsLateSnapshot,
    /// A backup accepts the request for a snapshot, but does not ask the primary.
    ForgetsSnapshotRequest,
    /// A backup sends only 32 bits of the id of a read.
    TruncatesReadIds,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Factory(pub(crate) Fault, pub(crate) usize);

impl EngineFactory for Factory {
    type Driver = Driver;

    fn nodes(&self) -> usize {
        self.1
    }

    fn driver(&self) -> Driver {
        Driver(self.0)
    }

    fn seeds(&self) -> u64 {
        10
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(20)
    }
}

#[derive(Debug)]
pub(crate) struct Driver(Fault);

const RESEND: TimerId = TimerId(1);
const RESEND_INTERVAL: Duration = Duration::from_millis(20);
const WINDOW: Index = 8;
const ENTRIES_PER_MESSAGE: usize = 4;

/// The prefix of every message, which distinguishes it from random bytes.
const MAGIC: u32 = 0x7072_696d;
const APPEND: u8 = 1;
const ACK: u8 = 2;
const READ: u8 = 3;
const READ_REPLY: u8 = 4;

#[derive(Debug)]
struct Primary {
    fault: Fault,
    node: NodeId,
    members: Vec<NodeId>,
    /// Incremented each time the primary starts.
    epoch: u64,
    entries: BTreeMap<Index, Entry>,
    /// The puts that are not durable.
    puts: BTreeMap<Seq, Index>,
    /// The last entry of this node's log that is durable.
    durable: Index,
    last: Index,
    /// The last index known to match the primary's log.
    matched: Index,
    decided: Index,
    delivered: Index,
    /// The last index in the log at startup. Entries up to it may already be decided.
    found: Index,
    checkpoint: Index,
    acked: BTreeMap<NodeId, Index>,
    streaming: Vec<NodeId>,
    changed: bool,
}

impl EngineDriver for Driver {
    const NAME: &'static str = "primary";
    const CAPABILITIES: Capabilities = Capabilities::new(Tolerance::Crashes, &[]);
    type Config = ();

    fn open(&self, (): &(), opening: Opening, out: &mut Output) -> Result<Box<dyn Engine>, String> {
        let Opening { node, members, checkpoint, log, .. } = opening;
        let checkpoint = checkpoint.map_or(0, |checkpoint| checkpoint.index);
        let state = log.state.as_deref().and_then(|state| state.try_into().ok());
        let epoch = state.map_or(0, u64::from_le_bytes);
        let entries: BTreeMap<_, _> =
            log.entries.into_iter().map(|entry| (entry.index, entry)).collect();
        let last = entries.last_key_value().map_or(0, |(index, _)| *index).max(checkpoint);
        if self.0 == Fault::RewritesNotes {
            for (index, note) in log.notes {
                out.write(true, Record::Note { index, note });
            }
        }
        let mut engine = Primary {
            fault: self.0,
            node,
            members,
            epoch,
            entries,
            puts: BTreeMap::new(),
            durable: last,
            last,
            matched: checkpoint,
            decided: checkpoint,
            delivered: checkpoint,
            found: last,
            checkpoint,
            acked: BTreeMap::new(),
            streaming: Vec::new(),
            changed: true,
        };
        if engine.leads() {
            engine.epoch += 1;
            engine.matched = last;
            engine.persist_epoch(out);
            out.timers.push((RESEND, Some(RESEND_INTERVAL)));
        }
        Ok(Box::new(engine))
    }
}

impl Primary {
    fn leads(&self) -> bool {
        self.node == self.members[0]
    }

    fn persist_epoch(&self, out: &mut Output) -> Seq {
        out.write(true, Record::State(Bytes::copy_from_slice(&self.epoch.to_le_bytes())))
    }

    fn put(&mut self, entry: Entry, out: &mut Output) {
        self.last = entry.index;
        if self.fault == Fault::RewritesNotes {
            out.write(true, Record::Note { index: entry.index, note: "seen".into() });
        }
        let seq = out.write(true, Record::Put(entry.clone()));
        self.puts.insert(seq, entry.index);
        self.entries.insert(entry.index, entry);
    }

    fn send(
        &self,
        to: NodeId,
        after: Seq,
        fields: MessageHead,
        bodies: Vec<Bytes>,
        out: &mut Output,
    ) {
        let message = Message { head: fields.encode(), bodies };
        let after = if self.fault == Fault::SendsAfterNoWrite { after + 1 } else { after };
        out.sends.push(Outgoing { to: vec![to], after, urgent: false, message });
    }

    fn append(&mut self, to: NodeId, out: &mut Output) {
        let acked = self.acked.get(&to).copied();
        let next = acked.map_or(self.last + 1, |acked| acked + 1);
        let gone = self.entries.first_key_value().map_or(self.last + 1, |(first, _)| *first);
        if next < gone && next <= self.checkpoint {
            if !self.streaming.contains(&to) {
                self.streaming.push(to);
                let wrong = u64::from(self.fault == Fault::SendsNoCheckpoint);
                let head = MessageHead(APPEND, [self.epoch, 0, 0]).encode();
                out.snapshots.push((to, self.checkpoint + wrong, head));
            }
            return;
        }
        let entries = self.entries.range(next..).take(ENTRIES_PER_MESSAGE);
        let mut bytes = 0;
        let fits = |body: &Bytes| {
            let is_first = bytes == 0;
            bytes += body.len();
            is_first || bytes <= BATCH_BYTES_MAX || self.fault == Fault::SendsTooMuch
        };
        let bodies = entries.map(|(_, entry)| encode(entry)).take_while(fits).collect();
        // Wait for write 1, which persists the epoch, so that a restart never reuses the epoch.
        let fields = MessageHead(APPEND, [self.epoch, next - 1, self.decided]);
        self.send(to, 1, fields, bodies, out);
    }

    fn appended(&mut self, from: NodeId, fields: [u64; 3], bodies: &[Bytes], out: &mut Output) {
        let [epoch, before, decided] = fields;
        if epoch < self.epoch {
            return;
        }
        if epoch > self.epoch {
            self.epoch = epoch;
            self.matched = self.decided;
            self.persist_epoch(out);
        }
        if before <= self.matched {
            for entry in bodies.iter().map_while(decode) {
                let same = self.entries.get(&entry.index).is_some_and(|own| own.tag == entry.tag);
                if entry.index <= self.matched {
                    continue;
                }
                if !same && (entry.index > self.last || self.fault != Fault::NeverCuts) {
                    if entry.index <= self.last {
                        out.write(true, Record::Cut { from: entry.index });
                        self.entries.split_off(&entry.index);
                    }
                    self.put(entry.clone(), out);
                }
                self.matched = entry.index;
            }
        }
        self.decided = self.decided.max(decided.min(self.matched));
        let after = match self.fault {
            Fault::AcksBeforeDurable => 0,
            _ => out.last_seq(),
        };
        self.send(from, after, MessageHead(ACK, [epoch, self.matched, 0]), Vec::new(), out);
    }

    fn decide(&mut self) {
        let mut durable: Vec<_> = self.members[1..]
            .iter()
            .map(|peer| self.acked.get(peer).copied().unwrap_or(0))
            .chain([self.durable])
            .collect();
        durable.sort_unstable();
        // The last index that a majority has.
        let most = durable[(durable.len() - 1) / 2];
        let most = if self.fault == Fault::DecidesAlone { self.durable } else { most };
        self.decided = self.decided.max(most.min(self.durable));
    }

    fn read_index(&self) -> Option<Index> {
        let knows = self.decided >= self.found || self.fault == Fault::ReadsTooEarly;
        knows.then_some(self.decided)
    }
}

impl Engine for Primary {
    fn step(&mut self, _: Now, input: Input, out: &mut Output) {
        match input {
            Input::Message { from, message } if self.members.contains(&from) => {
                let Some(MessageHead(kind, fields)) = MessageHead::decode(&message.head) else {
                    return;
                };
                let led = from == self.members[0] && !self.leads();
                match (kind, fields) {
                    (APPEND, fields) if led => self.appended(from, fields, &message.bodies, out),
                    (ACK, [epoch, index, _]) if self.leads() && epoch == self.epoch => {
                        let known = self.acked.insert(from, index);
                        self.changed |= known != Some(index);
                    }
                    (READ, [id, ..]) if self.leads() => {
                        if let Some(index) = self.read_index() {
                            self.send(
                                from,
                                0,
                                MessageHead(READ_REPLY, [id, index, 0]),
                                Vec::new(),
                                out,
                            );
                        }
                    }
                    (READ_REPLY, [id, index, _]) if led => {
                        out.reads.push((ReadId(id), ReadAnswer::At(index)));
                    }
                    _ => {}
                }
            }
            Input::Durable(seq) => {
                let later = self.puts.split_off(&(seq + 1));
                for (_, index) in std::mem::replace(&mut self.puts, later) {
                    self.durable = index;
                }
                self.changed = true;
            }
            Input::Timer(RESEND) if self.leads() => {
                out.timers.push((RESEND, Some(RESEND_INTERVAL)));
                self.changed = self.fault != Fault::NeverResends;
            }
            Input::Read(id) if self.leads() => {
                let answer = self.read_index().map_or(ReadAnswer::Retry, ReadAnswer::At);
                out.reads.push((id, answer));
            }
            Input::Read(id) if self.fault == Fault::ReadsLocally => {
                out.reads.push((id, ReadAnswer::At(self.delivered)));
            }
            Input::Read(ReadId(id)) => {
                let id = if self.fault == Fault::TruncatesReadIds { id & 0xffff_ffff } else { id };
                self.send(self.members[0], 0, MessageHead(READ, [id, 0, 0]), Vec::new(), out);
            }
            Input::Checkpointed { index, trim_below, .. } => {
                self.checkpoint = index;
                self.entries = self.entries.split_off(&trim_below);
                // Flush, because an acknowledgement waits for the most recent write.
                out.write(true, Record::Trim { below: trim_below });
            }
            Input::SnapshotStaged { from, index, mark, head, .. } => {
                let Some(MessageHead(APPEND, [epoch, ..])) = MessageHead::decode(&head) else {
                    return;
                };
                if from != self.members[0] || epoch < self.epoch {
                    return;
                }
                if index <= self.delivered {
                    // The snapshot is stale. Report this node's progress to the primary.
                    let (fields, after) =
                        (MessageHead(ACK, [epoch, self.matched, 0]), out.last_seq());
                    return self.send(from, after, fields, Vec::new(), out);
                }
                let is_in_log = self.entries.get(&index).is_some_and(|own| own.tag.0 == mark[..]);
                if is_in_log && self.fault != Fault::InstallsLateSnapshot {
                    // A reset would drop the later entries, which may be acknowledged.
                    (self.matched, self.decided) =
                        (self.matched.max(index), self.decided.max(index));
                    return self.appended(from, [epoch, index, index], &[], out);
                }
                self.entries.clear();
                self.puts.clear();
                (self.last, self.durable, self.matched) = (index, index, index);
                (self.decided, self.delivered, self.checkpoint) = (index, index, index);
                let after = match self.fault {
                    Fault::InstallsWithoutReset => 0,
                    _ => out.write(true, Record::Reset { index }),
                };
                out.deliveries.push(Delivery { after, what: Deliver::Install { index, mark } });
            }
            Input::Admin { ticket, .. } => {
                out.admin.push((ticket, Err(AdminError::Unsupported { driver: "primary".into() })));
            }
            Input::SnapshotSent { to, .. } => self.streaming.retain(|peer| *peer != to),
            _ => {}
        }
    }

    fn propose(&mut self, _: Now, body: Body, out: &mut Output) -> Result<Placed, Body> {
        let mut tag = Tag::ZERO;
        tag.0[..8].copy_from_slice(&self.epoch.to_le_bytes());
        let placed = Placed { index: self.last + 1, tag };
        self.put(Entry { index: placed.index, tag, head: Bytes::new(), body }, out);
        self.matched = self.last;
        self.changed = true;
        Ok(placed)
    }

    fn settle(&mut self, _: Now, out: &mut Output) {
        if self.leads() && std::mem::take(&mut self.changed) {
            self.decide();
            for backup in 1..self.members.len() {
                self.append(self.members[backup], out);
            }
        }
        while self.delivered < self.decided {
            let Some(entry) = self.entries.get(&(self.delivered + 1)).cloned() else { break };
            self.delivered += 1;
            let mark = Bytes::copy_from_slice(&entry.tag.0);
            out.deliveries.push(Delivery {
                after: 0,
                what: Deliver::Batch { entry, mark, proof: Bytes::new() },
            });
        }
    }

    fn demand(&self) -> Demand {
        if !self.leads() {
            return Demand::At(vec![self.members[0]]);
        }
        match WINDOW.saturating_sub(self.last - self.decided) {
            0 => Demand::Nowhere,
            free => Demand::here(u32::try_from(free).unwrap()),
        }
    }

    fn request_snapshot(&mut self) -> Result<(), String> {
        match self.fault {
            Fault::ForgetsSnapshotRequest => Ok(()),
            _ => Err("backups cannot ask for a snapshot".into()),
        }
    }

    fn status(&self) -> EngineStatus {
        EngineStatus {
            term: self.epoch,
            proposer: Some(self.members[0]),
            decided: self.decided,
            members: self.members.clone(),
            ..EngineStatus::new(if self.leads() { Role::Leader } else { Role::Follower })
        }
    }
}

/// A message head: the message kind and three fields.
struct MessageHead(u8, [u64; 3]);

impl MessageHead {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u32(MAGIC);
        bytes.put_u8(self.0);
        self.1.iter().for_each(|field| bytes.put_u64(*field));
        bytes.freeze()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.strip_prefix(&MAGIC.to_be_bytes())?;
        let (kind, rest) = bytes.split_first()?;
        let fields = rest.as_chunks::<8>().0.iter().map(|field| u64::from_be_bytes(*field));
        Some(Self(*kind, fields.collect::<Vec<_>>().try_into().ok()?))
    }
}

fn encode(entry: &Entry) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u64(entry.index);
    bytes.put_slice(&entry.tag.0);
    match &entry.body {
        Body::Frames(frames) => bytes.put_slice(frames),
        Body::Empty | Body::Members(_) => unreachable!("the suite offers frames only"),
    }
    bytes.freeze()
}

fn decode(bytes: &Bytes) -> Option<Entry> {
    let (index, rest) = bytes.split_first_chunk()?;
    let (tag, frames) = rest.split_first_chunk()?;
    let body = Body::Frames(bytes.slice_ref(frames));
    Some(Entry { index: u64::from_be_bytes(*index), tag: Tag(*tag), head: Bytes::new(), body })
}
