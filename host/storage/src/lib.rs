//! A durable segmented log shared by all groups, checkpoints, and the `Disk` abstraction.
//!
//! ```text
//!             DataDir                 ownership: LOCK, MANIFEST; corruption: Inventory, Scrubber
//!            /       \
//!   Log, LogReader   CheckpointStore
//!            \       /
//!              Disk                   RealDisk, MemoryDisk, SimDisk
//! ```
//!
//! A node opens its [`DataDir`], then the [`CheckpointStore`] of each group, then the [`Log`] with
//! the highest watermark of those checkpoints. [`Log`] is driven by its caller, so the simulator
//! runs the same code as a node. `SimDisk` requires the default feature `sim-disk`.

pub mod files;

mod checkpoint;
mod data_dir;
mod disk;
mod hash;
mod inventory;
mod layout;
mod log;
mod replace;
mod set_aside;
mod shell;

pub use checkpoint::FileBackend;
pub use checkpoint::{
    Changes, CheckpointError, CheckpointMeta, CheckpointMode, CheckpointSpace, CheckpointStore,
    CheckpointWrite, PairReader, Pin, Stage, Staged, Summary, Tally,
};
pub use data_dir::{
    DamagedCheckpoint, DataDir, DataDirError, DataMode, EmptyDir, Examination, Findings, Hex,
    Identity, Scrubber, StateSource,
};
pub use disk::{Disk, DiskFile, MemoryDisk, OpenMode, RealDisk, SECTOR_BYTES};
#[cfg(feature = "sim-disk")]
pub use disk::{Fault, Keep, SimDisk, is_power_cut};
pub use hash::hash_joined;
pub use inventory::Inventory;
pub use layout::{CHECKPOINT_DIR, LOG_DIR};
pub use log::fuzzing;
pub use log::{
    Health, Log, LogConfig, LogConfigError, LogError, LogFeed, LogLimit, LogMode, LogQueue,
    LogReader, LogSpace, LogThread, LogUsage, OnDurable, OnFlush, Opening, SegmentShare,
};
pub use quorate_driver_api::{Body, Entry, Index, Record, Recovered, Seal, Seq, Tag};
pub use replace::replace_file;
pub use shell::shell_word;
