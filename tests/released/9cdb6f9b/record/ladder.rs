//! Writes one log that climbs through all protocol versions, and takes the old rules of each.
//!
//! Each rule is used under the last version that has it. The comments name the old outcomes.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use quorate::access::Limit;
use quorate_services::etcd::protocol::{self as etcd, KeyRange, Put, Range, Step, Txn};
use quorate::events::protocol::{self as events, GroupSync, SyncStep};
use quorate::events::{Append, Filter, Place};
use quorate::kv::Op;
use quorate::lock::protocol as lock;
use quorate::shard::envelope::{self, encode_op};
use quorate_shard::state::wire::{self, Encoding};
use quorate::{Batch, CheckpointPairs, CheckpointReader, Frame, GroupId, LogTime, Node, NodeBuilder, Outcomes, ReplicatorExt as _, RestoreError, Session, ShardKey, StateMachine};
use quorate::plugin::Router;
use serde::{Deserialize, Serialize};

use crate::memo::{Command, Memo};
use crate::{Result, WITHIN, config, crash, namespace};

/// These kinds are private.
const EDIT_POLICY: u16 = 113;
const KEYED: u16 = 115;
const MOVE: u16 = 130;
const REMOVE_NAMESPACE: u16 = 131;

/// Makes the ordinary calls of a version.
pub(crate) async fn calls(version: u8) -> Result {
    let node = NodeBuilder::new(config(None)?).register::<Memo>().open().await?;
    let (session, shard) = (node.session()?, namespace("old"));
    mark(&session, version).await?;
    let (store, two) = (node.event_store(), Append::default().event("one").event("two"));
    let memo = node.state::<Memo>(&namespace("memo"));
    match version {
        // A trim does not record its stream.
        2 => {
            let _ = store.append(&shard, "trimmed", None, &two).await?;
            let _ = store.save(&shard, "trimmed", 1, b"snapshot").await?;
            store.trim(&shard, "trimmed", Place { revision: u64::MAX, number: u64::MAX }).await?;
        }
        4 => {
            // A namespace can move only while it has no value of a type.
            let moved = namespace("memo");
            let other = GroupId::new(1 - node.replicator().group(&moved).number());
            session.propose(&moved, Op::put(b"moved", b"").encode(), WITHIN).await?;
            node.moves().move_to(&moved, other, WITHIN).await?;
            // The effect is refused, and the value keeps the plain encoding.
            memo.propose(Command::add("version 4")).await?;
            let (mut rate, mut quota) = (Limit::default(), Limit::default());
            (rate.writes_per_second, quota.stored_bytes) = (NonZeroU64::new(1), Some(20_000));
            for (name, limit) in
                [("acme/slow", rate), (wire::LOCK_NAMESPACE, rate), ("acme/small", quota)]
            {
                let set = |it: &mut quorate::access::Policy| {
                    it.limit_namespaces(name.parse().unwrap(), Some(limit))
                };
                node.access().change(set, WITHIN).await?;
            }
        }
        5 => {
            // The id of the effect does not count the move.
            memo.propose(Command::add("version 5")).await?;
            // The oldest record of a removal is forgotten for all partitions.
            for _ in 0..=quorate::events::limits::REMOVALS_KEPT {
                let _ = store.append(&shard, "deleted", None, &two).await?;
                let _ = store.delete(&shard, "deleted", None).await?;
            }
            // The row of a consumer group cannot grow in a full state.
            send(&session, &shard, encode_op(events::SYNC_GROUP, &join(1))).await?;
            let limits = node.kv().state_limits(WITHIN).await?;
            let limit = limits[node.replicator().group(&shard).number() as usize];
            node.kv().set_state_limit(limit.bytes, WITHIN).await?;
            // These keys displace the history of watches, which counts as free space.
            for power in (0..18).rev() {
                let filler = Op::put(&[b'a' + power], &vec![b'x'; 1 << power]).encode();
                session.propose(&shard, filler, WITHIN).await?;
            }
            for member in u64::MAX - 15..u64::MAX {
                send(&session, &shard, encode_op(events::SYNC_GROUP, &join(member))).await?;
            }
            node.kv().set_state_limit(limit.bytes_max, WITHIN).await?;
        }
        6 => {
            memo.propose(Command::add("version 6")).await?;
        }
        _ => {}
    }
    mark(&session, version).await?;
    crash()
}

