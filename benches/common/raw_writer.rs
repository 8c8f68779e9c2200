//! The baseline of a durable node: one thread that only writes and syncs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::contest::{Load, Running};
use super::median::median;

/// The rate is the median of this many samples.
const STRETCHES: usize = 5;

/// The duration of each sample.
const STRETCH: Duration = Duration::from_millis(200);

const FILE_BYTES: u64 = 64 << 20;

/// Writes to a file that was filled in advance, as the log does.
#[derive(Debug)]
pub(crate) struct RawWriter {
    file: File,
    piece: Vec<u8>,
    offset: u64,
}

impl RawWriter {
    /// Creates a temporary file in `directory`. Each write has `bytes` bytes.
    pub(crate) fn new(directory: &Path, bytes: usize) -> Self {
        let file = tempfile::tempfile_in(directory).expect("a file in the bench's directory");
        let zeros = vec![0; 1 << 20];
        for offset in (0..FILE_BYTES).step_by(zeros.len()) {
            file.write_all_at(&zeros, offset).expect("room for the raw writer's file");
        }
        file.sync_all().expect("the disk syncs");
        Self { file, piece: vec![7; bytes], offset: 0 }
    }

    pub(crate) fn syncs_per_second(&mut self) -> f64 {
        median((0..STRETCHES).map(|_| {
            let (begun, mut syncs) = (Instant::now(), 0);
            while begun.elapsed() < STRETCH {
                self.write_and_sync();
                syncs += 1;
            }
            f64::from(syncs) / begun.elapsed().as_secs_f64()
        }))
    }

    fn write_and_sync(&mut self) {
        let bytes = self.piece.len() as u64;
        if self.offset + bytes > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(&self.piece, self.offset).expect("the disk writes");
        self.file.sync_data().expect("the disk syncs");
        self.offset += bytes;
    }
}

impl Load for RawWriter {
    fn run(&mut self, rounds: u64) -> Running<'_> {
        Box::pin(async move { (0..rounds).for_each(|_| self.write_and_sync()) })
    }
}
