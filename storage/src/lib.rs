//! A durable segmented log shared by all groups, checkpoints, and the `Disk` abstraction.
//!
//! ```text
//!             DataDir                 ownership: LOCK, MANIFEST
//!            /       \
//!   Log, LogReader   CheckpointStore
//!            \       /
//!              Disk                   RealDisk, MemoryDisk, SimDisk
//! ```
//!
//! A node opens its [`DataDir`], then the [`CheckpointStore`] of each group, then the [`Log`] with
//! the highest watermark of those checkpoints. [`Log`] is driven by its caller, so the simulator
//! runs the same code as a node.

#[macro_use]
mod planted;

mod checkpoint;
mod data_dir;
mod deprecated;
mod disk;
mod log;
mod record;
mod shell;

pub use checkpoint::{
    Changes, CheckpointError, CheckpointMeta, CheckpointMode, CheckpointStore, CheckpointWrite,
    Pin, Seal, Stage, Staged, Summary, Tally,
};
pub use data_dir::{CHECKPOINT_DIR, DataDir, DataDirError, DataMode, Hex, Identity};
pub use disk::{
    Disk, DiskFile, Fault, Keep, MemoryDisk, OpenMode, RealDisk, SECTOR_BYTES, SimDisk,
    is_power_cut,
};
#[doc(hidden)]
pub use log::fuzzing;
pub use log::{
    Health, LOG_DIR, Log, LogConfig, LogError, LogFeed, LogMode, LogQueue, LogReader, LogThread,
    OnDurable, Opening, StallDetector,
};
pub use record::{Body, Entry, Group, Index, Record, Recovered, Seq, Tag};
#[doc(hidden)]
pub use shell::shell_word;
