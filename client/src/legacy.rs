//! Detects nodes with older protocol versions, which the client must treat differently.
//!
//! A group's *protocol version* says which data formats it writes. The *history id* identifies the
//! sequence of frames in which a subscriber's cursor is valid.

use quorate_replicator::LogTime;
use tokio::time::Instant;

use crate::decoder::decode_all;
use crate::link::Link;
use crate::protocol::Request;

/// Returns whether the node is the only member, and has data from before protocol version 6.
///
/// That data has no history id. It gets one only with a write, which also upgrades the data.
pub(crate) async fn is_old_copy(link: &Link, deadline: Instant) -> bool {
    // A log time above zero shows that the group has data. Only batches with frames advance it,
    // whereas even a new Raft group has a log entry.
    let is_alone_with_data = link.status().groups.first().is_some_and(|group| {
        group.members.len() + group.learners.len() == 1 && group.log_time > LogTime::ZERO
    });
    if !is_alone_with_data || link.history_id.initialized() {
        return false;
    }
    let answer = link.calls.ask(&Request::ProtocolVersions, deadline).await.ok();
    let versions = answer.and_then(|answer| decode_all::<Vec<Option<u8>>>(&answer).ok());
    // The answer has one version for each group. Check whether that of the first is below 6.
    matches!(versions.as_deref(), Some([Some(..6), ..]))
}

/// Returns whether a node whose groups have these protocol versions may run quorate 0.1.5. That
/// version does not know `Request::Release`, and closes the lane when it gets one.
pub(crate) fn may_not_know_release(versions: &[Option<u8>]) -> bool {
    // Version 6 is the newest that 0.1.5 supports, so a group above it proves a newer release.
    versions.iter().max() == Some(&Some(6))
}
