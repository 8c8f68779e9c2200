//! Keeps the log that a peer needs after its snapshot.
//!
//! The group goes on deciding while a snapshot travels. If the validators trimmed those heights,
//! the peer would need the next snapshot at once, and under steady writes never catch up. It asks
//! all validators in turn, so each of them keeps the heights, not only the sender.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_driver_api::Index;

use super::peers::{Peer, Peers};
use crate::engine::view::View;

/// A trim is postponed until this much further log is decided, so that a slow or Byzantine peer
/// cannot make the log grow without end.
const POSTPONED_BYTES_MAX: u64 = 1 << 30;

/// A peer that asks for nothing this long no longer counts. It is silent while it installs.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// The trims that wait for lagging peers.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The size of the heights that were decided since the engine has opened.
    decided_bytes: u64,
    /// The index of each postponed trim, with `decided_bytes` at that time, oldest first.
    postponed: VecDeque<(Index, u64)>,
}

impl Retention {
    pub(super) const fn on_decided(&mut self, bytes: usize) {
        self.decided_bytes += bytes as u64;
    }

    /// Returns how far to trim the log, if this node itself needs nothing below `wanted`.
    pub(super) fn trim_below(&mut self, wanted: Index, peers: &mut Peers, view: &View) -> Index {
        let needs = peers.all_mut().filter_map(|peer| first_needed(peer, wanted, view));
        let mut below = needs.min().unwrap_or(wanted);
        self.postponed.push_back((wanted, self.decided_bytes));
        while let Some((index, _)) = self.postponed.pop_front_if(|(index, bytes)| {
            *index <= below || self.decided_bytes - *bytes > POSTPONED_BYTES_MAX
        }) {
            below = below.max(index);
        }
        below.min(wanted)
    }
}

/// Returns the first height below `wanted` that `peer` needs. Without one, it no longer lags.
fn first_needed(peer: &mut Peer, wanted: Index, view: &View) -> Option<Index> {
    let lagging = peer.lagging.take()?;
    let first = lagging.first.max(peer.height.map_or(0, |height| height.saturating_add(1)));
    let is_needed = first < wanted && !peer.is_down && view.now < lagging.asked_at + SILENCE_MAX;
    peer.lagging = is_needed.then_some(lagging);
    is_needed.then_some(first)
}

#[cfg(test)]
mod tests {
    use quorate_replicator::NodeId;

    use super::*;
    use crate::engine::catch_up::peers::Lagging;
    use crate::engine::testing::first_of_four;

    #[test]
    fn peer_that_never_advances_postpones_each_trim_by_a_bounded_size() {
        let (view, mut peers) = (first_of_four(), Peers::default());
        peers.entry(NodeId::new(2)).lagging = Some(Lagging { first: 1, asked_at: view.now });
        let mut retention = Retention::default();
        let trims = [10, 20, 30, 40, 50].map(|wanted| {
            retention.on_decided(POSTPONED_BYTES_MAX as usize / 2);
            retention.trim_below(wanted, &mut peers, &view)
        });
        assert_eq!(trims, [1, 1, 1, 10, 20]);
    }
}
