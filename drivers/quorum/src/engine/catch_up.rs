//! Catch-up: tracks the height of each peer, and fetches the heights that this node lacks.
//!
//! ```text
//!   status  (asks) ---> status           with backoff, while peers may lack the last height
//!   ask     ----------> heights, ...     sent to a peer that reports a greater height
//!   ask     ----------> a snapshot       if the peer has trimmed those heights from its log
//! ```
//!
//! A notice travels ahead of a large response, so that the node does not ask all peers for it.
//!
//! A peer's reported height is only a hint that triggers a request. A node therefore asks any peer,
//! even one that it does not know as a validator: all validators that it knows may have been
//! replaced. The node accepts heights in order, each with its certificate. It accepts a snapshot
//! with the certificate of its height, if enough validators [attest](snapshots) the content.
//!
//! Catch-up only reads the log and the keys. It returns verified heights and snapshots to the
//! engine, which stores them.

mod announcer;
mod peers;
mod requests;
mod retention;
mod server;
mod snapshots;
mod verify;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_certificate::Signature;
use quorate_driver_api::{Entry, Index, Output, Seal};
use quorate_replicator::NodeId;

use self::announcer::{Announcer, notify_lagging, send_status};
use self::peers::Lagging;
pub(super) use self::peers::Peers;
use self::requests::{Requests, Response};
use self::retention::Retention;
use self::server::Server;
use self::snapshots::Snapshots;
use super::decision::Decision;
use super::gate::Gate;
use super::log::Log;
use super::tickets::Tickets;
use super::view::View;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::message::{CertifiedBlock, Delivery, body_parts};

/// Both sides of catch-up: fetching heights from peers, and serving heights to peers.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    peers: Peers,
    announcer: Announcer,
    requests: Requests,
    retention: Retention,
    server: Server,
    snapshots: Snapshots,
    /// Whether a node without any height must get a snapshot, although the log begins at height 1.
    pub(super) is_log_outdated: bool,
}

/// Tracking of peers and their heights.
impl CatchUp {
    pub(super) const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Records a message from a peer. Returns the non-validator that was evicted to track it.
    #[must_use]
    pub(super) fn on_contact(&mut self, from: NodeId, view: &View) -> Option<NodeId> {
        self.peers.record_contact(from, view)
    }

    /// Records a message that belongs to another cluster or genesis.
    pub(super) fn on_foreign(&mut self, from: NodeId, view: &View) {
        self.peers.record_foreign(from, view);
    }

    /// Handles a change in a peer's liveness. Returns the non-validator that was evicted to track
    /// the peer.
    #[must_use]
    pub(super) fn on_liveness(
        &mut self,
        node: NodeId,
        is_alive: bool,
        view: &View,
        out: &mut Output,
    ) -> Option<NodeId> {
        let evicted = self.peers.record_liveness(node, is_alive, view);
        if is_alive {
            send_status(vec![node], true, view, out);
        }
        evicted
    }

    /// Handles a peer's report of its last decided height.
    pub(super) fn on_status(
        &mut self,
        from: NodeId,
        height: u64,
        asks: bool,
        view: &View,
        out: &mut Output,
    ) {
        self.peers.entry(from).height = Some(height);
        if asks {
            send_status(vec![from], false, view, out);
        }
        self.schedule_request(view, out);
    }

    /// Records that a peer works on `height`, and therefore has all earlier heights.
    pub(super) fn on_peer_deciding(
        &mut self,
        from: NodeId,
        height: u64,
        view: &View,
        out: &mut Output,
    ) {
        let peer = self.peers.entry(from);
        peer.height = peer.height.max(Some(height - 1));
        if height > view.first_wanted() {
            self.schedule_request(view, out);
        }
    }

    /// Sends this node's height to a peer that works on `height`, if that is already decided.
    pub(super) fn notify_if_lagging(
        &mut self,
        from: NodeId,
        height: u64,
        view: &View,
        out: &mut Output,
    ) {
        if height <= view.mark.height {
            notify_lagging(from, height, &mut self.peers, view, out);
        }
    }

    /// Schedules the first announcement of the last height.
    pub(super) fn schedule_announcement(&mut self, view: &View, out: &mut Output) {
        self.announcer.restart(view, out);
    }

