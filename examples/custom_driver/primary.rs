//! A consensus driver with a fixed primary: the member with the lowest id.
//!
//! The primary stores each batch before it sends it, so every follower's log is a prefix of the
//! primary's, and logs never conflict. A batch is decided once a majority has stored it.
//!
//! There is no failover and no membership change. The group waits while the primary is down. If
//! the primary loses its disk or its state, switch the driver on the follower with the longest log.

#![allow(unreachable_pub, reason = "a driver is usually a crate of its own")]

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{
    Body, Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus, Entry, Founding, Index,
    Inherited, Input, Message, Now, Opening, Outgoing, Output, Placed, ReadAnswer, ReadId, Record,
    Recovered, Seq, Tag, TimerId,
};
use quorate_replicator::limits::BATCH_BYTES_MAX;
use quorate_replicator::{
    AdminError, Capabilities, Capability, NodeId, PeerStatus, Role, Tolerance,
};

const TICK: TimerId = TimerId(0);
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the primary waits for a follower's progress before it sends the same data again.
const RETRY_AFTER: Duration = Duration::from_millis(300);
/// How long a silent peer counts as reachable.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The primary accepts no new batch while this many are not applied yet, because they stay in
/// memory.
const PROPOSALS_MAX: u64 = 8;
/// The same limit for a follower. It is higher, so that a follower catches up quickly.
const BACKLOG_MAX: u64 = 128;
/// The maximum number of entries in one message. A follower's backlog holds several messages.
const APPEND_ENTRIES_MAX: u64 = BACKLOG_MAX / 4;

/// The driver `primary`.
#[derive(Clone, Debug)]
pub struct Primary;

/// The settings in `[driver.primary]`. There are none.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {}

impl EngineDriver for Primary {
    const NAME: &'static str = "primary";
    const CAPABILITIES: Capabilities =
        Capabilities::new(Tolerance::Crashes, &[Capability::Repair, Capability::TakeOver]);
    type Config = Settings;

    fn open(
        &self,
        _: &Settings,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let Opening { node, mut members, checkpoint, log, .. } = opening;
        let hands_over = members.is_empty();
        // The stored members take precedence, so that a changed configuration cannot make a second
        // primary.
        if let Some(state) = &log.state {
            members = decode_members(state).map_err(|error| format!("stored members: {error}"))?;
        }
        members.sort_unstable();
        if !members.contains(&node) {
            return Err(format!("{node} is not among the members {members:?}, which are fixed"));
        }
        if log.state.is_none() {
            out.write(true, Record::State(encode_members(&members)));
        }
        let checkpoint = checkpoint.map_or(0, |checkpoint| checkpoint.index);
        let decided = match log.entries.last() {
            // The primary has every batch that may be decided, so the next driver gets them all.
            Some(last) if hands_over && node == members[0] => last.index,
            _ => log.decided.last().map_or(0, |(index, ..)| *index),
        };
        let decided = decided.max(checkpoint);
        let mut undelivered = VecDeque::new();
        for entry in log.entries.into_iter().filter(|entry| entry.index > checkpoint) {
            if entry.index <= decided {
                deliver(entry, out);
            } else {
                undelivered.push_back((0, entry));
            }
        }
        let followers = if node == members[0] { &members[1..] } else { &[] };
        let mut replica = Replica {
            node,
            followers: followers.iter().map(|node| (*node, Follower::UNKNOWN)).collect(),
            members,
            heard_at: BTreeMap::new(),
            undelivered,
            durable: 0,
            reset: 0,
            decided,
            delivered: decided,
            applied: checkpoint,
            checkpoint,
            is_state_lost: false,
            must_report: true,
        };
        // A single node is its own majority, and must deliver its whole log again at once.
        replica.decide(out);
        out.timers.push((TICK, Some(TICK_INTERVAL)));
        Ok(Box::new(replica))
    }

    fn take_for_decided(&self, _: NodeId, log: &mut Recovered) -> Result<(), String> {
        log.decided =
            log.entries.iter().map(|entry| (entry.index, entry.tag, Bytes::new())).collect();
        Ok(())
    }

    fn inherit(&self, _: &Settings, inherited: &Inherited) -> Result<Founding, String> {
        Ok(Founding { mark: Bytes::new(), state: Some(encode_members(&[inherited.node])) })
    }
}

