//! Pins the text that nodes hash into the history and store in checkpoints.
//!
//! Nodes that word a refusal differently compute different history hashes and stop. If this test
//! fails, restore the string and reword it where it is displayed.
//!
//! `replicated_text.golden` is the output of [`transcript`] linked against release `a58d63e`.
//! Never regenerate it from newer code.

use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{BatchEncoder, BatchHead, HistoryHash, ProtocolVersion};
use quorate_driver_local::{Local, LocalConfig};
use quorate_host_core::{Answer, CoreConfig, Effects, HostCore, Responders, Start};
use quorate_replicator::{
    Batch, BatchFrame, CallSignature, Frame, FrameId, GroupId, LogTime, NodeId, Outcomes,
    SessionId, ShardKey, StateMachine,
};
use quorate_services::events::Events;
use quorate_services::events::protocol::{APPEND, SAVE};
use quorate_services::lock::LockExtension;
use quorate_services::lock::protocol::ACQUIRE;
use quorate_shard::envelope::{encode_op, encode_refusal, write_body};
use quorate_shard::kv::{Op, Transaction, TransactionOp};
use quorate_shard::{Refusal, Rules, ShardMachine, ShardView, Shards};
use quorate_storage::{Body, Entry, Recovered, Tag};

// Operation kinds that `quorate-shard` does not export.
const PUT: u16 = 1;
const TRANSACTION: u16 = 3;
const SET_RULES: u16 = 100;
const SET_STATE_LIMIT: u16 = 101;

const GROUP: GroupId = GroupId::new(0);
const NODE: NodeId = NodeId::new(1);
const SESSION: SessionId = SessionId::new([b's'; 16]);
const LOG_TIME: LogTime = LogTime::from_ms(1000);