    /// Announces the last height to peers that may lack it.
    pub(super) fn announce(&mut self, view: &View, out: &mut Output) {
        self.announcer.announce(&self.peers, view, out);
    }
}

/// Fetching of heights and snapshots.
impl CatchUp {
    /// Schedules a request if a peer is ahead.
    pub(super) fn schedule_request(&mut self, view: &View, out: &mut Output) {
        self.requests.schedule(&self.peers, view, out);
    }

    /// Puts off the request that is due.
    pub(super) fn postpone_request(&mut self, view: &View, out: &mut Output) {
        self.requests.postpone(&self.peers, view, out);
    }

    /// Requests missing heights from the next peer that is ahead.
    pub(super) fn request_heights(&mut self, view: &View, out: &mut Output) {
        self.requests.ask_next_peer(&mut self.peers, view, out);
    }

    /// Handles a message about a large response, which either this node or `from` has requested.
    pub(super) fn on_delivery(
        &mut self,
        from: NodeId,
        first: u64,
        step: Delivery,
        view: &View,
        out: &mut Output,
    ) {
        match step {
            Delivery::Notice => self.requests.on_notice(from, first, &self.peers, view),
            Delivery::Probe => server::reply_to_probe(from, first, view, out),
            Delivery::Reply => self.requests.on_loss(from, first),
        }
    }

    /// Starts handling a response with heights. Returns `None` if this node did not request it.
    pub(super) fn begin_response(
        &mut self,
        from: NodeId,
        heights: &[CertifiedBlock],
        view: &View,
    ) -> Option<Response> {
        self.requests.begin_response(from, heights, &mut self.peers, view)
    }

    /// Returns one height of a response, if it is the next height and its certificate is valid.
    pub(super) fn on_height(
        &mut self,
        from: NodeId,
        certified: CertifiedBlock,
        view: &View,
        keys: &Keys,
    ) -> Option<Decision> {
        let decision = verify::next_height(certified, view, keys);
        if decision.is_none() {
            // The peer reports its height again if it really is ahead.
            self.peers.entry(from).height = None;
        }
        decision
    }

    /// Sends or schedules the next request, after the engine has accepted the valid heights.
    /// `has_next` says whether a batch for the next height has already arrived.
    pub(super) fn finish_response(
        &mut self,
        response: Response,
        has_next: bool,
        view: &View,
        out: &mut Output,
    ) {
        self.requests.finish_response(response, has_next, &mut self.peers, view, out);
    }

    /// Returns the peers that may send a snapshot now.
    pub(super) fn snapshot_senders(&self, view: &View) -> BTreeSet<NodeId> {
        requests::snapshot_senders(&self.peers, view)
    }

    /// Handles a staged snapshot. Returns its mark if the engine should install it.
    pub(super) fn on_snapshot(
        &mut self,
        index: Index,
        mark: &[u8],
        seal: &Seal,
        attestations: &[u8],
        view: &View,
        keys: &Keys,
    ) -> Option<Mark> {
        self.requests.stop_waiting();
        verify::snapshot(index, mark, seal, attestations, view, keys)
    }
}

/// Where this node has a height that a peer asks for.
enum HeightSource<'a> {
    Undecided,
    /// The last height, with its certificate.
    Memory(&'a (Entry, Bytes)),
    Log,
    Snapshot,
}

/// Serving of heights and snapshots.
impl CatchUp {
    /// Handles a peer's request for the heights from `first` on.
    pub(super) fn on_ask(
        &mut self,
        (from, first): (NodeId, u64),
        view: &View,
        log: &Log,
        gate: &Gate,
        tickets: &mut Tickets,
        out: &mut Output,
    ) {
        let source = self.source(first, view, log);
        let needs_snapshot = matches!(source, HeightSource::Snapshot);
        let peer = self.peers.entry(from);
        if needs_snapshot || peer.lagging.is_some() {
            peer.lagging = Some(Lagging { first, asked_at: view.now });
        }
        if !needs_snapshot {
            self.snapshots.cancel(from);
        }
        if self.server.is_on_its_way(from, first, view) {
            return;
        }
        match source {
            HeightSource::Undecided => notify_lagging(from, 0, &mut self.peers, view, out),
            HeightSource::Memory(last) => {
                self.server.sending(from, first, body_parts(&last.0.body).1.len(), view, out);
                server::send_last(from, last, gate, &mut self.peers, view, out);
            }
            HeightSource::Log => self.server.read_log(from, first, view, tickets, out),
            HeightSource::Snapshot => {
                self.snapshots.request((from, first), log.checkpoint(), &mut self.peers, view, out);
            }
        }
    }

