//! The real state machine of one program, with a checkpoint but without consensus.

use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;
use quorate_replicator::{
    Batch, BatchFrame, CheckpointReader, Frame, GroupId, LogTime, Outcomes, Pair, RestoreError,
    StateMachine,
};
use quorate_shard::{ShardMachine, Shards};

use super::cause::Cause;
use super::program::Program;

pub(super) type Fault = (Cause, String);

/// A decided frame.
pub(super) struct Logged<'a> {
    pub(super) frame: Frame,
    pub(super) log_time: LogTime,
    pub(super) description: String,
    /// The program that applied it first, and its outcome.
    pub(super) first: Option<(&'a Program, Outcomes)>,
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
    /// Restores a checkpoint, and replays the log behind it.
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
            let problem = match first {
                Some((other, theirs)) if theirs.replies() != own.replies() => format!(
                    "to {description}, {} replies {}, and {label} replies {}",
                    other.label,
                    (other.describe_reply)(&theirs.replies()[0]),
                    describe_reply(&own.replies()[0]),
                ),
                Some((other, theirs)) if theirs.changes() != own.changes() => {
                    format!("at {description}, {} and {label} have other deadlines", other.label)
                }
                _ => {
                    first.get_or_insert((self.program, own));
                    continue;
                }
            };
            return Err((Cause::ChangedRule, problem));
        }
        Ok(())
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

struct Pairs(btree_map::IntoIter<Bytes, Bytes>);

impl CheckpointReader for Pairs {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next())
    }
}
