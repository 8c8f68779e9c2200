//! Registers: keys whose full history is checked for linearizability.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_conformance::linearizable::{KvCall, KvOperation};
use quorate_replicator::{Decision, Frame, FrameId, Rejection, Reply, ShardKey};
use quorate_shard::kv::{self, Condition, Op};

use crate::node::Node;
use crate::violation::Checked;

/// The number of registers.
pub(crate) const KEYS: u32 = 16;

/// The client id for reads, distinct from the ids of all writers.
const READER: u32 = 1000;

/// The history of calls on the registers, with their results.
#[derive(Debug, Default)]
pub(crate) struct Registers {
    writes: HashMap<FrameId, KvCall>,
    reads: Vec<KvCall>,
}

impl Registers {
    /// Records the first attempt of a write.
    pub(crate) fn called(
        &mut self,
        client: usize,
        made: (FrameId, u32, KvOperation),
        now: Duration,
    ) {
        let (id, key, what) = made;
        let client = u32::try_from(client).unwrap_or(u32::MAX);
        let call = KvCall { client, key, what, called: moment(now), answered: None };
        self.writes.insert(id, call);
    }

    /// Records the outcome of a write.
    pub(crate) fn answered(&mut self, id: FrameId, decision: &Decision, now: Duration) {
        if *decision == Decision::Reject(Rejection::Expired) {
            self.writes.remove(&id);
        }
        let (Some(call), Decision::Accept(commit)) = (self.writes.get_mut(&id), decision) else {
            return;
        };
        call.answered.get_or_insert_with(|| moment(now));
        let Reply::Known(reply) = &commit.reply else { return };
        let Ok(reply) = kv::Reply::decode(reply) else { return };
        match (&mut call.what, reply) {
            (KvOperation::Swap { done, .. }, kv::Reply::Put { .. }) => *done = Some(true),
            (KvOperation::Swap { done, .. }, kv::Reply::CompareFailed { .. }) => {
                *done = Some(false)
            }
            (KvOperation::Delete { existed: reported }, kv::Reply::Deleted { existed, .. }) => {
                *reported = Some(existed);
            }
            _ => {}
        }
    }

    /// Records a linearizable read that started at `called`, with the node's current value.
    pub(crate) fn read(&mut self, node: &Node, key: u32, called: Duration, now: Duration) {
        let got = node.shards.kv().get(&shard(), name(key).as_bytes()).expect("it is in memory");
        let seen = got.entry.and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok());
        let (what, called, answered) =
            (KvOperation::Get { seen }, moment(called), Some(moment(now)));
        self.reads.push(KvCall { client: READER, key, what, called, answered });
    }

    /// Checks the history at the end of a run, and returns the number of calls checked. Unanswered
    /// calls may have taken effect at any time, unless `happened` rules them out.
    pub(crate) fn check(self, happened: impl Fn(FrameId) -> bool) -> Checked<u64> {
        let writes = self.writes.into_iter();
        let writes = writes.filter(|(id, call)| call.answered.is_some() || happened(*id));
        let calls: Vec<_> = writes.map(|(_, call)| call).chain(self.reads).collect();
        check_calls(&calls)
    }
}

#[cfg(feature = "cli")]
fn check_calls(calls: &[KvCall]) -> Checked<u64> {
    match quorate_conformance::linearizable::linearizable(calls) {
        Ok(()) => Ok(calls.len() as u64),
        Err(error) => crate::violation::violation(error.to_string()),
    }
}

/// The registers test quorate's own keys. An application's type is checked against its model, so
/// its tests need not build the checker.
#[cfg(not(feature = "cli"))]
fn check_calls(_: &[KvCall]) -> Checked<u64> {
    Ok(0)
}

/// Returns the frame that performs `what` on a register.
pub(crate) fn frame(id: FrameId, key: u32, what: KvOperation) -> Frame {
    let key = name(key);
    let key = key.as_bytes();
    let payload: Bytes = match what {
        KvOperation::Put { value } => Op::put(key, value.to_string().as_bytes()).encode(),
        KvOperation::Delete { .. } | KvOperation::Get { .. } => Op::delete(key).encode(),
        KvOperation::Swap { expected, value, .. } => {
            let (expected, value) = (expected.map(|it| it.to_string()), value.to_string());
            let condition = match &expected {
                Some(expected) => Condition::Value(expected.as_bytes()),
                None => Condition::Missing,
            };
            let condition = Some(condition);
            Op::Put { key, value: value.as_bytes(), ttl_ms: None, condition }.encode()
        }
    };
    Frame::new(id, shard(), payload)
}

fn shard() -> ShardKey {
    ShardKey::new("sim", "registers").expect("the shard key is valid")
}

fn name(key: u32) -> String {
    format!("register{key}")
}

fn moment(at: Duration) -> i64 {
    i64::try_from(at.as_nanos()).expect("a run takes less than a century")
}
