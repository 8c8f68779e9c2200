//! The workloads of the services: their operations, their models and their readers.
//!
//! ```text
//!   Client --frame--> log --apply--> node <--queries-- linearizable reads, Follower
//!     ^                                | replies            | answers
//!     |                                v                    v
//!     +---- tokens, numbers ---- Replay: the model's state at each index
//! ```
//!
//! The replies must be those of the model in log order, and the answers to a query those of the
//! model at the node's index. With the oracle's checks of order and reads, calls are linearizable.

mod etcd;
mod events;
mod locks;
mod replay;
pub(crate) mod types;
pub(crate) mod wire;

use bytes::Bytes;
use quorate_replicator::{Batch, Frame, FrameId, Outcomes};
use quorate_shard::Shards;

use crate::coverage::Coverage;
use crate::violation::Checked;
use crate::workload::Workload;

use etcd::{EtcdModel, Watcher};
use events::{Consumer, EventModel};
use locks::{LockModel, Observer};
use replay::{Model, Replay};
use types::TypeModel;
pub(crate) use wire::shard;

/// One in this many frames writes keys all the same, which keeps their checks in the run.
const KEYS_IN: u8 = 6;

/// The model of a service, and the state of its reader.
#[derive(Clone, Debug)]
pub(crate) enum Service {
    Locks(Box<Replay<LockModel>>, Observer),
    Events(Box<Replay<EventModel>>, Consumer),
    Etcd(Box<Replay<EtcdModel>>, Watcher),
    Types(Box<TypeModel>),
}

impl Service {
    pub(crate) fn new(workload: Workload, seed: u64) -> Option<Self> {
        match workload {
            Workload::Keys | Workload::Slow | Workload::Database | Workload::Forming => None,
            Workload::Locks => Some(Self::Locks(Box::new(Replay::new(seed)), Observer::default())),
            Workload::Events => {
                Some(Self::Events(Box::new(Replay::new(seed)), Consumer::new(seed)))
            }
            Workload::Etcd => Some(Self::Etcd(Box::new(Replay::new(seed)), Watcher::default())),
            Workload::Types => Some(Self::Types(Box::new(TypeModel::built_in()))),
        }
    }

    /// Returns a client's next frame, or `None` if it is to write keys.
    pub(crate) fn frame(&self, rng: &mut fastrand::Rng, id: FrameId) -> Option<Frame> {
        if rng.u8(..KEYS_IN) == 0 {
            return None;
        }
        let payload = match self {
            Self::Locks(replay, _) => replay.model.draw(rng, id),
            Self::Events(replay, _) => replay.model.draw(rng, id),
            Self::Etcd(replay, _) => replay.model.draw(rng, id),
            Self::Types(model) => model.draw(rng),
        };
        Some(Frame::new(id, shard(), payload))
    }

    /// Learns of a batch before a node applies it.
    pub(crate) fn begin_batch(&mut self, batch: &Batch<'_>, protocol: u8) -> Checked {
        match self {
            Self::Locks(..) | Self::Events(..) | Self::Etcd(..) => Ok(()),
            Self::Types(model) => model.begin_batch(batch, protocol),
        }
    }

    /// Checks any node that has just applied `index`. The history hash does not cover a value.
    pub(crate) fn end_batch(&self, node: &Shards, index: u64) -> Checked {
        match self {
            Self::Locks(..) | Self::Events(..) | Self::Etcd(..) => Ok(()),
            Self::Types(model) => model.compare_changed(node, index),
        }
    }

    /// Checks a batch that `node` is the first to have applied.
    pub(crate) fn applied(
        &mut self,
        batch: &Batch<'_>,
        outcomes: &Outcomes,
        node: &Shards,
    ) -> Checked {
        match self {
            Self::Locks(replay, _) => replay.applied(batch, outcomes, node),
            Self::Events(replay, consumer) => {
                replay.applied(batch, outcomes, node)?;
                consumer.learn(&replay.model);
                Ok(())
            }
            Self::Etcd(replay, _) => replay.applied(batch, outcomes, node),
            Self::Types(model) => model.check_answers(batch, outcomes),
        }
    }

    /// Compares a node with the model after `applied`. Returns the index of the last change.
    pub(crate) fn compare(&mut self, node: &Shards, applied: u64) -> Checked<u64> {
        match self {
            Self::Locks(replay, _) => replay.compare(node, applied),
            Self::Events(replay, _) => replay.compare(node, applied),
            Self::Etcd(replay, _) => replay.compare(node, applied),
            Self::Types(model) => model.compare(node, applied),
        }
    }

    /// Returns the reader's next waiting query.
    pub(crate) fn follow(&self) -> Bytes {
        match self {
            Self::Locks(_, observer) => observer.query(),
            Self::Events(_, consumer) => consumer.query(),
            Self::Etcd(_, watcher) => watcher.query(),
            Self::Types(model) => model.query(),
        }
    }

    /// Returns whether an answer to the reader's query reports anything that it waits for.
    pub(crate) fn has_news(&self, answer: &[u8]) -> Checked<bool> {
        match self {
            Self::Locks(_, observer) => observer.has_news(answer),
            Self::Events(..) => Consumer::has_news(answer),
            Self::Etcd(..) => Watcher::has_news(answer),
            Self::Types(model) => model.has_news(answer),
        }
    }

    /// Passes an answer to the reader.
    pub(crate) fn receive(&mut self, answer: &[u8], rng: &mut fastrand::Rng) -> Checked {
        match self {
            Self::Locks(replay, observer) => {
                replay.coverage.count("observations");
                observer.receive(answer)
            }
            Self::Events(replay, consumer) => consumer.receive(answer, rng, &mut replay.coverage),
            Self::Etcd(replay, watcher) => {
                watcher.receive(answer, &replay.model, &mut replay.coverage)
            }
            Self::Types(model) => model.receive(answer),
        }
    }

    /// Returns whether the service holds anything that must expire.
    pub(crate) fn awaits_expiry(&self) -> bool {
        match self {
            Self::Locks(replay, _) => replay.model.awaits_expiry(),
            Self::Events(..) => false,
            Self::Etcd(replay, _) => replay.model.awaits_expiry(),
            Self::Types(model) => model.awaits_expiry(),
        }
    }

    pub(crate) fn coverage(&self) -> Coverage {
        match self {
            Self::Locks(replay, _) => replay.coverage.clone(),
            Self::Events(replay, _) => replay.coverage.clone(),
            Self::Etcd(replay, _) => replay.coverage.clone(),
            Self::Types(model) => model.coverage.clone(),
        }
    }
}