/// A name, and the operations of one batch. The reply to the last operation is pinned.
type Case = (&'static str, Vec<Bytes>);

#[test]
fn replicated_text_matches_the_release() {
    let (actual, golden) = (transcript(), include_str!("replicated_text.golden"));
    for (actual, golden) in actual.iter().zip(golden.lines()) {
        assert_eq!(actual, golden, "replicated bytes changed; fix the code, not the golden file");
    }
    assert_eq!(actual.len(), golden.lines().count());
}

/// Returns the lines of the golden file.
pub(crate) fn transcript() -> Vec<String> {
    let mut lines = vec![format!("machine name: {}", machine().name())];
    for (name, operations) in [shard_cases(), lock_cases(), event_cases()].concat() {
        let frames = frames(operations);
        lines.push(format!("{name}: [{}]", last_reply(&frames).escape_ascii()));
        let core = replay(config(), &[&frames]);
        lines.push(format!("{name}: history {}", history(&core)));
    }
    for (name, operations) in cases_without_history() {
        lines.push(format!("{name}: [{}]", last_reply(&frames(operations)).escape_ascii()));
    }
    // Only third-party extensions return this variant.
    let other = encode_refusal(&Refusal::Other { code: 1, detail: "detail".into() });
    lines.push(format!("custom refusal: [{}]", other.escape_ascii()));
    let unregistered = machine().validate(&frame(1, encode_op(SET_RULES, &(2,))));
    lines.push(format!("unregistered rules: {}", unregistered.unwrap_err()));
    lines.extend(stored_rejections("stored rejections", 1000));
    lines.extend(stored_rejections("evicted reason", 0));
    lines.extend(unstored_rejections());
    lines
}

fn shard_cases() -> Vec<Case> {
    let delete_prefix = |keys_max| Op::DeletePrefix { prefix: b"k", keys_max }.encode();
    let zero_ttl = Op::Put { key: b"k", value: b"v", ttl_ms: Some(0), condition: None };
    let unknown_step = ([(); 0], [(9, Bytes::from_static(b"k"), (), ())], [(); 0]);
    let limit = encode_op(SET_STATE_LIMIT, &(1,));
    vec![
        ("empty operation", vec![Bytes::new()]),
        ("truncated kind", vec![Bytes::from_static(&[1, 1])]),
        ("wrong body", vec![encode_op(PUT, &true)]),
        ("trailing bytes", vec![[&put(1)[..], &[0]].concat().into()]),
        ("kv empty key", vec![Op::put(b"", b"v").encode()]),
        ("kv long key", vec![Op::put(&[b'k'; 4097], b"v").encode()]),
        ("kv zero ttl", vec![zero_ttl.encode()]),
        ("kv delete zero keys", vec![delete_prefix(0)]),
        ("kv delete too many keys", vec![delete_prefix(u32::MAX)]),
        ("kv unknown step", vec![encode_op(TRANSACTION, &unknown_step)]),
        ("kv too many steps", vec![gets(129)]),
        ("kv large reply", vec![put(8192), gets(128)]),
        ("state full", vec![limit.clone(), put(1)]),
        ("state limit below usage", vec![put(1), limit]),
    ]
}

fn lock_cases() -> Vec<Case> {
    let acquire = |name: &str, holder: &str, ttl_ms: u32, wait_ms: u32, metadata: &str| {
        vec![encode_op(ACQUIRE, &(name, holder, ttl_ms, wait_ms, 0, metadata))]
    };
    let contend = |holders: u32, wait_ms| {
        (0..holders).flat_map(|n| acquire("l", &format!("h{n}"), 100, wait_ms, "")).collect()
    };
    let long = "x".repeat(2000);
    vec![
        ("lock empty name", acquire("", "h", 1, 0, "")),
        ("lock empty holder", acquire("l", "", 1, 0, "")),
        ("lock long name", acquire(&long, "h", 1, 0, "")),
        ("lock long holder", acquire("l", &long, 1, 0, "")),
        ("lock long metadata", acquire("l", "h", 1, 0, &long)),
        ("lock zero ttl", acquire("l", "h", 0, 0, "")),
        ("lock long ttl", acquire("l", "h", u32::MAX, 0, "")),
        ("lock long wait", acquire("l", "h", 1, u32::MAX, "")),
        ("lock granted", contend(1, 0)),
        ("lock held", contend(2, 0)),
        ("lock waiting", contend(2, 100)),
        ("lock queue full", contend(258, 100)),
    ]
}

fn event_cases() -> Vec<Case> {
    let data = Bytes::from_static(b"data");
    let append = |stream: &str, expected: u64, labels: std::ops::Range<u32>| {
        let labels: Vec<_> = labels.map(|n| (n.to_string(), "v")).collect();
        encode_op(APPEND, &(stream, expected, [&data, &data], "open", labels))
    };
    let save = |upto: u64| encode_op(SAVE, &("s", upto, &data));
    vec![
        ("events empty name", vec![append("", 0, 0..0)]),
        ("events NUL in name", vec![append("s\0", 0, 0..0)]),
        ("events long name", vec![append(&"s".repeat(513), 0, 0..0)]),
        ("events too many labels in append", vec![append("s", 0, 0..33)]),
        ("events too many labels in stream", vec![append("s", 0, 0..32), append("s", 2, 32..33)]),
        ("events appended", vec![append("s", 0, 0..1)]),
        ("events conflict", vec![append("s", 0, 0..0), append("s", 1, 0..0)]),
        ("events empty snapshot", vec![save(0)]),
        ("events snapshot ahead", vec![save(1)]),
        ("events snapshot saved", vec![append("s", 0, 0..0), save(2)]),
        ("events snapshot older", vec![append("s", 0, 0..0), save(2), save(1)]),
    ]
}

/// The engine stops at an unknown operation, and hashing 64 MiB of replies is slow.
fn cases_without_history() -> Vec<Case> {
    vec![
        ("unknown version", vec![Bytes::from_static(&[99])]),
        ("unknown kind", vec![encode_op(u16::MAX, &())]),
        ("large batch replies", [vec![put(500_000)], vec![gets(2); 68]].concat()),
    ]
}

/// Returns the checkpointed session and the history hash after an expired and a refused frame.
fn stored_rejections(name: &str, reply_bytes_max: usize) -> [String; 2] {
    let mut config = config();
    config.sessions.reply_bytes_max = reply_bytes_max;
    let interval = config.checkpoint.interval;
    let mut frames = frames(vec![encode_op(SET_RULES, &(1,)), put(1), put(1)]);
    frames[1].valid_until = Some(LogTime::ZERO);
    // Rules take effect from the next batch.
    let mut core = replay(config, &[&frames[..1], &frames[1..]]);
    let mut effects = Effects::default();
    core.turn(interval, &mut effects);
    let mut sessions = effects.checkpoint.expect("a checkpoint is due").host;
    let session = sessions.next().unwrap().value.unwrap();
    [format!("{name}: [{}]", session.escape_ascii()), format!("{name}: history {}", history(&core))]
}

/// Returns the decisions and history hashes of the rejections that no session stores.
fn unstored_rejections() -> Vec<String> {
    let signature = CallSignature { frames: 1, key: Bytes::new(), signature: Bytes::new() };
    let open = Frame {
        valid_until: Some(LogTime::from_ms(1 << 50)),
        signed: Some(Box::new(signature)),
        ..Frame::open_session(SessionId::new([b't'; 16]), shard())
    };
    let mut lines = Vec::new();
    for (name, rejected) in [("reused id", frame(1, put(2))), ("session valid too long", open)] {
        let mut core = replay(config(), &[&[frame(1, put(1)), rejected.clone()]]);
        let history = history(&core);
        let mut effects = Effects::default();
        core.propose(rejected.into(), Duration::from_secs(1), (), &mut effects);
        while core.turn(Duration::ZERO, &mut effects) {}
        let [Answer::Propose((), Ok(decision))] = &effects.answers[..] else {
            panic!("{name}: expected a decision, got {:?}", effects.answers);
        };
        let mut encoded = Vec::new();
        write_body(&mut encoded, decision);
        lines.push(format!("{name}: [{}]", encoded.escape_ascii()));
        lines.push(format!("{name}: history {history}"));
    }
    lines
}

/// Applies one batch to a new state machine and returns the last reply.
fn last_reply(frames: &[Frame]) -> Bytes {
    let frames: Vec<_> =
        (0..).zip(frames).map(|(slot, frame)| BatchFrame { slot, frame: frame.clone() }).collect();
    let batch = Batch { group: GROUP, epoch: 1, index: 1, log_time: LOG_TIME, frames: &frames };
    let mut outcomes = Outcomes::default();
    machine().apply(&batch, &mut outcomes);
    outcomes.replies().last().unwrap().clone()
}

/// Starts a node from a log that opens the session and then contains `batches`.
fn replay(config: CoreConfig, batches: &[&[Frame]]) -> HostCore<NoReplyChannels> {
    // The engine skips the history check for an index that it has not applied.
    let witness = HistoryHash { index: u64::MAX, history: [0; 32] };
    let head = BatchHead { log_time: LOG_TIME, witness };
    let open = [Frame::open_session(SESSION, shard())];
    let entries = (1..).zip([&[&open[..]], batches].concat()).map(|(index, frames)| {
        let body = Body::Frames(BatchEncoder::default().encode(
            ProtocolVersion::V1,
            &head,
            None,
            frames.iter(),
        ));
        Entry { index, tag: Tag::ZERO, head: Bytes::new(), body }
    });
    let start = Start {
        members: vec![NODE],
        incarnation: [1; 16],
        seed: 1,
        machine: Box::new(machine()),
        checkpoint: None,
        log: Recovered { first: 1, entries: entries.collect(), ..Recovered::default() },
    };
    let mut core =
        HostCore::open(config, &Local, &LocalConfig::default(), start, Duration::ZERO).unwrap();
    while core.turn(Duration::ZERO, &mut Effects::default()) {}
    assert_eq!(core.faulted(), None);
    assert_eq!(core.status().applied, batches.len() as u64 + 1);
    core
}

fn history(core: &HostCore<NoReplyChannels>) -> blake3::Hash {
    core.status().history.into()
}

fn config() -> CoreConfig {
    let mut config = CoreConfig::new(GROUP, NODE);
    config.volatile = true;
    config
}

fn machine() -> ShardMachine {
    Shards::builder().extension(LockExtension).extension(Events).rules(1, RefuseAll).build().0
}

fn shard() -> ShardKey {
    ShardKey::new("org", "ns").unwrap()
}

fn frame(serial: u64, operation: Bytes) -> Frame {
    Frame::new(FrameId { session: SESSION, serial }, shard(), operation)
}

fn frames(operations: Vec<Bytes>) -> Vec<Frame> {
    (1..).zip(operations).map(|(serial, operation)| frame(serial, operation)).collect()
}

fn put(value_bytes: usize) -> Bytes {
    Op::put(b"k", &vec![b'v'; value_bytes]).encode()
}

fn gets(count: usize) -> Bytes {
    let then = vec![TransactionOp::Get { key: b"k" }; count];
    Op::Transaction(Transaction { then, ..Transaction::default() }).encode()
}

#[derive(Debug)]
struct RefuseAll;

impl Rules for RefuseAll {
    fn check(&self, _: &Frame, _: ShardView<'_>) -> Result<(), String> {
        Err("reason from the application".into())
    }
}

#[derive(Debug)]
struct NoReplyChannels;

impl Responders for NoReplyChannels {
    type Propose = ();
    type ProposeMany = ();
    type Read = ();
    type Decision = ();
    type Subscribe = ();
    type Admin = ();
}