/// The engine of one group on one node.
#[derive(Debug)]
struct Replica {
    node: NodeId,
    /// Sorted, so the primary is the first.
    members: Vec<NodeId>,
    /// Empty, except on the primary.
    followers: BTreeMap<NodeId, Follower>,
    /// The time of the last message from each reachable peer.
    heard_at: BTreeMap<NodeId, Now>,
    /// The entries after `delivered`, each with its write. Older entries are only in the log.
    undelivered: VecDeque<(Seq, Entry)>,
    /// The last durable write.
    durable: Seq,
    /// The write that accepted the last snapshot.
    reset: Seq,
    decided: Index,
    delivered: Index,
    applied: Index,
    checkpoint: Index,
    is_state_lost: bool,
    /// Whether this turn ends with a heartbeat, or on a follower with an acknowledgement.
    must_report: bool,
}

/// The primary's view of a follower.
#[derive(Debug)]
struct Follower {
    stored: Index,
    is_state_lost: bool,
    transfer: Transfer,
}

impl Follower {
    const UNKNOWN: Self =
        Self { stored: 0, is_state_lost: false, transfer: Transfer::Sent { retry_at: Now::ZERO } };
}

/// A follower has one transfer at a time, so a slow follower cannot fill the primary's memory.
#[derive(Debug, PartialEq, Eq)]
enum Transfer {
    Idle,
    /// The host reads entries or sends a snapshot, and reports when it is done.
    AtHost,
    /// Only an acknowledgement ends this state, so a follower that is down gets no data.
    Sent {
        retry_at: Now,
    },
}

impl Engine for Replica {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        match input {
            Input::Message { from, message } => self.receive(now, from, message, out),
            Input::Durable(seq) => {
                self.durable = seq;
                self.must_report |= !self.is_primary();
            }
            Input::Applied { index, .. } => self.applied = index,
            Input::Timer(TICK) => {
                self.heard_at.retain(|_, at| now < *at + SILENCE_MAX);
                self.must_report |= self.is_primary();
                out.timers.push((TICK, Some(TICK_INTERVAL)));
            }
            // A crash can lose the record of a decision, so a read waits for the whole log.
            Input::Read(id) if self.is_primary() => {
                out.reads.push((id, ReadAnswer::At(self.last())));
            }
            // The host retries under a new id, and ignores late answers. So a read needs no state.
            Input::Read(id) => self.send(self.primary(), Head::Read(id), Vec::new(), out),
            Input::Fetched { ticket, entries } => self.send_entries(now, ticket, entries, out),
            Input::Checkpointed { index, trim_below, .. } => {
                self.checkpoint = index;
                out.write(false, Record::Trim { below: trim_below });
            }
            Input::SnapshotStaged { from, index, mark, .. } if from == self.primary() => {
                self.install(index, mark, out);
            }
            Input::SnapshotSent { to, .. } => {
                if let Some(follower) = self.followers.get_mut(&to) {
                    follower.transfer = Transfer::Sent { retry_at: now + RETRY_AFTER };
                }
            }
            Input::Admin { ticket, .. } => {
                let reason = "the members and the primary are fixed".into();
                out.admin.push((ticket, Err(AdminError::Refused { reason })));
            }
            _ => {}
        }
    }

    fn propose(&mut self, _: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        self.append(batch, out);
        Ok(Placed { index: self.last(), tag: Tag::ZERO })
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.decide(out);
        self.start_transfers(now, out);
        if !take(&mut self.must_report) {
            return;
        }
        if self.is_primary() {
            let heartbeat = Head::Append { first: 0, decided: self.decided };
            self.followers.keys().for_each(|to| self.send(*to, heartbeat, Vec::new(), out));
        } else {
            let ack = Head::Ack { stored: self.stored(), is_state_lost: self.is_state_lost };
            self.send(self.primary(), ack, Vec::new(), out);
        }
    }

    fn demand(&self) -> Demand {
        match PROPOSALS_MAX.saturating_sub(self.last() - self.applied) {
            _ if !self.is_primary() => Demand::At(vec![self.primary()]),
            0 => Demand::Nowhere,
            room => Demand::here(room as u32),
        }
    }

    fn proposer(&self) -> Option<NodeId> {
        let needed = if self.is_primary() { self.members.len() / 2 } else { 1 };
        (self.heard_at.len() >= needed).then(|| self.primary())
    }

    fn status(&self) -> EngineStatus {
        let (role, problem) = match self.is_primary() {
            true => (Role::Leader, "the primary reaches no majority; start the other nodes"),
            false => {
                (Role::Follower, "the primary is unreachable; start the node with the lowest id")
            }
        };
        let peers = self.followers.iter().map(|(node, follower)| {
            let mut peer = PeerStatus::new(*node);
            (peer.matched, peer.lag) = (Some(follower.stored), Some(self.last() - follower.stored));
            peer
        });
        EngineStatus {
            proposer: self.proposer(),
            decided: self.decided,
            members: self.members.clone(),
            peers: peers.collect(),
            reason: self.proposer().is_none().then(|| problem.into()),
            ..EngineStatus::new(role)
        }
    }

    fn request_snapshot(&mut self) -> Result<(), String> {
        if self.is_primary() {
            return Err("the primary takes no snapshot from a follower".into());
        }
        self.is_state_lost = true;
        Ok(())
    }

    fn knows_all(&self) -> Result<(), String> {
        if !self.is_primary() {
            Err(format!("the primary may have decided more; switch on {}", self.primary()))
        } else {
            Ok(())
        }
    }
}

