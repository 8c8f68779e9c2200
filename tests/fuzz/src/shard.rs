//! Fuzzes the operations, queries and checkpoints of a state machine with all services.

use std::collections::BTreeMap;
use std::collections::btree_map::IntoIter;

use bytes::Bytes;
use quorate::builtin;
use quorate::events::Place;
use quorate::events::protocol::{APPEND, FEED, LOAD, SAVE, TRIM};
use quorate::lock::protocol::{ACQUIRE, LOCKS, RELEASE, RENEW};
use quorate_replicator::{
    Batch, BatchFrame, CheckpointReader, Frame, FrameId, GroupId, LogTime, Outcomes, Pair,
    RestoreError, SessionId, ShardKey, StateMachine as _,
};
use quorate_services::etcd::protocol as etcd;
use quorate_shard::access::operation_of;
use quorate_shard::kv::{Compare, Condition, Op, PutOptions, Reply, Transaction, TransactionOp};
use quorate_shard::state::{Context, Map, Replicated, wire};
use quorate_shard::{Refusal, ShardMachine, Shards, envelope};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as ByteString;

use crate::input::{Input, SeedBuilder, round_trip};

type Store = BTreeMap<Bytes, Bytes>;

struct Reader(IntoIter<Bytes, Bytes>);

impl CheckpointReader for Reader {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next())
    }
}

pub(crate) fn machine() -> (ShardMachine, Shards) {
    builtin::shards().register::<Notes>().build()
}

/// A replicated type with a map, a deadline, and a command that can nest.
#[derive(Default, Serialize, Deserialize)]
struct Notes {
    texts: Map<String, Vec<u8>>,
    clear_at: Option<LogTime>,
}

#[derive(Serialize, Deserialize)]
enum Note {
    Write(String, Vec<u8>),
    ClearIn(u8),
    Quoted(Box<Self>),
}

impl Replicated for Notes {
    const NAME: &str = "notes";
    type Command = Note;
    type Reply = usize;

    fn apply(&mut self, note: Note, context: &Context) -> usize {
        match note {
            Note::Write(title, text) => drop(self.texts.insert(title, text)),
            Note::ClearIn(ms) => self.clear_at = Some(context.log_time().plus_ms(ms.into())),
            Note::Quoted(note) => return self.apply(*note, context),
        }
        self.texts.len()
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.clear_at
    }

    fn on_deadline(&mut self, _: &Context) {
        *self = Self::default();
    }
}

pub(crate) fn shards() -> [ShardKey; 2] {
    ["acme/orders", "acme/users"].map(|name| ShardKey::parse(name).expect("the shard key is valid"))
}

pub(crate) fn step(
    machine: &mut ShardMachine,
    index: u64,
    log_time: u64,
    shard: &ShardKey,
    payload: &[u8],
) -> Bytes {
    let id = FrameId { session: SessionId::new([1; 16]), serial: index };
    let frame = Frame::new(id, shard.clone(), payload.to_vec());
    // A node stops at the activation of a type that it lacks, and therefore never proposes one.
    let kind = envelope::open_op(operation_of(payload)).map(|(kind, _)| kind);
    if kind == Ok(wire::ACTIVATE) && machine.knows(&frame).is_err() {
        return envelope::encode_refusal(&Refusal::UnknownKind { kind: wire::ACTIVATE });
    }
    let frames = [BatchFrame { slot: 0, frame }];
    let log_time = LogTime::from_ms(log_time);
    let mut outcomes = Outcomes::default();
    outcomes.reset(true);
    let batch = Batch { group: GroupId::new(0), epoch: 0, index, log_time, frames: &frames };
    machine.apply(&batch, &mut outcomes);
    let [reply] = outcomes.replies() else {
        panic!("{} replies to one frame", outcomes.replies().len())
    };
    reply.clone()
}

fn checkpoint(machine: &mut ShardMachine, store: &mut Store) {
    for Pair { key, value } in machine.begin_checkpoint() {
        match value {
            Some(value) => drop(store.insert(key, value)),
            None => drop(store.remove(&key)),
        }
    }
}

/// Applies payloads, advancing log time by one input byte each. Checks that a state machine
/// restored from a checkpoint along the way gives the same replies.
pub(crate) fn apply(bytes: &[u8]) {
    let mut input = Input(bytes);
    let ((mut machine, state), mut store, shards) = (machine(), Store::new(), shards());
    let (mut index, mut log_time) = (0, 0);
    while !input.is_empty() {
        let (what, later, payload) = (input.u8(), input.u8(), input.piece());
        (index, log_time) = (index + 1, log_time + u64::from(later));
        round_trip(payload, |bytes| Op::decode(bytes).map(|op| op.encode()), Clone::clone);
        let shard = &shards[usize::from(what % 2)];
        if what & 2 != 0 {
            checkpoint(&mut machine, &mut store);
            let (mut restored, _) = self::machine();
            restored
                .restore(&mut Reader(store.clone().into_iter()))
                .expect("a stored checkpoint restores");
            let reply = step(&mut machine, index, log_time, shard, payload);
            assert_eq!(step(&mut restored, index, log_time, shard, payload), reply);
            continue;
        }
        let reply = step(&mut machine, index, log_time, shard, payload);
        let is_done =
            envelope::open_answer(&reply).expect("a client can read every answer").is_ok();
        if is_done && Op::decode(payload).is_ok() {
            Reply::decode(&reply).expect("a key-value reply decodes");
        }
        let answer = state.query(shard, payload).expect("no operation has panicked");
        let _ = envelope::open_answer(&answer).expect("a client can read every answer");
    }
    let _ = Reply::decode(&Bytes::copy_from_slice(bytes));
}