/// Proposes encoded operations, as an older client or a faulty proposer can.
pub(crate) async fn frames(version: u8) -> Result {
    let (machine, _) = quorate::builtin::shards().register::<Memo>().build();
    let node = Node::open_with(config(None)?, Unchecked(Box::new(machine))).await?;
    let (session, shard, slow) = (node.session()?, namespace("old"), namespace("slow"));
    let old = async |payload| send(&session, &shard, payload).await;
    // The rate of one write per second refuses all but the first.
    let thrice = async |shard: &ShardKey, payload: Bytes| {
        send_together(&session, shard, vec![payload; 3]).await
    };
    let (empty, effect) = (Bytes::new(), (0, 1, 0, 0));
    match version {
        // Neither a holder nor a waiter has details.
        2 => {
            for holder in ["holder", "waiter"] {
                let (holder, hour_ms) = (Bytes::from(holder), 3_600_000);
                old(encode_op(lock::ACQUIRE, &("door", holder, hour_ms, hour_ms, 0, &empty)))
                    .await?;
            }
        }
        // All of these are refused.
        3 => {
            old(encode_op(wire::REMOVE, &("memo",))).await?;
            old(encode_op(EDIT_POLICY, &(&empty, &empty, &empty, &empty, false))).await?;
            old(encode_op(events::SYNC_GROUP, &("mail", 1, 1, 1))).await?;
            old(keyed(&Op::put(b"keyed", b"").encode())).await?;
            send(&session, &namespace("empty"), encode_op(REMOVE_NAMESPACE, &())).await?;
            // A page of a newer group, and a page with jumps.
            let source = node.replicator().group(&shard);
            let target = shard.in_group(GroupId::new(1 - source.number()));
            send(&session, &target, encode_op(MOVE, &Move::Prepare { source })).await?;
            for protocol in [4, 3] {
                let jumps = Bytes::from([0_u64, 5].map(u64::to_le_bytes).concat());
                let pieces = vec![(Bytes::from(vec![u8::MAX; 10]), jumps, true)];
                let page =
                    (1, source, protocol, 0, 5, 0, 0, 1024, (empty.clone(), 0), pieces, true);
                send(&session, &target, encode_op(MOVE, &Move::Copy(page))).await?;
            }
        }
        4 => {
            // Both kinds are unknown.
            old(encode_op(wire::RELEASE_EFFECTS, &())).await?;
            old(encode_op(etcd::import::IMPORT, &())).await?;
            // A renewal counts as a write.
            thrice(&slow, encode_op(lock::KEEP_ALIVE, &1)).await?;
            // A transaction has at most 128 steps.
            let get = Step::Range(Range::new(KeyRange { key: b"key", end: b"" }));
            old(txn(vec![get.clone(); 129])).await?;
            // Large replies do not use up the budget of a batch.
            old(txn(vec![put(&[0; 64 << 10])])).await?;
            send_together(&session, &shard, vec![txn(vec![get.clone(); 110]), txn(vec![get])])
                .await?;
            old(txn(vec![put(b"small")])).await?;
            // A key space compacts itself without a delay.
            for _ in 0..8 {
                send(&session, &namespace("small"), txn(vec![put(&[0; 1000])])).await?;
            }
        }
        5 => {
            // Both kinds are unknown, and a sync has no number.
            let command = Bytes::from(Encoding::Marked.encode(&Command::add("completed"))?);
            old(encode_op(wire::COMPLETE_EFFECT, &("memo", effect, command))).await?;
            old(encode_op(wire::DROP_EFFECT, &("memo", effect))).await?;
            old(encode_op(events::SYNC_GROUP, &(join(3), 1))).await?;
            // The runner of effects is not exempt from rates.
            thrice(&slow, encode_op(wire::EFFECTS_DONE, &("memo", effect))).await?;
            thrice(&ShardKey::parse(wire::LOCK_NAMESPACE)?, Op::put(b"key", b"").encode()).await?;
            // A hidden field that the program lacks is ignored, and the reply is sorted.
            let line = Tagged { text: "tagged".into(), tag: "urgent".into() };
            let command = Bytes::from(Encoding::Marked.encode(&Command { line })?);
            send(&session, &namespace("memo"), encode_op(wire::COMMAND, &("memo", command)))
                .await?;
        }
        _ => {}
    }
    mark(&session, version).await?;
    crash()
}