impl Replica {
    fn primary(&self) -> NodeId {
        self.members[0]
    }

    fn is_primary(&self) -> bool {
        self.node == self.primary()
    }

    fn last(&self) -> Index {
        self.delivered + self.undelivered.len() as u64
    }

    /// Returns the last index that is durable on this node.
    fn stored(&self) -> Index {
        self.delivered + self.undelivered.partition_point(|(seq, _)| *seq <= self.durable) as u64
    }

    fn append(&mut self, body: Body, out: &mut Output) {
        // An index has only one candidate, so it needs no tag.
        let entry = Entry { index: self.last() + 1, tag: Tag::ZERO, head: Bytes::new(), body };
        self.undelivered.push_back((out.write(true, Record::Put(entry.clone())), entry));
    }

    fn send(&self, to: NodeId, head: Head, bodies: Vec<Bytes>, out: &mut Output) {
        let (urgent, message) = (bodies.is_empty(), Message { head: head.encode(), bodies });
        // An acknowledgement covers the last snapshot, so it waits until that is durable.
        out.sends.push(Outgoing { to: vec![to], after: self.reset, urgent, message });
    }

    fn receive(&mut self, now: Now, from: NodeId, message: Message, out: &mut Output) {
        let Ok(head) = Head::decode(&message.head) else { return };
        let (is_from_primary, last) = (from == self.primary(), self.last());
        match (head, self.followers.get_mut(&from)) {
            (Head::Append { first, decided }, _) if is_from_primary => {
                for (index, bytes) in (first..Index::MAX).zip(message.bodies) {
                    // A follower that has lost its state appends nothing, because the snapshot that
                    // it waits for must cover its whole log.
                    let has_room = !self.is_state_lost && self.last() - self.applied < BACKLOG_MAX;
                    if has_room && index == self.last() + 1 {
                        let body = if bytes.is_empty() { Body::Empty } else { Body::Frames(bytes) };
                        self.append(body, out);
                    }
                }
                self.decided = self.decided.max(decided);
                self.must_report = true;
            }
            (Head::ReadAt(id, index), _) if is_from_primary => {
                out.reads.push((id, ReadAnswer::At(index)));
            }
            (Head::Ack { stored, .. }, Some(_)) if stored > last => {
                out.fault = Some(format!(
                    "the primary has lost entries {} to {stored}; switch the driver on {from}",
                    last + 1
                ));
            }
            (Head::Ack { stored, is_state_lost }, Some(follower)) => {
                if let Transfer::Sent { retry_at } = follower.transfer
                    && (stored > follower.stored || retry_at <= now)
                {
                    follower.transfer = Transfer::Idle;
                }
                (follower.stored, follower.is_state_lost) = (stored, is_state_lost);
            }
            (Head::Read(id), Some(_)) => {
                // Answer with the durable index. A crash of the primary can lose later entries, and
                // the follower would wait for them in vain.
                self.send(from, Head::ReadAt(id, self.stored()), Vec::new(), out);
            }
            _ => return,
        }
        self.heard_at.insert(from, now);
    }

    /// Decides the entries that a majority has stored, and delivers those that this node has.
    fn decide(&mut self, out: &mut Output) {
        if self.is_primary() {
            let mut stored: Vec<_> =
                self.followers.values().map(|follower| follower.stored).collect();
            stored.push(self.stored());
            stored.sort_unstable();
            let on_majority = stored[(stored.len() - 1) / 2];
            self.must_report |= on_majority > self.decided;
            self.decided = self.decided.max(on_majority);
        }
        let until = self.decided.min(self.stored());
        while let Some((_, entry)) =
            self.undelivered.pop_front_if(|(_, entry)| entry.index <= until)
        {
            let Entry { index, tag, .. } = entry;
            out.write(false, Record::Decide { index, tag, proof: Bytes::new() });
            self.delivered = index;
            deliver(entry, out);
        }
    }

