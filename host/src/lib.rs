//! The tokio shell around a host core: threads, channels and files. The core makes all decisions.
//!
//! ```text
//!   tasks: propose, read, subscribe          subscribers' tasks
//!        |  inbox (bounded)                     ^  chunks
//!        v                                      |
//!   engine thread: HostCore::turn ------------- + ----> answers (oneshot)
//!        |  writes          ^ durable     |         \
//!        v                  |             v          v
//!   log thread: write, sync +      checkpoint thread  reader thread (log, for slow subscribers)
//! ```
//!
//! 1. One thread owns the core. Other threads and tasks send it messages.
//! 2. The core's writes reach the log in order, or the group stops.
//! 3. Closing stops the threads in the order of the arrows and releases the data directory last.

mod command;
mod config;
mod deprecated;
mod driver;
mod engine_thread;
mod evidence;
mod files;
mod hosted;
mod inbox;
mod listeners;
mod network;
mod node;
mod offline;
mod peer_notes;
mod pinned;
mod proved;
mod reclaim;
mod runtime_time;
mod shared;
mod snapshots;
mod start;
mod subscriber;
mod subscription_control;
mod switch;
mod sync;
mod verify;
mod waiters;
mod workers;

pub use config::HostConfig;
pub use deprecated::*;
pub use hosted::Hosted;
pub use offline::MakeMachine;
pub use quorate_engine::{CheckpointPolicy, ProtocolVersion, Retain, SessionLimits};
#[doc(hidden)]
pub use quorate_storage::shell_word;
pub use quorate_storage::{Disk, LogConfig};
pub use snapshots::{
    OnSnapshot, SnapshotDirection, SnapshotProgress, SnapshotReport, Snapshots, SnapshotsConfig,
};
pub use switch::{
    DataDirInfo, GroupSwitched, PendingSwitch, SwitchError, SwitchOptions, SwitchReport,
    data_dir_info,
};
pub use verify::VerifyReport;