/// Writes to each group. That raises its version, and records the hash of the earlier replies.
async fn mark(session: &Session, version: u8) -> Result {
    for shard in session.replicator().shard_of_each_group() {
        for _ in 0..2 {
            session
                .propose(&shard, Op::put(&[b'0' + version], b"reached").encode(), WITHIN)
                .await?;
        }
    }
    Ok(())
}

async fn send(session: &Session, shard: &ShardKey, payload: Bytes) -> Result {
    send_together(session, shard, vec![payload]).await
}

/// Proposes the payloads in one batch, and prints their refusals.
async fn send_together(session: &Session, shard: &ShardKey, payloads: Vec<Bytes>) -> Result {
    let frames = payloads.iter().map(|it| (shard.clone(), it.clone()));
    let proposing = session.propose_all(frames, WITHIN, |number, outcome| {
        let Ok(commit) = outcome else { return };
        let kind = envelope::open_op(&payloads[number]).map(|it| it.0);
        let refusal = commit.reply.bytes().and_then(|it| envelope::open_answer(it).ok()?.err());
        println!("{} {kind:?}: {refusal:?}", commit.position);
    });
    Ok(proposing.await?)
}

fn join(member: u64) -> GroupSync {
    let step = SyncStep::Join { filter: Filter::default(), after: None };
    let (group, handled) = ("mail".into(), Vec::new());
    GroupSync { group, member, lease_ms: 3_600_000, created: 0, handled, step }
}

fn txn(steps: Vec<Step<'_>>) -> Bytes {
    encode_op(etcd::TXN, &Txn::new(Vec::new(), steps, Vec::new()))
}

const fn put(value: &[u8]) -> Step<'_> {
    Step::Put(Put { key: b"key", value: Some(value), lease: Some(0), with_previous: false })
}

/// Adds an idempotency key to an operation.
fn keyed(operation: &[u8]) -> Bytes {
    let (header, ttl_ms) = (encode_op(KEYED, &()), 3_600_000_u32.to_le_bytes());
    [&header[..3], b"\x03ann\x03key", &[0; 32], &[0; 4], &ttl_ms, operation].concat().into()
}

#[derive(Serialize, Deserialize)]
struct Tagged {
    text: String,
    tag: String,
}

/// The private actions of a move.
#[derive(Serialize)]
enum Move {
    Prepare { source: GroupId },
    Copy(Page),
}

/// Epoch, source, protocol version, time, three counters, bytes, cursor, pieces, and whether it is
/// the last page.
type Page =
    (u64, GroupId, u8, u64, u64, u64, u64, u64, (Bytes, u64), Vec<(Bytes, Bytes, bool)>, bool);

/// The standard state machine, without the checks that precede a proposal.
#[derive(Debug)]
struct Unchecked(Box<dyn StateMachine>);

impl StateMachine for Unchecked {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.0.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.0.begin_checkpoint()
    }

    fn restore(
        &mut self,
        pairs: &mut dyn CheckpointReader,
    ) -> std::result::Result<(), RestoreError> {
        self.0.restore(pairs)
    }

    fn validate(&self, frame: &Frame) -> std::result::Result<(), String> {
        self.0.validate(frame)
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.0.next_deadline()
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(Self(self.0.sibling(group)?)))
    }

    fn router(&self) -> Option<Arc<dyn Router>> {
        self.0.router()
    }
}
