//! Caches the heights that a node sent on a lane, and the result of verifying them.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_certificate::{DecidedFrame, Header};
use quorate_replicator::GroupId;
use tokio::sync::OnceCell;

use crate::protocol::{Height, SENT_HEIGHT_BYTES_MAX, SENT_HEIGHTS_MAX};

/// The latest heights received on a lane.
///
/// The cache is twice as large as the node assumes, because a caller looks up a height shortly
/// after its answer arrives.
#[derive(Debug, Default)]
pub(crate) struct Heights(Mutex<Newest>);

#[derive(Debug, Default)]
struct Newest {
    reported: VecDeque<Arc<ReportedHeight>>,
    bytes: usize,
}

/// A batch's header and certificate, as received from the node.
#[derive(Debug)]
pub(crate) struct ReportedHeight {
    pub(crate) height: Height,
    /// Verified once for all frames of the height.
    pub(crate) verified: OnceCell<VerifiedHeight>,
}

/// A height with a valid certificate.
#[derive(Debug)]
pub(crate) struct VerifiedHeight {
    pub(crate) header: Header,
    /// The common prefix of the proofs of its frames.
    pub(crate) pieces: [Bytes; 2],
}

impl VerifiedHeight {
    /// `validators` is the proof prefix for the validator set that decided the height.
    pub(crate) fn new(header: Header, validators: Bytes, height: &Height) -> Self {
        let height = DecidedFrame::encode_height(&height.head, &height.proof);
        Self { header, pieces: [validators, height.into()] }
    }
}

impl Heights {
    pub(crate) fn add(&self, height: Height) {
        let mut newest = self.0.lock();
        newest.bytes += height.size();
        newest.reported.push_back(Arc::new(ReportedHeight { height, verified: OnceCell::new() }));
        while newest.reported.len() > 2 * SENT_HEIGHTS_MAX
            || newest.bytes > 2 * SENT_HEIGHT_BYTES_MAX
        {
            let Some(oldest) = newest.reported.pop_front() else { break };
            newest.bytes -= oldest.height.size();
        }
    }

    /// Returns the most recently received copy of this height.
    pub(crate) fn get(&self, group: GroupId, index: u64) -> Option<Arc<ReportedHeight>> {
        let newest = self.0.lock();
        let is_match = |reported: &&Arc<ReportedHeight>| {
            (reported.height.group, reported.height.index) == (group, index)
        };
        newest.reported.iter().rev().find(is_match).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_by_twice_the_node_limits() {
        let heights = Heights::default();
        let add = |index, bytes| {
            let (group, head, proof) = (GroupId::new(0), Bytes::new(), vec![0; bytes].into());
            heights.add(Height { group, index, head, proof });
        };
        let is_kept = |index| heights.get(GroupId::new(0), index).is_some();
        (0..600).for_each(|index| add(index, 10));
        assert!(is_kept(599) && is_kept(600 - 2 * SENT_HEIGHTS_MAX as u64) && !is_kept(80));
        (600..603).for_each(|index| add(index, SENT_HEIGHT_BYTES_MAX));
        assert!(is_kept(602) && is_kept(601) && !is_kept(600) && !is_kept(599));
        // An oversized height, which no correct node sends, is evicted too.
        add(603, 3 * SENT_HEIGHT_BYTES_MAX);
        assert!(!is_kept(603) && !is_kept(602));
    }
}