    /// Returns from where this node can serve `height`.
    fn source<'a>(&self, height: u64, view: &View, log: &'a Log) -> HeightSource<'a> {
        if height > view.mark.height {
            HeightSource::Undecided
        } else if let Some(last) = log.last().filter(|(entry, _)| entry.index == height) {
            HeightSource::Memory(last)
        } else if height < log.first() || height == 1 && self.is_log_outdated {
            HeightSource::Snapshot
        } else {
            HeightSource::Log
        }
    }

    /// Sends entries read from the log to the peer that requested them.
    pub(super) fn on_fetched(
        &mut self,
        ticket: u64,
        entries: &[(Entry, Bytes)],
        view: &View,
        out: &mut Output,
    ) {
        self.server.on_fetched(ticket, entries, view, out);
    }

    /// Counts a decided height towards the log that is kept for lagging peers.
    pub(super) fn on_decided(&mut self, decision: &Decision) {
        self.retention.on_decided(server::height_bytes(&decision.entry, &decision.proof));
    }

    /// Returns how far the peers let this node trim its log, if it needs nothing below `wanted`.
    pub(super) fn trim_below(&mut self, wanted: Index, view: &View) -> Index {
        self.retention.trim_below(wanted, &mut self.peers, view)
    }

    /// Offers a new checkpoint to the peers that wait for a snapshot.
    pub(super) fn on_checkpoint(&mut self, view: &View, log: &Log, out: &mut Output) {
        self.snapshots.serve_waiting(log.checkpoint(), &mut self.peers, view, out);
    }

    /// Handles the seal that the host computed for a checkpoint.
    pub(super) fn on_sealed(
        &mut self,
        index: Index,
        seal: Option<Seal>,
        view: &View,
        log: &Log,
        keys: &Keys,
        out: &mut Output,
    ) {
        if self.snapshots.record_seal(index, seal, log.checkpoint(), view, keys) {
            self.snapshots.serve_waiting(log.checkpoint(), &mut self.peers, view, out);
        }
    }

    /// Handles a validator's request for an attestation.
    pub(super) fn on_compare(&mut self, from: NodeId, view: &View, log: &Log, out: &mut Output) {
        self.snapshots.attest(from, log.checkpoint(), view, out);
    }

    /// Handles a validator's attestation of the checkpoint at `index`.
    pub(super) fn on_attestation(
        &mut self,
        from: NodeId,
        (index, signature): (Index, Signature),
        view: &View,
        log: &Log,
        keys: &Keys,
        out: &mut Output,
    ) {
        if self.snapshots.record_attestation(from, index, signature, keys) {
            self.snapshots.send(log.checkpoint(), &mut self.peers, view, out);
        }
    }

    /// Records that a snapshot transfer has ended, successfully or not.
    pub(super) fn on_snapshot_sent(&mut self, to: NodeId) {
        if let Some(peer) = self.peers.get_mut(to) {
            peer.is_receiving_snapshot = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_certificate::{ChainId, FaultModel, Genesis, Header};
    use quorate_driver_api::{Body, Engine, Input, Inspector, Message, Now};

    use super::announcer::STATUS_INTERVAL_MIN;
    use super::requests::{ASK_AFTER, ASK_AGAIN_AFTER};
    use super::*;
    use crate::engine::QuorumEngine;
    use crate::engine::testing::{self, decided_after, decided_with, header_after, open, opening};
    use crate::engine::timers::SYNC;
    use crate::message::{self, HEIGHTS_MAX, PeerMessage};
    use crate::tendermint::signed_vote_of;

    fn genesis() -> Genesis {
        testing::genesis(FaultModel::Byzantine, 1..=4)
    }

    /// Returns the header and certificate of the first `count` heights, all with empty batches.
    fn decided(count: u64) -> Vec<(Bytes, Bytes)> {
        let genesis = genesis();
        let mut mark = Mark::genesis(&genesis, &genesis.chain(0));
        let mut decide = |_| {
            mark = decided_after(&mark, &genesis);
            mark.proved.clone().unwrap()
        };
        (1..=count).map(&mut decide).collect()
    }

    /// The last of four validators, after a period offline.
    struct LaggingNode {
        engine: QuorumEngine,
        chain: ChainId,
        now: Now,
        out: Output,
    }

    impl LaggingNode {
        fn new() -> Self {
            let engine = open(&genesis(), opening(&genesis(), 4));
            Self { engine, chain: genesis().chain(0), now: Now::ZERO, out: Output::default() }
        }

        fn step(&mut self, input: Input) {
            self.engine.step(self.now, input, &mut self.out);
            self.engine.settle(self.now, &mut self.out);
        }

        fn receive(&mut self, from: u64, message: Message) {
            self.step(Input::Message { from: NodeId::new(from), message });
        }

        /// Reports `height` from each node in `from`, then fires the sync timer.
        fn receive_status(&mut self, height: u64, from: &[u64]) {
            for node in from {
                self.receive(*node, message::status(&self.chain, height, false));
            }
            self.step(Input::Timer(SYNC));
        }

        fn receive_heights(&mut self, from: u64, heights: &[(Bytes, Bytes)]) {
            let heights = heights.iter().map(|(head, proof)| (head, proof, &Body::Empty));
            self.receive(from, message::heights(&self.chain, heights));
        }

        /// Returns the requests sent since the last call, as `(peer, first height)`.
        fn requests(&mut self) -> Vec<(u64, u64)> {
            let sends = std::mem::take(&mut self.out.sends).into_iter();
            let asked =
                sends.filter_map(|send| match PeerMessage::decode(&self.chain, &send.message) {
                    Ok(PeerMessage::Ask { from }) => Some((send.to[0].number(), from)),
                    _ => None,
                });
            asked.collect()
        }
    }

    /// Received heights are in memory before they reach the log.
    #[test]
    fn unapplied_heights_are_not_read_from_log() {
        let mut late = LaggingNode::new();
        late.receive_status(3, &[1]);
        assert_eq!(late.requests(), [(1, 1)]);
        late.receive_heights(1, &decided(3));
        assert_eq!(late.engine.view.mark.height, 3);
        late.receive(2, message::ask(&late.chain, 1));
        assert!(late.out.fetches.is_empty(), "{:?}", late.out.fetches);
        late.step(Input::Applied { index: 1, state: [1; 32] });
        late.receive(2, message::ask(&late.chain, 2));
        assert!(late.out.fetches.is_empty(), "{:?}", late.out.fetches);
        late.receive(2, message::ask(&late.chain, 1));
        assert!(matches!(&late.out.fetches[..], [(_, range, _)] if *range == (1..2)));
    }

    /// The peer always responds, but with as little data or as late as it can.
    #[test]
    fn small_or_slow_response_rotates_to_next_peer() {
        let (full, all) = (HEIGHTS_MAX, HEIGHTS_MAX + 10);
        let heights = decided(all as u64);
        let mut late = LaggingNode::new();
        late.receive_status(all as u64, &[1, 2]);
        assert_eq!(late.requests(), [(1, 1)]);
        late.receive_heights(1, &heights[..1]);
        assert_eq!(late.requests(), [(2, 2)], "one height of many");
        late.step(Input::Applied { index: 1, state: [1; 32] });
        late.receive_heights(2, &heights[1..=full]);
        assert_eq!(late.requests(), [(2, full as u64 + 2)], "as many as go into one message");
        late.step(Input::Applied { index: 2, state: [1; 32] });
        late.receive_heights(2, &heights[full + 1..full + 2]);
        assert_eq!(late.requests(), [(1, full as u64 + 3)]);

        let mut late = LaggingNode::new();
        late.receive_status(all as u64, &[1, 2]);
        assert_eq!(late.requests(), [(1, 1)]);
        late.now += ASK_AGAIN_AFTER - Duration::from_millis(10);
        late.receive_heights(1, &heights[..full]);
        assert_eq!(late.requests(), [(2, full as u64 + 1)], "many, and late");
    }

    /// The honest peers have trimmed the missing heights. The only peer that has them sends one
    /// height per request.
    #[test]
    fn trickled_heights_do_not_prevent_snapshot() {
        let heights = decided(200);
        let mut late = LaggingNode::new();
        late.receive_status(1000, &[1, 2, 3]);
        while !late.engine.inspection.wants_snapshot(NodeId::new(1)) {
            assert!(late.now < Duration::from_secs(60), "{}", late.engine.view.mark.height);
            for (node, index) in late.requests() {
                if node == 3 {
                    late.receive_heights(3, &heights[index as usize - 1..][..1]);
                    late.step(Input::Applied { index, state: [1; 32] });
                }
            }
            late.now += ASK_AGAIN_AFTER;
            late.step(Input::Timer(SYNC));
        }
    }

    /// Otherwise a Byzantine peer could inflate the timeout and delay requests to other peers.
    #[test]
    fn late_empty_responses_do_not_extend_timeout() {
        let mut late = LaggingNode::new();
        late.receive_status(3, &[1]);
        for _ in 0..10 {
            assert_eq!(late.requests(), [(1, 1)]);
            late.now += late.engine.catch_up.requests.timeout() - Duration::from_millis(1);
            late.receive_heights(1, &[]);
            late.now += ASK_AFTER;
            late.step(Input::Timer(SYNC));
        }
        assert_eq!(late.engine.catch_up.requests.timeout(), ASK_AGAIN_AFTER);
    }

    #[test]
    fn announced_response_is_awaited_until_it_is_lost() {
        let mut late = LaggingNode::new();
        late.receive_status(3, &[1, 2]);
        assert_eq!(late.requests(), [(1, 1)]);
        late.receive(1, message::delivery(&late.chain, 1, Delivery::Notice));
        for (from, first, asked) in [(2, 1, None), (1, 7, None), (1, 1, Some((2, 1)))] {
            late.receive(from, message::delivery(&late.chain, first, Delivery::Reply));
            late.now += Duration::from_secs(3);
            late.step(Input::Timer(SYNC));
            assert_eq!(late.requests().pop(), asked);
        }
    }

    #[test]
    fn peer_that_only_announces_wastes_about_a_tenth_of_the_time() {
        let (mut late, mut seconds_wasted) = (LaggingNode::new(), 0);
        late.receive_status(3, &[1, 2]);
        for _ in 0..1000 {
            seconds_wasted += usize::from(late.requests().is_empty());
            late.receive(1, message::delivery(&late.chain, 1, Delivery::Notice));
            late.now += Duration::from_secs(1);
            late.step(Input::Timer(SYNC));
        }
        assert!((50..=100).contains(&seconds_wasted), "{seconds_wasted}");
    }

    #[test]
    fn late_response_is_accepted_after_asking_another_peer() {
        let mut late = LaggingNode::new();
        late.receive_status(3, &[1, 2]);
        assert_eq!(late.requests(), [(1, 1)]);
        late.now += ASK_AGAIN_AFTER;
        late.step(Input::Timer(SYNC));
        assert_eq!(late.requests(), [(2, 1)]);
        late.receive_heights(1, &decided(2));
        assert_eq!(late.engine.view.mark.height, 2);
        // Unsolicited heights are ignored.
        late.receive_heights(1, &decided(3)[2..]);
        assert_eq!(late.engine.view.mark.height, 2);
        late.receive_heights(2, &decided(3));
        assert_eq!(late.engine.view.mark.height, 3);
    }

    /// The node compares an applied history hash as soon as a signed one arrives, without waiting
    /// for the next batch with frames.
    #[test]
    fn node_stops_at_first_history_hash_mismatch() {
        let genesis = genesis();
        let first = decided_after(&Mark::genesis(&genesis, &genesis.chain(0)), &genesis);
        for (signed, stops) in [([1; 32], false), ([2; 32], true)] {
            let mut node = LaggingNode::new();
            node.receive_status(2, &[1]);
            node.receive_heights(1, &[first.proved.clone().unwrap()]);
            node.step(Input::Applied { index: 1, state: [1; 32] });
            let header = Header { state_index: 1, state: signed, ..header_after(&first) };
            let second = decided_with(&first, &genesis, header);
            node.receive_status(2, &[1]);
            node.receive_heights(1, &[second.proved.unwrap()]);
            assert_eq!(node.engine.view.mark.height, 2);
            assert_eq!(node.out.fault.is_some(), stops, "{:?}", node.out.fault);
        }
    }

    /// The node may have missed the height that removed it, and then gets no announcements.
    #[test]
    fn lagging_removed_validator_receives_status() {
        let mut node = LaggingNode::new();
        node.receive_status(3, &[1]);
        node.receive_heights(1, &decided(3));
        let vote = signed_vote_of((&node.chain, 0), (false, 2, 0, None), 9, &testing::key(9));
        let vote = message::consensus(&node.chain, &vote.unwrap().encode(), None);
        for received in [vote, message::wake(&node.chain, 2)] {
            node.out.sends.clear();
            node.now += STATUS_INTERVAL_MIN;
            node.receive(9, received);
            let [told] = &node.out.sends[..] else { panic!("{:?}", node.out.sends) };
            let status = PeerMessage::decode(&node.chain, &told.message);
            assert!(matches!(status, Ok(PeerMessage::Status { height: 3, .. })), "{status:?}");
        }
    }

    /// Under steady writes, the peer would otherwise need one snapshot after the other.
    #[test]
    fn log_is_kept_while_a_peer_catches_up_after_a_snapshot() {
        let checkpoint = |node: &mut LaggingNode, index| {
            let (mark, state) = (Bytes::new(), [1; 32]);
            node.step(Input::Checkpointed { index, mark, state, trim_below: index + 1 });
            node.engine.log.first()
        };
        type End = fn(&mut LaggingNode);
        let ends: [(&str, End); 4] = [
            ("has caught up", |node| node.receive_status(9, &[2])),
            ("is down", |node| node.step(Input::Peer { node: NodeId::new(2), alive: false })),
            ("asks no more", |node| node.now += Duration::from_secs(601)),
            ("fills the disk", |node| node.engine.trim_log(9, &mut node.out)),
        ];
        for (what, end) in ends {
            let mut node = LaggingNode::new();
            node.receive_status(9, &[1]);
            node.receive_heights(1, &decided(9));
            node.receive(2, message::ask(&node.chain, 1));
            assert_eq!(checkpoint(&mut node, 2), 3, "the peer has asked for no snapshot");
            node.receive(2, message::ask(&node.chain, 1));
            assert_eq!(checkpoint(&mut node, 5), 3);
            node.now += Duration::from_secs(601);
            node.receive(2, message::ask(&node.chain, 4));
            assert_eq!(checkpoint(&mut node, 6), 4);
            end(&mut node);
            assert_eq!(checkpoint(&mut node, 8), 9, "the peer {what}");
        }
    }

    /// Each request reads up to a megabyte from disk.
    #[test]
    fn each_peer_has_one_log_read_in_flight() {
        let mut node = LaggingNode::new();
        node.receive_status(3, &[1]);
        node.receive_heights(1, &decided(3));
        node.step(Input::Applied { index: 3, state: [1; 32] });
        let ask = message::ask(&node.chain, 1);
        for _ in 0..1000 {
            node.receive(2, ask.clone());
        }
        let [(ticket, ..)] = node.out.fetches[..] else { panic!("{:?}", node.out.fetches) };
        node.receive(3, ask.clone());
        assert_eq!(node.out.fetches.len(), 2, "another one asks");
        node.step(Input::Fetched { ticket, entries: Vec::new() });
        node.receive(2, ask);
        assert_eq!(node.out.fetches.len(), 3, "it may ask again");
    }

    /// Each response copies the batch, which can be a megabyte.
    #[test]
    fn resending_last_height_is_rate_limited_per_peer() {
        let mut node = LaggingNode::new();
        node.receive_status(3, &[1]);
        node.receive_heights(1, &decided(3));
        node.out.sends.clear();
        let ask = message::ask(&node.chain, 3);
        // Node 9 is not a validator.
        for from in [2, 3, 9] {
            for _ in 0..1000 {
                node.receive(from, ask.clone());
            }
        }
        let given = |node: &LaggingNode| {
            let received =
                node.out.sends.iter().map(|it| PeerMessage::decode(&node.chain, &it.message));
            received.filter(|received| matches!(received, Ok(PeerMessage::Heights(_)))).count()
        };
        assert_eq!(given(&node), 3);
        // The response may have been lost, so a later retry is served.
        node.now += ASK_AGAIN_AFTER;
        node.receive(2, ask);
        assert_eq!(given(&node), 4);
    }
}
