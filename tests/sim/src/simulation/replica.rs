//! The real state machine of one program, with a checkpoint but without consensus.

use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;
use quorate_replicator::{
    Batch, BatchFrame, CheckpointReader, Frame, GroupId, LogTime, Outcomes, Pair, Position,
    RestoreError, ShardKey, StateMachine,
};
use quorate_shard::limits::REQUEST_DEPTH_MAX;
use quorate_shard::msgpack::{Form, Outline};
use quorate_shard::state::wire;
use quorate_shard::{ShardMachine, Shards, envelope};

use super::cause::Cause;
use super::program::Program;
use crate::services::wire::decode;

/// The organisation of all namespaces.
pub(super) const ORG: &str = "tenant";

pub(super) type Fault = (Cause, String);

/// A decided frame.
pub(super) struct Logged<'a> {
    pub(super) frame: Frame,
    pub(super) log_time: LogTime,
    pub(super) description: String,
    /// The program that applied it first, its outcome, and the effects of its batch.
    pub(super) first: Option<(&'a Program, Outcomes, Vec<Bytes>)>,
}

/// The number of applied frames, and the pairs.
#[derive(Clone, Default)]
pub(super) struct Checkpoint(usize, BTreeMap<Bytes, Bytes>);

pub(super) struct Replica<'a> {
    pub(super) program: &'a Program,
    pub(super) machine: ShardMachine,
    pub(super) shards: Shards,
    pub(super) checkpoint: Checkpoint,
    applied: usize,
}

impl<'a> Replica<'a> {
    /// Restores a checkpoint, and replays the log after it.
    pub(super) fn start(
        program: &'a Program,
        checkpoint: Checkpoint,
        log: &mut [Logged<'a>],
    ) -> Result<Self, Fault> {
        let (mut machine, shards) = (program.register)(Shards::builder()).build();
        let restored = machine.restore(&mut Pairs(checkpoint.1.clone().into_iter()));
        restored.map_err(|error| {
            (Cause::ChangedForm, format!("{} does not start: {error}", program.label))
        })?;
        let mut replica = Self { program, machine, shards, applied: checkpoint.0, checkpoint };
        replica.catch_up(log).map(|()| replica)
    }

    pub(super) fn catch_up(&mut self, log: &mut [Logged<'a>]) -> Result<(), Fault> {
        for Logged { frame, log_time, description, first } in &mut log[self.applied..] {
            let Program { label, describe_reply, .. } = self.program;
            let stops = |problem| {
                (Cause::ChangedForm, format!("{label} stops at {description}: {problem}"))
            };
            self.machine.knows(frame).map_err(stops)?;
            self.applied += 1;
            let (frames, mut own) =
                (&[BatchFrame { slot: 0, frame: frame.clone() }], Outcomes::default());
            own.reset(true);
            let (group, index) = (GroupId::new(0), self.applied as u64);
            self.machine
                .apply(&Batch { group, epoch: 1, index, log_time: *log_time, frames }, &mut own);
            let emitted = self.last_effects();
            let problem = match first {
                Some((other, theirs, _)) if theirs.replies() != own.replies() => format!(
                    "to {description}, {} replies {}, and {label} replies {}",
                    other.label,
                    (other.describe_reply)(&theirs.replies()[0]),
                    describe_reply(&own.replies()[0]),
                ),
                Some((other, _, theirs)) if *theirs != emitted => {
                    let same = theirs.iter().zip(&emitted).take_while(|it| it.0 == it.1).count();
                    let [theirs, own] = [theirs.get(same), emitted.get(same)].map(|effect| {
                        effect.map_or_else(|| "no more".into(), |it| describe_effect(it))
                    });
                    let other = other.label;
                    let problem = format!(
                        "at {description}, {other} emits {theirs}, and {label} emits {own}"
                    );
                    return Err((Cause::ChangedEffect, problem));
                }
                Some((other, theirs, _)) if theirs.changes() != own.changes() => {
                    format!("at {description}, {} and {label} have other deadlines", other.label)
                }
                _ => {
                    first.get_or_insert((self.program, own, emitted));
                    continue;
                }
            };
            return Err((Cause::ChangedRule, problem));
        }
        Ok(())
    }

    /// Returns the effects of the last batch, with those of its deadlines.
    fn last_effects(&self) -> Vec<Bytes> {
        let index = self.applied as u64 - 1;
        let before = Position { group: GroupId::new(0), epoch: 1, index, slot: u32::MAX - 1 };
        let body = (self.program.type_name, wire::EffectId::new(before, u16::MAX));
        let query = envelope::encode_op(wire::EFFECTS_AFTER, &body);
        let of_namespace = |namespace: ShardKey| {
            let answer = self.shards.query(&namespace, &query).expect("it is in memory");
            decode::<Vec<(wire::EffectId, Bytes)>>(&answer).expect("the query is valid")
        };
        let namespaces = self.shards.namespaces(ORG, None, usize::MAX).into_iter();
        namespaces.flat_map(of_namespace).map(|(_, effect)| effect).collect()
    }

    pub(super) fn store(&mut self) {
        self.checkpoint.0 = self.applied;
        for Pair { key, value } in self.machine.begin_checkpoint() {
            match value {
                Some(value) => self.checkpoint.1.insert(key, value),
                None => self.checkpoint.1.remove(&key),
            };
        }
    }
}

/// The simulator does not know the type of the effects.
fn describe_effect(effect: &[u8]) -> String {
    fn describe(value: &Outline<'_>) -> String {
        match &value.form {
            Form::Nil => "None".into(),
            Form::Integer(number) => number.to_string(),
            Form::Text(text) => format!("{text:?}"),
            Form::List(items) => {
                format!("[{}]", Vec::from_iter(items.iter().map(describe)).join(", "))
            }
            Form::Map(entries) => {
                let entries = entries.iter().map(|entry| entry.each_ref().map(describe).join(": "));
                format!("{{{}}}", Vec::from_iter(entries).join(", "))
            }
            Form::Other => format!("{:02x?}", value.bytes),
        }
    }
    Outline::of(effect, REQUEST_DEPTH_MAX)
        .map_or_else(|it| it.to_string(), |it| format!("`{}`", describe(&it)))
}

struct Pairs(btree_map::IntoIter<Bytes, Bytes>);

impl CheckpointReader for Pairs {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next())
    }
}
