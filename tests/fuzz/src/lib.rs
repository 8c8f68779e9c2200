//! Fuzz targets for all code that reads untrusted bytes.
//!
//! A [`Target`] is an ordinary function that panics if an invariant is violated. `cargo test -p
//! quorate-fuzz` runs it on the inputs in `corpus/` and on its [seeds](Target::seeds).
//! `tests/fuzz/run TARGET SECONDS` searches for new inputs with libFuzzer.
//!
//! 1. No input causes a panic.
//! 2. A decoded value survives a round trip: an input has one meaning or is invalid.
//! 3. Data that fails its checksum is rejected.
//! 4. Memory use is bounded by the input size: a length field alone never drives an allocation.
//!
//! Crates with private decoders have a hidden `fuzzing` module. It decodes and re-encodes bytes, or
//! adds valid checksums so that the fuzzer reaches the code behind the check.

mod certificate;
mod checkpoint;
mod client;
mod config;
mod etcd;
mod genesis;
mod input;
mod integrity;
mod lines;
mod log;
// A symbolic link to the file in `node/src`, which `cargo package` can follow.
#[allow(dead_code, unreachable_pub, reason = "shared with the node binary and only partly used")]
mod ndjson;
mod packet;
mod quic;
mod quorum;
mod raft;
mod shard;
mod snapshot;
mod tcp;
mod validators;

use std::fmt;

use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// The peak memory allowed per input byte. The worst case is a list of empty values, each of which
/// takes one byte of MessagePack but a full Rust value in memory.
const BYTES_PER_BYTE: usize = 128;

/// A fuzz target.
pub struct Target {
    /// The name used by `tests/fuzz/run` and for the corpus directory.
    pub name: &'static str,
    /// The memory allowed regardless of input size, for buffers and in-memory files.
    fixed_bytes: usize,
    check: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
}

/// The extra memory allowed for MessagePack. At each nesting level, serde preallocates a capped
/// amount based on the declared length of a list.
const LISTS_BYTES: usize = 4 << 20;

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "packet",
        fixed_bytes: LISTS_BYTES,
        check: packet::packet,
        seeds: packet::packets,
    },
    Target {
        name: "batch",
        fixed_bytes: LISTS_BYTES,
        check: packet::batch,
        seeds: packet::batches,
    },
    Target {
        name: "note",
        fixed_bytes: LISTS_BYTES,
        check: integrity::note,
        seeds: integrity::notes,
    },
    Target {
        name: "peer-message",
        fixed_bytes: LISTS_BYTES,
        check: integrity::messages,
        seeds: integrity::conversations,
    },
    Target { name: "raft", fixed_bytes: 1 << 16, check: raft::check, seeds: raft::seeds },
    Target { name: "quorum", fixed_bytes: 1 << 18, check: quorum::check, seeds: quorum::seeds },
    Target {
        name: "validators",
        fixed_bytes: 16 << 20,
        check: validators::check,
        seeds: validators::seeds,
    },
    Target { name: "quic", fixed_bytes: 1 << 17, check: quic::check, seeds: quic::seeds },
    Target { name: "tcp", fixed_bytes: 1 << 17, check: tcp::check, seeds: tcp::seeds },
    Target { name: "client", fixed_bytes: LISTS_BYTES, check: client::check, seeds: client::seeds },
    Target { name: "shard", fixed_bytes: LISTS_BYTES, check: shard::apply, seeds: shard::payloads },
    Target {
        name: "restore",
        fixed_bytes: LISTS_BYTES,
        check: shard::restore,
        seeds: shard::stores,
    },
    Target { name: "records", fixed_bytes: 8 << 20, check: log::records, seeds: log::runs },
    Target { name: "recovery", fixed_bytes: 8 << 20, check: log::recovery, seeds: log::edits },
    Target {
        name: "snapshot",
        fixed_bytes: 16 << 20,
        check: snapshot::check,
        seeds: snapshot::seeds,
    },
    Target {
        name: "checkpoint",
        fixed_bytes: 32 << 20,
        check: checkpoint::check,
        seeds: checkpoint::seeds,
    },
    Target {
        name: "manifest",
        fixed_bytes: 1 << 18,
        check: config::manifest,
        seeds: config::manifests,
    },
    Target { name: "config", fixed_bytes: 1 << 17, check: config::config, seeds: config::configs },
    Target {
        name: "certificate",
        fixed_bytes: 1 << 20,
        check: certificate::check,
        seeds: certificate::seeds,
    },
    Target { name: "etcd", fixed_bytes: 32 << 20, check: etcd::check, seeds: etcd::seeds },
    Target { name: "lines", fixed_bytes: 1 << 16, check: lines::check, seeds: lines::seeds },
];

/// Returns the target with this name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

impl Target {
    /// Runs the target on `bytes`, and panics if it violates an invariant. Memory is measured
    /// process-wide, so no other thread may allocate during the call.
    pub fn judge(&self, bytes: &[u8]) {
        let before = MEMORY.current_usage();
        MEMORY.reset_peak_usage();
        (self.check)(bytes);
        let used = MEMORY.peak_usage().saturating_sub(before);
        let allowed = self.fixed_bytes + BYTES_PER_BYTE * bytes.len();
        assert!(
            used <= allowed,
            "{} bytes of input used {used} bytes; limit: {allowed}",
            bytes.len()
        );
    }

    /// Returns well-formed inputs for the fuzzer to mutate.
    pub fn seeds(&self) -> Vec<Vec<u8>> {
        (self.seeds)()
    }

    /// Initializes the shared fixtures, so that their memory is not charged to any input.
    ///
    /// Also installs a panic hook that omits backtraces, which would allocate memory too. Corrupt
    /// pages make redb panic, and the storage layer catches those panics.
    pub fn prepare(&self) {
        std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
        (self.check)(&[]);
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