    /// Asks the host for the data that each idle follower needs next.
    fn start_transfers(&mut self, now: Now, out: &mut Output) {
        let stored = self.stored();
        for (node, follower) in &mut self.followers {
            if follower.transfer != Transfer::Idle {
                continue;
            }
            if follower.is_state_lost && self.checkpoint >= follower.stored.max(1) {
                out.snapshots.push((*node, self.checkpoint, Bytes::new()));
                follower.transfer = Transfer::AtHost;
            } else if follower.is_state_lost {
                // Request a seal only because it makes the host write a checkpoint, which can then
                // be sent as a snapshot.
                out.seal = Some(self.applied);
                follower.transfer = Transfer::Sent { retry_at: now + RETRY_AFTER };
            } else if follower.stored < stored {
                let last = stored.min(follower.stored + APPEND_ENTRIES_MAX);
                out.fetches.push((node.number(), follower.stored + 1..last + 1, BATCH_BYTES_MAX));
                follower.transfer = Transfer::AtHost;
            }
        }
    }

    /// Sends fetched entries, or a snapshot if they are trimmed. The ticket is the follower's id.
    fn send_entries(
        &mut self,
        now: Now,
        ticket: u64,
        entries: Vec<(Entry, Bytes)>,
        out: &mut Output,
    ) {
        let to = NodeId::new(ticket);
        let Some(follower) = self.followers.get_mut(&to) else { return };
        let Some(first) = entries.first().map(|(entry, _)| entry.index) else {
            return out.snapshots.push((to, self.checkpoint, Bytes::new()));
        };
        follower.transfer = Transfer::Sent { retry_at: now + RETRY_AFTER };
        // The byte limit of a fetch is approximate, but that of a message is not. One batch fits.
        let (mut bodies, mut size) = (Vec::new(), 0);
        for (entry, _) in entries {
            let bytes = if let Body::Frames(bytes) = entry.body { bytes } else { Bytes::new() };
            size += bytes.len();
            if size > BATCH_BYTES_MAX && !bodies.is_empty() {
                break;
            }
            bodies.push(bytes);
        }
        self.send(to, Head::Append { first, decided: self.decided }, bodies, out);
    }

    fn install(&mut self, index: Index, mark: Bytes, out: &mut Output) {
        // A reset empties the log, so the snapshot must cover every acknowledged entry.
        if index > self.last() || index == self.last() && self.is_state_lost {
            self.reset = out.write(true, Record::Reset { index });
            let what = Deliver::Install { index, mark };
            out.deliveries.push(Delivery { after: self.reset, what });
            self.undelivered.clear();
            (self.delivered, self.decided) = (index, self.decided.max(index));
            self.is_state_lost = false;
        }
    }
}

fn deliver(entry: Entry, out: &mut Output) {
    let what = Deliver::Batch { entry, mark: Bytes::new(), proof: Bytes::new() };
    out.deliveries.push(Delivery { after: 0, what });
}

/// The head of a message.
#[derive(Clone, Copy)]
enum Head {
    /// The bodies are the batches from index `first` on. A heartbeat has none.
    Append {
        first: Index,
        decided: Index,
    },
    Ack {
        stored: Index,
        is_state_lost: bool,
    },
    Read(ReadId),
    ReadAt(ReadId, Index),
}

impl Head {
    fn encode(self) -> Bytes {
        let mut writer = Writer::default();
        match self {
            Self::Append { first, decided } => writer.u8(0).u64(first).u64(decided),
            Self::Ack { stored, is_state_lost } => writer.u8(1).u64(stored).bool(is_state_lost),
            Self::Read(id) => writer.u8(2).u64(id.0),
            Self::ReadAt(id, index) => writer.u8(3).u64(id.0).u64(index),
        }
        .finish()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let head = match reader.u8()? {
            0 => Self::Append { first: reader.u64()?, decided: reader.u64()? },
            1 => Self::Ack { stored: reader.u64()?, is_state_lost: reader.bool()? },
            2 => Self::Read(ReadId(reader.u64()?)),
            3 => Self::ReadAt(ReadId(reader.u64()?), reader.u64()?),
            _ => return Err(Malformed("unknown kind of message")),
        };
        reader.finish().map(|()| head)
    }
}

fn encode_members(members: &[NodeId]) -> Bytes {
    members.iter().fold(&mut Writer::default(), |writer, node| writer.node(*node)).finish()
}

fn decode_members(bytes: &[u8]) -> Result<Vec<NodeId>, Malformed> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| (!reader.is_at_end()).then(|| reader.node())).collect()
}
