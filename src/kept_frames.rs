//! The status problems of a `Stateless` node, which keeps all frames for its subscribers until the
//! program releases them.
//!
//! A *frame* is one replicated write. To *release* frames is to let the nodes delete them.

use quorate_replicator::limits::KEPT_IN_MEMORY_BYTES_MAX;
use quorate_replicator::{Durability, Metrics, Status};

/// From this size on, the program has probably forgotten to release frames.
const FORGOTTEN_BYTES: u64 = 1 << 30;

/// Below this size, kept frames are not reported as the cause of a full disk.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;

/// Returns the message of the problem `frames_unreleased`, if the kept frames are near the memory
/// limit, add to a shortage of disk space, or are so large that they seem forgotten.
pub(crate) fn unreleased(status: &Status, metrics: &Metrics) -> Option<String> {
    let sizes = || metrics.groups.iter().map(|group| group.kept_bytes);
    let (all, largest) = (sizes().sum::<u64>(), sizes().max()?);
    // In memory, each consensus group has a hard limit. Warn at 80% of it.
    if status.durability == Durability::Memory && largest >= KEPT_IN_MEMORY_BYTES_MAX / 5 * 4 {
        let (mib, limit) = (largest >> 20, KEPT_IN_MEMORY_BYTES_MAX >> 20);
        return Some(format!("a group keeps {mib} MiB of frames in memory, and may keep {limit}"));
    }
    // Writes are refused if this node, or too many voters, lack disk space.
    let is_full = metrics.space.missing_bytes > 0 || metrics.full_voter.is_some();
    let threshold = if is_full { NEGLIGIBLE_BYTES } else { FORGOTTEN_BYTES };
    (all >= threshold).then(|| format!("{} MiB of frames are not released", all >> 20))
}

/// Returns the message of the problem `frames_not_kept`, if a group should keep frames but its
/// agreed protocol version is too old for that. A slow subscriber can then miss frames.
pub(crate) fn not_kept(metrics: &Metrics) -> Option<String> {
    let message = "the cluster keeps frames only in its log, until it has protocol version 7";
    metrics.groups.iter().any(|group| group.drops_frames).then(|| message.into())
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{GroupMetrics, Health, NodeId};

    use super::*;

    #[test]
    fn frames_are_a_problem_if_they_are_many_or_fill_the_node() {
        for (durability, mib, missing_bytes, is_problem) in [
            (Durability::Disk, 511, 0, false),
            (Durability::Disk, 512, 0, true),
            (Durability::Disk, 1, 1, true),
            (Durability::Disk, 0, 1, false),
            (Durability::Memory, 204, 0, false),
            (Durability::Memory, 205, 0, true),
        ] {
            let status = Status::new(NodeId::new(1), "raft", durability, Health::Ready);
            let (mut metrics, mut group) = (Metrics::default(), GroupMetrics::default());
            (group.kept_bytes, metrics.space.missing_bytes) = (mib << 20, missing_bytes);
            metrics.groups = vec![group; 2];
            assert_eq!(unreleased(&status, &metrics).is_some(), is_problem, "{mib} MiB");
        }
    }
}
