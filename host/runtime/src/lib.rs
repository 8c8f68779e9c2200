//! The threads, channels and files around the host cores of a node.
//!
//! A core decides everything about its group. This crate decides what concerns the whole node: how
//! to divide the disk space, what to do about corrupt files and slow disks, and whether a new build
//! may start on the stored data.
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
//! | folder | content |
//! |---|---|
//! | `calls` | what runs on the tasks of callers and subscribers |
//! | `threads` | the inbox, the worker threads, and what passes between them |
//! | `rounds` | the event loop, which runs the cores |
//! | `peers` | messages and snapshots |
//! | `disk` | the files of a running node: space, corruption, code changes |
//! | `offline` | work on the directory of a stopped node |
//!
//! 1. One thread at a time owns the cores, for a round. The others queue commands in the inbox.
//! 2. The core's writes reach the log in order, or the group stops.
//! 3. Closing stops the threads in the order of the arrows and releases the data directory last.

mod calls;
mod config;
mod disk;
mod driver;
mod fitness;
mod hosted;
mod offline;
mod peers;
mod rounds;
mod start;
mod threads;

pub use config::HostConfig;
pub use disk::damage::damaged_node::DamagedNode;
pub use disk::databases::MakeMachine;
pub use disk::notes::Notes;
pub use hosted::Hosted;
pub use offline::rehearse::{Rehearsal, RehearsalReport};
pub use offline::repair::{repair, undo_repair};
pub use offline::restore::{GroupRestored, RestoreInput, RestoreReport};
pub use offline::switch::{
    DataDirInfo, GroupSwitched, PendingSwitch, SwitchError, SwitchOptions, SwitchReport,
    data_dir_info,
};
pub use offline::verify::VerifyReport;
pub use peers::snapshots::{
    OnSnapshot, SnapshotDirection, SnapshotProgress, SnapshotReport, Snapshots, SnapshotsConfig,
    TransferError,
};
pub use quorate_driver_api::ProtocolVersion;
pub use quorate_host_core::{
    CheckpointPolicy, Difference, DifferenceKind, MomentFilter, ReplayedFrame, ReplayedOutcome,
    Retain, SessionLimits,
};
pub use quorate_storage::shell_word;
pub use quorate_storage::{Disk, LogConfig};
