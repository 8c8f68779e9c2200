//! The interface of consensus engines, and the host core that all drivers share.
//!
//! A driver implements [`Engine`](engine::Engine) and [`EngineDriver`](engine::EngineDriver), which
//! cover only the consensus protocol. [`HostCore`] turns any engine into a replicated group. It
//! provides the frame pool, batching, sessions, log time, ordered apply, read barriers,
//! subscriptions, checkpoints and compaction. It also proposes frames again when their proposer
//! fails.
//!
//! Neither part uses threads, clocks, sockets or files, so the simulator runs both unchanged.

/// The interface that a driver implements: a re-export of [`quorate_driver_api`].
pub mod engine {
    pub use quorate_driver_api::{
        Admin, Checkpointed, Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus,
        Founding, Inherited, Input, Inspector, LogWrite, Message, Now, Opening, Outgoing, Output,
        Placed, ReadAnswer, ReadId, StateHash, TimerId, Verdict,
    };
}

mod admin;
mod admission;
mod agreement;
mod announcement;
mod apply;
mod backlog;
mod backup;
mod batcher;
mod calendar;
mod candidate;
mod checkpoints;
mod compaction;
mod comparison;
mod completion;
mod config;
mod confirmation;
mod content;
mod core;
mod database;
mod deadline;
mod deprecated;
mod effects;
mod engine_loop;
mod exports;
mod forwarding;
mod frame_outcome;
mod group_clock;
mod halt;
mod halts;
mod hand_over;
mod hashed_frame;
mod history;
mod job;
mod liveness;
mod local_metadata;
mod log_clock;
mod log_progress;
mod meter;
mod note;
mod notice;
mod oversized;
mod panics;
mod peer_set;
mod pool;
mod preview;
mod proved;
mod reads;
mod recovered_checkpoint;
mod replay;
mod responders;
mod rewind;
mod sessions;
mod snapshot;
mod start;
mod state;
mod status;
mod stopped;
mod stores;
mod subscription_output;
mod subscriptions;
#[cfg(test)]
mod testing;
mod timers;
mod upgrade;
mod wire;

pub use backlog::Backlog;
pub use backup::{BackupReader, Cut, MomentFilter, chunk_entries, chunk_pairs, entry_log_time};
pub use config::{CheckpointPolicy, CoreConfig, Retain};
pub use content::PayloadHash;
pub use core::HostCore;
#[doc(hidden)]
pub use database::{
    OpenDatabase, Stamp, holds_export, install_export, store_export, store_position,
};
pub use deprecated::*;
pub use effects::{CheckpointJob, Effects, Fetch, FetchFor, Fetched, Sent};
pub use hand_over::{HandOver, HandOverError, Inheritance};
pub use hashed_frame::HashedFrame;
#[doc(hidden)]
pub use job::{FinishedJob, MachineJob};
pub use liveness::Liveness;
pub use meter::TurnTimes;
#[doc(hidden)]
pub use note::{Note, Obstacle, Panic, Skip};
pub use panics::{catch_panic, panic_message};
pub use peer_set::{MemberList, PeerSet};
pub use proved::ProvedBatch;
pub use quorate_driver_api::{
    BatchEncoder, BatchError, BatchHead, DecodedBatch, HISTORY_ADVICE, HistoryHash,
    ProtocolVersion, batch_date,
};
pub use recovered_checkpoint::RecoveredCheckpoint;
pub use replay::{
    Difference, DifferenceKind, RecordedHashes, Replay, ReplayReplica, ReplayedFrame,
    ReplayedOutcome,
};
pub use responders::{Answer, Responders};
#[doc(hidden)]
pub use rewind::ReadLog;
pub use sessions::SessionLimits;
#[doc(hidden)]
pub use snapshot::fuzzing;
pub use snapshot::{
    SnapshotError, SnapshotHead, SnapshotOffer, SnapshotPlan, SnapshotSink, SnapshotSource,
};
pub use start::{Start, StoredCheckpoint};
pub use state::checkpoint_position;
pub use stopped::FaultKind;
pub use stores::{GroupStores, Stores, StoresConfig};
pub use subscription_output::{Chunk, SubscriptionEndReason, SubscriptionId};
pub use wire::{Forward, Packet, PacketError, Refusal, Refused};