/// Checks that arbitrary checkpoint pairs are rejected or restore a working state machine.
pub(crate) fn restore(bytes: &[u8]) {
    let mut store = Store::new();
    for pair in Input(bytes).pieces() {
        let mut pair = Input(pair);
        let key = Bytes::copy_from_slice(pair.piece());
        store.insert(key, Bytes::copy_from_slice(pair.0));
    }
    let (mut machine, _) = machine();
    if machine.restore(&mut Reader(store.into_iter())).is_ok() {
        for (index, payload) in (1..).zip(etcd_ops()) {
            step(&mut machine, index, 1 << 39, &shards()[0], &payload);
        }
        for shard in &shards() {
            for (index, payload) in (1..).zip(ops()) {
                step(&mut machine, index, 1 << 40, shard, &payload);
            }
        }
        checkpoint(&mut machine, &mut Store::new());
    }
}

fn ops() -> Vec<Bytes> {
    let (key, value) = (&b"a"[..], &b"1"[..]);
    let transaction = Transaction {
        compare: vec![Compare { key, condition: Condition::Revision(1) }],
        then: vec![
            TransactionOp::Put { key: b"b", value, ttl_ms: Some(5) },
            TransactionOp::Get { key },
        ],
        otherwise: vec![TransactionOp::Delete { key }],
    };
    let missing = PutOptions::default().only_if(Condition::Missing).ttl_ms(9);
    let ops = [
        Op::put(key, value),
        Op::Put { key, value, ttl_ms: missing.ttl_ms, condition: missing.condition },
        Op::delete(key),
        Op::Transaction(transaction),
        Op::DeletePrefix { prefix: key, keys_max: 3 },
    ];
    let nothing = None::<()>;
    let events = [ByteString::new(b"one"), ByteString::new(b"two")];
    let services = [
        envelope::encode_op(ACQUIRE, &("lock", "a", 5_000, 0, 0, "")),
        envelope::encode_op(ACQUIRE, &("lock", "b", 5_000, 5_000, -1, "waits")),
        envelope::encode_op(RENEW, &("lock", 6, 9_000)),
        envelope::encode_op(RELEASE, &("lock", 6)),
        envelope::encode_op(LOCKS, &("", nothing, 9)),
        envelope::encode_op(APPEND, &("stream", Some(0), &events, "open", [("label", "x")])),
        envelope::encode_op(SAVE, &("stream", 1, events[0])),
        envelope::encode_op(TRIM, &("stream", Place::END)),
        envelope::encode_op(LOAD, &("stream", 0, true)),
        envelope::encode_op(FEED, &(Place::default(), 9)),
    ];
    let write = Note::Write("title".into(), vec![1, 2]);
    let notes = [Note::Quoted(Box::new(write)), Note::ClearIn(20)]
        .map(|note| wire::command::<Notes>(&note).expect("a note can be encoded"));
    let types = [wire::activation::<Notes>()].into_iter().chain(notes);
    ops.iter().map(Op::encode).chain(services).chain(types).collect()
}

/// They have seeds of their own, because every change of a seed runs all of its operations.
fn etcd_ops() -> [Bytes; 6] {
    use etcd::{Follow, KeyRange, Put, Range, Step, Txn};

    let (keys, from) = (KeyRange::ALL, etcd::Place::first(2));
    let put = Step::Put(Put { key: b"a", value: Some(b"1"), lease: Some(7), with_previous: true });
    let old = Range { revision: Some(2), ..Range::new(keys) };
    let delete = Step::Delete { keys, with_previous: true };
    let txn = |steps| envelope::encode_op(etcd::TXN, &Txn::new(Vec::new(), steps, Vec::new()));
    [
        envelope::encode_op(etcd::GRANT, &(7, 2)),
        txn(vec![put.clone()]),
        txn(vec![delete, put, Step::Range(old)]),
        envelope::encode_op(etcd::COMPACT, &3),
        envelope::encode_op(
            etcd::EVENTS,
            &Follow { keys, from, with_previous: true, is_live: true },
        ),
        envelope::encode_op(etcd::REVOKE, &7),
    ]
}

pub(crate) fn payloads() -> Vec<Vec<u8>> {
    let mut seeds: Vec<_> =
        ops().iter().map(|op| SeedBuilder::default().u8(0).u8(1).piece(op).0).collect();
    let all = |what: u8| {
        ops().iter().fold(SeedBuilder::default(), |all, op| all.u8(what).u8(9).piece(op)).0
    };
    let etcd = etcd_ops().iter().fold(SeedBuilder::default(), |all, op| all.u8(2).u8(9).piece(op));
    seeds.extend([all(0), all(3), etcd.0]);
    seeds
}

pub(crate) fn stores() -> Vec<Vec<u8>> {
    let ((mut machine, _), mut store, mut seeds) = (machine(), Store::new(), Vec::new());
    let shards = shards();
    for (index, op) in (1..).zip(ops()) {
        step(&mut machine, index, index, &shards[index as usize % 2], &op);
        checkpoint(&mut machine, &mut store);
        seeds.push(seed_of(&store));
    }
    let ((mut machine, _), mut store) = (self::machine(), Store::new());
    for (index, op) in (1..).zip(&etcd_ops()[..4]) {
        step(&mut machine, index, index, &shards[0], op);
    }
    checkpoint(&mut machine, &mut store);
    seeds.push(seed_of(&store));
    seeds
}

fn seed_of(store: &Store) -> Vec<u8> {
    let written = store.iter().fold(SeedBuilder::default(), |all, (key, value)| {
        let pair = SeedBuilder::default().piece(key).0;
        all.piece(&[&pair[..], value].concat())
    });
    written.0
}
