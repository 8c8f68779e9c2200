//! Log configuration.
//!
//! The log is a series of files called *segments*. A *spare* is a preallocated segment, and a
//! *block* is the data of one commit.

use std::time::Duration;

use super::error::LogConfigError;
use super::format::{MIN_SEGMENT_BYTES, SEGMENT_BYTES_MAX};

/// The settings of a log. All sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogConfig {
    /// The size of a segment file: a multiple of 512 from 16 KiB to 1 GiB. It limits the record
    /// size. Larger segments rotate less often and hold more dead records. Defaults to 64 MiB.
    pub segment_bytes: u64,
    /// The largest size of the cache of recent records, which fills only while the log has readers.
    /// Older records are read from disk. Defaults to 32 MiB.
    pub tail_cache_bytes: usize,
    /// The approximate limit on the bytes written per sync. A larger record gets its own block.
    /// Defaults to 8 MiB.
    pub block_bytes_max: usize,
    /// The number of preallocated segments, at least 1. They are the reserve for a full disk.
    /// Defaults to 2.
    pub spares: usize,
    /// How much of a new segment one maintenance step fills and syncs. Larger steps finish sooner,
    /// but delay commits more. Defaults to 1 MiB.
    pub fill_bytes: usize,
    /// The total size of the segments that groups may pin by not trimming. Above it, the live
    /// records of the oldest segment are copied forward. Defaults to 1 GiB.
    pub pinned_bytes_max: u64,
    /// The queue size at which a [`LogThread`](super::LogThread) is overloaded. Defaults to 64 MiB.
    pub queue_bytes_max: usize,
    /// How long a write and its flush may take before the disk counts as slow. Defaults to 1 s.
    pub stall_timeout: Duration,
    /// How often a [`LogThread`](super::LogThread) frees what is unused. It is longer than the
    /// usual time between two checkpoints.
    pub(super) release_interval: Duration,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            tail_cache_bytes: 32 << 20,
            block_bytes_max: 8 << 20,
            spares: 2,
            fill_bytes: 1 << 20,
            pinned_bytes_max: 1 << 30,
            queue_bytes_max: 64 << 20,
            stall_timeout: Duration::from_secs(1),
            release_interval: Duration::from_secs(60),
        }
    }
}

impl LogConfig {
    /// Small segments, so that a test of a few hundred records sees them rotate.
    pub fn small() -> Self {
        Self {
            segment_bytes: 32 << 10,
            tail_cache_bytes: 8 << 10,
            block_bytes_max: 8 << 10,
            fill_bytes: 16 << 10,
            pinned_bytes_max: 8 * (32 << 10),
            queue_bytes_max: 256 << 10,
            spares: 2,
            ..Self::default()
        }
    }

    /// Validates the settings.
    pub(super) fn check(&self) -> Result<(), LogConfigError> {
        let bytes = self.segment_bytes;
        // Blocks are aligned to disk sectors of 512 bytes, so a segment must be too.
        if !(MIN_SEGMENT_BYTES..=SEGMENT_BYTES_MAX).contains(&bytes) || !bytes.is_multiple_of(512) {
            return Err(LogConfigError::SegmentBytes {
                bytes,
                min: MIN_SEGMENT_BYTES,
                max: SEGMENT_BYTES_MAX,
            });
        }
        if self.spares == 0 {
            return Err(LogConfigError::NoSpares);
        }
        if self.block_bytes_max < 4096 || self.block_bytes_max as u64 > bytes / 2 {
            return Err(LogConfigError::BlockBytesMax {
                bytes: self.block_bytes_max,
                max: bytes / 2,
            });
        }
        if self.queue_bytes_max < 2 * self.block_bytes_max {
            return Err(LogConfigError::QueueBytesMax {
                bytes: self.queue_bytes_max,
                min: 2 * self.block_bytes_max,
            });
        }
        if self.fill_bytes < 4096 {
            return Err(LogConfigError::FillBytes { bytes: self.fill_bytes });
        }
        Ok(())
    }
}
