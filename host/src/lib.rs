//! The tokio shell around a host core: threads, channels and files. The core makes all decisions.
//!
//! ```text
//!   tasks: propose, read, subscribe          subscribers' tasks
//!        |  inbox (bounded)                     ^  chunks
//!        v                                      |
//!   a round: HostCore::turn ------------------- + ----> answers (oneshot)
//!        |  writes          ^ durable     |         \
//!        v                  |             v          v
//!   log thread: write, sync +      checkpoint thread  reader thread (log, for slow subscribers)
//! ```
//!
//! 1. One thread at a time owns the cores, for a round. The others queue commands in the inbox.
//! 2. The core's writes reach the log in order, or the group stops.
//! 3. Closing stops the threads in the order of the arrows and releases the data directory last.

mod added_groups;
mod appliers;
mod backup;
mod build_id;
mod carried;
mod command;
mod config;
mod consent;
mod damage;
mod databases;
mod deprecated;
mod disk_speed;
mod driver;
mod edits;
mod evidence;
mod files;
mod generated_key;
mod group_slot;
mod hosted;
mod inbox;
mod leaders;
mod listeners;
mod lockstep;
mod meter;
mod network;
mod node;
mod notes;
mod offline;
mod overflow;
mod peer_notes;
mod peer_reports;
mod pinned;
mod placement;
mod proved;
mod read_threads;
mod recovery;
mod rehearse;
mod repair;
mod restore;
mod room;
mod rounds;
mod routing;
mod runtime_time;
mod schedule;
mod scratch;
mod shared;
mod siblings;
mod snapshots;
mod spreads;
mod start;
mod stepped_jobs;
mod subscriber;
mod subscription_control;
mod switch;
mod sync;
mod verify;
mod waiters;
mod watchdog;
mod workers;

pub use config::HostConfig;
pub use damage::damaged_node::DamagedNode;
pub use databases::MakeMachine;
pub use deprecated::*;
pub use hosted::Hosted;
#[doc(hidden)]
pub use notes::Notes;
pub use quorate_engine::{
    CheckpointPolicy, Difference, DifferenceKind, MomentFilter, ProtocolVersion, ReplayedFrame,
    ReplayedOutcome, Retain, SessionLimits,
};
#[doc(hidden)]
pub use quorate_storage::shell_word;
pub use quorate_storage::{Disk, LogConfig};
pub use rehearse::{Rehearsal, RehearsalReport};
#[doc(hidden)]
pub use repair::{repair, undo_repair};
pub use restore::{GroupRestored, RestoreInput, RestoreReport};
pub use snapshots::{
    OnSnapshot, SnapshotDirection, SnapshotProgress, SnapshotReport, Snapshots, SnapshotsConfig,
};
pub use switch::{
    DataDirInfo, GroupSwitched, PendingSwitch, SwitchError, SwitchOptions, SwitchReport,
    data_dir_info,
};
pub use verify::VerifyReport;
