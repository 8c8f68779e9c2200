//! The host core, which all drivers share.
//!
//! A driver implements [`Engine`](quorate_driver_api::Engine) of `quorate-driver-api`, which covers
//! only the consensus protocol. [`HostCore`] turns any engine into a replicated group. It provides
//! the frame pool, batching, sessions, log time, ordered apply, read barriers, subscriptions,
//! checkpoints and compaction. It also proposes frames again when their proposer fails.
//!
//! The caller supplies the time, and carries out the core's writes and messages. So the simulator
//! runs the same core as a node does.

mod admin;
mod backup;
mod calls;
mod checkpoints;
mod config;
mod core;
mod database;
mod effects;
mod engine_loop;
mod frames;
mod hand_over;
mod integrity;
mod job;
mod kept;
mod legacy;
mod log;
mod meter;
mod panics;
mod peers;
mod replay;
mod snapshot;
mod start;
mod state;
mod status;
mod stores;
mod subscriptions;
#[cfg(test)]
mod testing;
mod time;

pub use backup::{BackupReader, Cut, MomentFilter, chunk_entries, chunk_pairs, entry_log_time};
pub use calls::responders::{Answer, Responders};
pub use checkpoints::checkpoint_job::CheckpointJob;
pub use checkpoints::recovered::RecoveredCheckpoint;
pub use checkpoints::space::{SpaceDemand, Urgency};
pub use config::{CheckpointPolicy, CoreConfig, Retain};
pub use core::HostCore;
pub use database::{
    ExportError, OpenDatabase, Stamp, holds_export, install_export, store_export, store_position,
};
pub use effects::{Effects, Fetch, FetchFor, Fetched};
pub use frames::content::PayloadHash;
pub use frames::hashed_frame::HashedFrame;
pub use frames::shared_links::SharedLinks;
pub use hand_over::{HandOver, HandOverError, Inheritance};
pub use integrity::FaultKind;
pub use integrity::{Note, Obstacle, Panic};
pub use job::rewind::ReadLog;
pub use kept::reader::{KeptRead, KeptReadError};
pub use kept::release::release_payload;
pub use log::backlog::Backlog;
pub use log::proved::ProvedBatch;
pub use meter::TurnTimes;
pub use panics::{CaughtPanic, catch_panic};
pub use peers::liveness::Liveness;
pub use peers::peer_set::{MemberList, PeerSet};
pub use peers::sent::Sent;
pub use peers::wire::{Forward, Packet, PacketError, Refusal, Refused};
pub use replay::{
    AdvanceError, Difference, DifferenceKind, RecordedHashes, Replay, ReplayReplica, ReplayedFrame,
    ReplayedOutcome,
};
pub use snapshot::fuzzing;
pub use snapshot::{
    SnapshotError, SnapshotHead, SnapshotOffer, SnapshotPlan, SnapshotSink, SnapshotSource,
};
pub use start::{Start, StoredCheckpoint};
pub use state::checkpoint_position;
pub use state::other_outcomes::OtherOutcomes;
pub use state::results::{Past, Results};
pub use state::sessions::SessionLimits;
pub use status::LAG_MAX;
pub use stores::{GroupStores, Stores, StoresConfig};
pub use subscriptions::output::{Chunk, SubscriptionEndReason, SubscriptionId};
pub use {
    job::{FinishedJob, MachineJob},
    state::skip::Skip,
};
