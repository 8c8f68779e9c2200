//! The rules of older protocol versions.

use quorate_replicator::LogTime;
use tokio::time::Instant;

use crate::decoder::decode_all;
use crate::link::Link;
use crate::protocol::Request;

/// Returns whether the node is alone with old data. Its history gets an id only with a write, which
/// upgrades the data.
pub(crate) async fn is_old_copy(link: &Link, deadline: Instant) -> bool {
    // Only batches of frames advance the log time. A new Raft group has an entry without them.
    let is_alone_with_data = link.status().groups.first().is_some_and(|group| {
        group.members.len() + group.learners.len() == 1 && group.log_time > LogTime::ZERO
    });
    if !is_alone_with_data || link.history_id.initialized() {
        return false;
    }
    let answer = link.calls.ask(&Request::ProtocolVersions, deadline).await.ok();
    let versions = answer.and_then(|answer| decode_all::<Vec<Option<u8>>>(&answer).ok());
    matches!(versions.as_deref(), Some([Some(..6), ..]))
}

/// Returns whether groups of these protocol versions may be on a node of 0.1.5, which answers a
/// release by closing the lane.
pub(crate) fn may_not_know_release(versions: &[Option<u8>]) -> bool {
    versions.iter().max() == Some(&Some(6))
}
