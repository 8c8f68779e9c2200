//! The object that describes a backup and lists its chunks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate::limits::GROUPS_MAX;
use quorate::plugin::{BackupHead, BackupPart, BackupSource};
use quorate::status::Timeline;
use serde::{Deserialize, Serialize};

use crate::chunks::ChunkEntry;
use crate::id::BackupId;
use crate::info::BackupInfo;

/// The first line names the format. It is stored, so it must not change.
const FORMAT_1: &[u8] = b"quorate backup 1\n";

/// Format 1 with a [`Provenance`] in front. A backup with the default one stays in format 1, so
/// that older nodes can share its location.
const FORMAT_2: &[u8] = b"quorate backup 2\n";

/// Enough for more than a terabyte of chunks.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// The year 10000, from which on a time cannot be printed.
const TIME_MS_END: u64 = 253_402_300_800_000;

/// Keeps nested input from overflowing the stack.
const DEPTH_MAX: usize = 9;

/// Stored as MessagePack, so the order of the fields must not change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    #[serde(skip)]
    provenance: Provenance,
    /// Milliseconds since 1970.
    time_ms: u64,
    pub(crate) head: BackupHead,
    pub(crate) chunks: Vec<ChunkEntry>,
}

/// The fields of format 2, whose order must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Provenance {
    pub(crate) timeline: Timeline,
    may_lag: bool,
}

impl Provenance {
    /// A node that reports no origin is too old to fork a timeline, or to date its batches.
    pub(crate) fn of(source: &dyn BackupSource) -> Self {
        let origin = source.origin();
        origin.map_or_else(Self::default, |it| Self { timeline: it.timeline, may_lag: it.may_lag })
    }
}

impl Manifest {
    /// Begins the manifest of the state that `source` has just fixed.
    pub(crate) fn new(source: &dyn BackupSource) -> Self {
        let now = || (SystemTime::now() + Duration::from_millis(1)).into();
        let time_ms = source.origin().map_or_else(now, |origin| origin.time).into();
        let (provenance, head) = (Provenance::of(source), source.head().clone());
        Self { provenance, time_ms, head, chunks: Vec::new() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (format, body) = if self.provenance == Provenance::default() {
            (FORMAT_1, rmp_serde::to_vec(self))
        } else {
            (FORMAT_2, rmp_serde::to_vec(&(self.provenance, self)))
        };
        [format, &body.expect("plain fields can be encoded")].concat()
    }

    /// Decodes a manifest, or returns its problem.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let manifest = if let Some(body) = bytes.strip_prefix(FORMAT_1) {
            decode_body(body)
        } else if let Some(body) = bytes.strip_prefix(FORMAT_2) {
            decode_body(body).map(|(provenance, rest): (_, Self)| Self { provenance, ..rest })
        } else {
            return Err("has a newer format; upgrade this program");
        };
        manifest.filter(Self::is_valid).ok_or("is malformed")
    }

    pub(crate) fn is_valid(&self) -> bool {
        let groups = self.head.groups.len();
        self.time_ms < TIME_MS_END
            && (1..=GROUPS_MAX as usize).contains(&groups)
            && self.chunks.iter().all(|chunk| chunk.is_valid(groups))
    }

    pub(crate) fn info(&self, id: BackupId) -> BackupInfo {
        let ends = self.head.groups.iter().map(|group| group.position.index.saturating_add(1));
        let mut log_first: Vec<_> = ends.collect();
        for chunk in self.chunks.iter().rev() {
            let reached = &mut log_first[chunk.group.number() as usize];
            if let BackupPart::Log { first, last } = chunk.part
                && last.checked_add(1) == Some(*reached)
            {
                *reached = first;
            }
        }
        BackupInfo {
            id,
            time: UNIX_EPOCH + Duration::from_millis(self.time_ms),
            timeline: self.provenance.timeline,
            may_lag: self.provenance.may_lag,
            head: self.head.clone(),
            bytes: self.chunks.iter().map(|chunk| chunk.bytes).sum(),
            log_first,
        }
    }
}

fn decode_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Option<T> {
    quorate_replicator::support::msgpack::decode_first(body, DEPTH_MAX).ok()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    const GOLDEN: [&[u8]; 2] = [
        include_bytes!("../tests/golden/v1/backups/000001-191f3ed023432c6b"),
        include_bytes!("../tests/golden/v2/backups/000001-5aced08f05c20ce2"),
    ];

    proptest! {
        #[test]
        fn changed_manifest_does_not_panic(
            format in 0..GOLDEN.len(),
            changes in vec(any::<(Index, u8)>(), 1..6),
        ) {
            let mut bytes = GOLDEN[format].to_vec();
            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            if let Ok(manifest) = Manifest::decode(&bytes) {
                let info = manifest.info(BackupId::of(1, &bytes));
                info.continues(&info);
            }
        }
    }
}
