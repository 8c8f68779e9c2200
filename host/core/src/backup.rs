//! Reads a node's checkpoints and log as chunks, and decodes those chunks for a restore.
//!
//! ```text
//!              previous backup     pinned checkpoint        cut
//!   log  ------------|---------------------|-----------------|------->
//!                    '-- if still there ---'---- needed -----'
//! ```
//!
//! A chunk is a list of pairs, encoded as in a snapshot. In a chunk of the log, the key is an index
//! and the value its batch. Marks, proofs and membership changes belong to the old cluster, and are
//! left out.

mod chunk;
mod cut;
mod moment;
mod reader;

pub use chunk::{chunk_entries, chunk_pairs, entry_log_time};
pub use cut::Cut;
pub use moment::MomentFilter;
pub use reader::BackupReader;
