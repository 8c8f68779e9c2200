//! Catch-up: tracks the height of each peer, and fetches the heights that this node lacks.
//!
//! ```text
//!   status  (asks) ---> status           with backoff, while peers may lack the last height
//!   ask     ----------> heights, ...     sent to a peer that reports a greater height
//!   ask     ----------> a snapshot       if the peer has trimmed those heights from its log
//! ```
//!
//! A peer's reported height is only a hint that triggers a request. A node therefore asks any peer,
//! even one that it does not know as a validator: all validators that it knows may have been
//! replaced. The node accepts heights in order, each with its certificate. It accepts a snapshot
//! with the certificate of its height, if enough validators [attest](super::attestation) the
//! content.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
#[cfg(quorate_planted)]
use quorate_certificate::Header;
use quorate_certificate::{Certificate, PublicKey, Signature, verify_header_by};
use quorate_driver_api::{Deliver, Delivery, Message, Now, Outgoing, Output};
use quorate_replicator::NodeId;
use quorate_replicator::planted;
use quorate_storage::{Entry, Index, Record, Seal, Tag};

use super::log_time::ClockReading;
use super::opening::header_of;
use super::{ANNOUNCE, QuorumEngine, SYNC};
use crate::mark::Mark;
use crate::message::{self, CertifiedBlock, HEIGHTS_MAX, PeerMessage, body_parts};

/// Delay before requesting a height, because its votes may already be in flight.
const ASK_AFTER: Duration = Duration::from_millis(50);

/// Minimum time to wait for a response before also asking another peer.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Maximum time to wait for a response when responses are slow.
const ASK_AGAIN_AFTER_MAX: Duration = Duration::from_secs(5);

/// Minimum interval for resending the last height to a peer. Each response copies the batch, and an
/// honest peer waits longer than this before it retries.
const RESEND_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A peer must respond within this time to be asked again ahead of other peers.
const FAST_RESPONSE_MAX: Duration = Duration::from_millis(100);

/// Maximum interval between announcements of the last height.
const ANNOUNCE_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// How often a non-validator polls the validators for their height.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Grace period for in-flight messages about a height that was just decided. A later message shows
/// that its sender missed the decision.
const LATE_AFTER: Duration = Duration::from_millis(100);

/// Minimum interval between status messages to a lagging peer.
const STATUS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Maximum number of non-validators to track.
const FOLLOWERS_MAX: usize = 64;

/// Target size of a message with heights. A larger height is sent on its own.
const HEIGHTS_BYTES: usize = 1 << 20;

/// The node stops requesting heights while more than this many wait to be applied.
const UNAPPLIED_MAX: u64 = HEIGHTS_MAX as u64;

/// How long a slightly lagging node must be stuck before it accepts a snapshot. A node that keeps
/// advancing needs none, even if its peers are briefly ahead.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// The tracked state of a peer.
#[derive(Debug)]
pub(super) struct Peer {
    /// The last decided height, as reported by the peer.
    pub(super) height: Option<u64>,
    pub(super) is_alive: bool,
    pub(super) last_contact: Option<Now>,
    status_sent_at: Option<Now>,
    /// The height most recently sent to the peer from memory, and when it was sent.
    given: Option<(Index, Now)>,
    /// When the outstanding request for heights was sent to the peer, if there is one.
    asked: Option<Now>,
    pub(super) is_sent_snapshot: bool,
    /// The log time that the peer last reported.
    pub(super) clock_reading: Option<ClockReading>,
}

impl Default for Peer {
    fn default() -> Self {
        Self {
            height: None,
            is_alive: true,
            last_contact: None,
            status_sent_at: None,
            given: None,
            asked: None,
            is_sent_snapshot: false,
            clock_reading: None,
        }
    }
}

/// The state of this node's catch-up requests.
#[derive(Debug, Default)]
pub(super) struct Sync {
    /// When to choose the next peer to ask.
    check_at: Option<Now>,
    /// The peer whose response is awaited, and when it was asked.
    asked: Option<(NodeId, Now)>,
    /// The latency of the last response that contained new heights.
    took: Duration,
    /// The peer asked last, for round-robin selection.
    last: Option<NodeId>,
}

impl Sync {
    /// Returns how long to wait before asking another peer. The timeout follows the latency, or
    /// else all peers would send the same megabyte over a slow link at once.
    fn timeout(&self) -> Duration {
        (self.took * 2).clamp(ASK_AGAIN_AFTER, ASK_AGAIN_AFTER_MAX)
    }
}

impl QuorumEngine {
    /// Sends this node's height to a peer whose message shows that it lags.
    pub(super) fn notify_lagging(&mut self, from: NodeId, height: u64, out: &mut Output) {
        let is_recent = height == self.mark.height && self.now < self.decided_at + LATE_AFTER;
        let now = self.now;
        let peer = self.peers.entry(from).or_default();
        if is_recent || peer.status_sent_at.is_some_and(|at| now < at + STATUS_INTERVAL_MIN) {
            return;
        }
        peer.status_sent_at = Some(now);
        let status = message::status(&self.chain, self.mark.height, false);
        self.send(vec![from], status, out);
    }

    /// Records that a peer's message implies decisions up to `height`.
    pub(super) fn is_ahead(&mut self, from: NodeId, height: u64, out: &mut Output) {
        let peer = self.peers.entry(from).or_default();
        peer.height = peer.height.max(Some(height));
        self.schedule_request(ASK_AFTER, out);
    }

    /// Handles a status message.
    pub(super) fn on_status(&mut self, from: NodeId, height: u64, asks: bool, out: &mut Output) {
        self.peers.entry(from).or_default().height = Some(height);
        if asks {
            let status = message::status(&self.chain, self.mark.height, false);
            self.send(vec![from], status, out);
        }
        self.schedule_request(ASK_AFTER, out);
    }

    /// Handles a change in a peer's liveness.
    pub(super) fn peer(&mut self, node: NodeId, alive: bool, out: &mut Output) {
        self.make_room_for(node);
        self.peers.entry(node).or_default().is_alive = alive;
        if alive {
            let status = message::status(&self.chain, self.mark.height, true);
            self.send(vec![node], status, out);
            self.send_hello(vec![node], out);
        }
    }

    /// Announces the last height to peers that may lack it, and asks for their heights.
    pub(super) fn announce_height(&mut self, out: &mut Output) {
        if !self.knows(self.node) {
            // Validators do not notify non-validators, so this node polls.
            out.timers.push((ANNOUNCE, Some(POLL_INTERVAL)));
            let status = message::status(&self.chain, self.mark.height, true);
            return self.send(self.others(), status, out);
        }
        let known = |node: &NodeId| self.peers.get(node);
        let unsure = |node: &NodeId| {
            known(node).is_none_or(|peer| {
                peer.is_alive && peer.height.is_none_or(|height| height < self.mark.height)
            })
        };
        let to: Vec<_> = self.others().into_iter().filter(unsure).collect();
        if to.is_empty() {
            return;
        }
        self.announce_after = (self.announce_after * 2).min(ANNOUNCE_INTERVAL_MAX);
        out.timers.push((ANNOUNCE, Some(self.announce_after)));
        let status = message::status(&self.chain, self.mark.height, true);
        self.send(to, status, out);
    }

    fn is_behind(&self, peer: &Peer) -> bool {
        peer.height.is_some_and(|height| height > self.mark.height)
    }

    /// Schedules a request if a peer is ahead, but not before the outstanding request times out.
    fn schedule_request(&mut self, after: Duration, out: &mut Output) {
        let mut at = self.now + after;
        if let Some((_, asked)) = self.sync.asked {
            at = at.max(asked + self.sync.timeout());
        }
        let is_sooner = self.sync.check_at.is_none_or(|set| at < set);
        if is_sooner && self.peers.values().any(|peer| self.is_behind(peer)) {
            self.sync.check_at = Some(at);
            out.timers.push((SYNC, Some(at - self.now)));
        }
    }

    /// Requests missing heights from the next peer that is ahead.
    pub(super) fn catch_up(&mut self, out: &mut Output) {
        self.sync.check_at = None;
        let waits = self.mark.height - self.applied.0 > UNAPPLIED_MAX;
        let timeout = self.sync.timeout();
        let asked = self.sync.asked.is_some_and(|(_, at)| self.now < at + timeout);
        if waits || asked {
            return self.schedule_request(ASK_AFTER, out);
        }
        let able = |(_, peer): &(&NodeId, &Peer)| self.is_behind(peer);
        let able: Vec<_> = self.peers.iter().filter(able).map(|(node, _)| *node).collect();
        let next = able.iter().find(|node| self.sync.last.is_none_or(|last| **node > last));
        let Some(target) = next.or_else(|| able.first()).copied() else {
            self.sync.asked = None;
            return;
        };
        self.ask(target, out);
    }

    fn ask(&mut self, target: NodeId, out: &mut Output) {
        self.sync.asked = Some((target, self.now));
        self.sync.last = Some(target);
        self.peers.entry(target).or_default().asked = Some(self.now);
        let ask = message::ask(&self.chain, self.next());
        self.send(vec![target], ask, out);
        self.schedule_request(ASK_AFTER, out);
    }

    /// Allows snapshots only from peers that this node has asked, and only while it lags. A sender
    /// controls how much disk its snapshot uses, even if the snapshot is later rejected.
    pub(super) fn expect_snapshots(&self) {
        let asked = self.peers.iter().filter(|(_, peer)| peer.asked.is_some());
        let mut snapshot_senders: BTreeSet<_> = asked.map(|(node, _)| *node).collect();
        let lags = || match self.lag() {
            Some(lag) if lag <= HEIGHTS_MAX as u64 => {
                lag > 0 && self.now >= self.decided_at + STUCK_AFTER
            }
            // Either this node is far behind, even if a Byzantine peer feeds it single heights. Or
            // too few validators have reported a height, and all of them may have been replaced.
            _ => true,
        };
        if !snapshot_senders.is_empty() && !lags() {
            snapshot_senders.clear();
        }
        self.inspection.expect_snapshots(snapshot_senders);
    }

    /// Makes room to track `node`, evicting the longest-silent non-validator if necessary.
    fn make_room_for(&mut self, node: NodeId) {
        if self.knows(node) || self.peers.contains_key(&node) {
            return;
        }
        let followers = || self.peers.iter().filter(|(node, _)| !self.knows(**node));
        if followers().count() >= FOLLOWERS_MAX
            && let Some(oldest) = followers().min_by_key(|(_, peer)| peer.last_contact)
        {
            let oldest = *oldest.0;
            self.peers.remove(&oldest);
            self.change_proposals.forget(oldest);
        }
    }

    /// Handles a message from a node that is not a known validator of the next two heights.
    ///
    /// The sender is about to be added, was removed, or joined at a height that this node lacks. It
    /// can only request or serve catch-up.
    pub(super) fn on_non_validator_message(
        &mut self,
        from: NodeId,
        received: PeerMessage,
        out: &mut Output,
    ) {
        self.make_room_for(from);
        self.peers.entry(from).or_default().last_contact = Some(self.now);
        match received {
            PeerMessage::Status { height, asks } => {
                self.on_status(from, height, asks, out);
                self.on_follower_status(from, height, out);
            }
            PeerMessage::Ask { from: first } => self.on_ask(from, first, out),
            PeerMessage::Heights(heights) => self.on_heights(from, heights, out),
            // A removed validator may have missed the last height, and so not know that it is out.
            PeerMessage::Consensus(consensus_message, _)
                if consensus_message.height() <= self.mark.height =>
            {
                self.notify_lagging(from, consensus_message.height(), out);
            }
            PeerMessage::Wake { height } if height <= self.mark.height => {
                self.notify_lagging(from, height, out)
            }
            _ => {}
        }
    }

    /// Handles a request for the heights from `first` on.
    pub(super) fn on_ask(&mut self, from: NodeId, first: u64, out: &mut Output) {
        if first == 0 || first > self.mark.height {
            return self.notify_lagging(from, 0, out);
        }
        if let Some((entry, proof)) = self.last.as_ref().filter(|(last, _)| last.index == first) {
            let peer = self.peers.entry(from).or_default();
            let is_given = |(height, at)| height == first && self.now < at + RESEND_INTERVAL_MIN;
            if peer.given.is_some_and(is_given) {
                return;
            }
            peer.given = Some((first, self.now));
            // Serve the last height from memory, because it may not be in the log yet. Wait for the
            // gate, because this node's vote in the certificate may not be durable either.
            let last = [(&entry.head, proof, &entry.body)];
            let message = message::heights(&self.chain, last.into_iter());
            let (to, after) = (vec![from], self.gate);
            out.sends.push(Outgoing { to, after, urgent: false, message });
            return;
        }
        if first < self.log_first {
            return self.serve_snapshot(from, out);
        }
        // Only applied heights are certain to be readable from the log; those just received or
        // decided may not be. The peer asks again for the rest.
        let until = (self.applied.0 + 1).min(first + HEIGHTS_MAX as u64);
        // Allow one read per peer at a time. Reads run sequentially, and each one gets a response.
        let is_read_for = self.fetches.values().any(|to| *to == from);
        if first >= until || is_read_for {
            return;
        }
        let ticket = self.ticket();
        self.fetches.insert(ticket, from);
        out.fetches.push((ticket, first..until, HEIGHTS_BYTES));
    }

    /// Sends a possibly large message at normal priority, without waiting for any write.
    pub(super) fn answer(&self, to: Vec<NodeId>, message: Message, out: &mut Output) {
        if to.is_empty() {
            return;
        }
        out.sends.push(Outgoing { to, after: 0, urgent: false, message });
    }

    /// Sends entries read from the log to the peer that requested them.
    pub(super) fn fetched(&mut self, ticket: u64, entries: Vec<(Entry, Bytes)>, out: &mut Output) {
        let Some(to) = self.fetches.remove(&ticket) else { return };
        let (mut bytes, mut count) = (0, 0);
        for (entry, proof) in &entries {
            bytes += entry.head.len() + body_parts(&entry.body).1.len() + proof.len();
            if proof.is_empty() || count > 0 && bytes > HEIGHTS_BYTES {
                break;
            }
            count += 1;
        }
        if count > 0 {
            let heights = entries.iter().take(count);
            let heights = heights.map(|(entry, proof)| (&entry.head, proof, &entry.body));
            let message = message::heights(&self.chain, heights);
            self.answer(vec![to], message, out);
        }
    }

    /// Handles a response with heights. A requested response is accepted however late it is,
    /// because the peers asked since may be just as slow.
    pub(super) fn on_heights(
        &mut self,
        from: NodeId,
        heights: Vec<CertifiedBlock>,
        out: &mut Output,
    ) {
        let asked = self.peers.get_mut(&from).and_then(|peer| peer.asked.take());
        let Some(at) = asked else { return };
        let took = self.now - at;
        self.sync.asked.take_if(|(target, _)| *target == from);
        // Stay with this peer only if it is fast and sends full responses. Otherwise a Byzantine
        // peer could trickle heights and keep this node from asking others.
        let is_fast_and_full = took < FAST_RESPONSE_MAX && is_nearly_full(&heights);
        let before = self.mark.height;
        for proved in heights {
            if proved.block.header.height <= self.mark.height {
                continue;
            }
            if self.take(proved, out).is_err() {
                // The peer reports its height again if it really is ahead.
                self.peers.entry(from).or_default().height = None;
                break;
            }
        }
        if self.mark.height > before {
            self.sync.took = took;
        }
        let goes_on = self.mark.height > before
            && self.mark.height - self.applied.0 <= UNAPPLIED_MAX
            && self.peers.get(&from).is_some_and(|peer| self.is_behind(peer));
        if !goes_on {
            self.schedule_request(ASK_AFTER, out);
        } else if is_fast_and_full {
            self.ask(from, out);
        } else {
            self.catch_up(out);
        }
    }

    /// Accepts the next height if its certificate is valid.
    fn take(&mut self, proved: CertifiedBlock, out: &mut Output) -> Result<(), ()> {
        let CertifiedBlock { block: message::Block { head, body, .. }, proof } = proved;
        let certificate = Certificate::decode(&proof).map_err(drop)?;
        let validators = self.validators();
        let verify = |key: &PublicKey, message: &[u8], signature: &Signature| {
            self.keys.verify(key, message, signature)
        };
        let model = self.fault_model;
        let header = verify_header_by(&self.chain, model, validators, &certificate, &head, verify);
        planted!(HeightsUnverified, header = Ok(Header::decode(&head).map_err(drop)?));
        let header = header.map_err(drop)?;
        let entry = Entry { index: header.height, tag: Tag(header.id()), head, body };
        let is_next = header.height == self.next()
            && header.previous == self.mark.value
            && header.next_validators == self.mark.next_validators.digest()
            && self.changed_by(&entry.body).is_ok();
        if !is_next || header_of(&entry).is_none() {
            return Err(());
        }
        let (index, tag) = (entry.index, entry.tag);
        if !self.candidates.get(&tag.0).is_some_and(|candidate| candidate.is_stored) {
            out.write(true, Record::Put(entry.clone()));
        }
        self.gate = out.write(true, Record::Decide { index, tag, proof: proof.clone() });
        self.advance(entry, &header, proof, self.gate, out);
        Ok(())
    }

    /// Installs a durably staged snapshot if enough validators attest all of its content.
    pub(super) fn staged(
        &mut self,
        index: Index,
        mark: &Bytes,
        seal: &Seal,
        proof: &Bytes,
        out: &mut Output,
    ) {
        self.sync.asked = None;
        if index <= self.mark.height {
            return;
        }
        let Some(found) = self.snapshot_mark(mark) else { return };
        if found.height != index || !self.is_attested(&found, seal, proof) {
            return;
        }
        self.end_height(out);
        let epoch = self.mark.next_validators.epoch();
        self.checkpoint = Some(found.clone());
        self.mark = found;
        self.inspection.follow(&self.mark);
        self.last = None;
        self.signed.clear();
        self.log_first = index + 1;
        let reset = out.write(true, Record::Reset { index });
        self.gate = reset;
        let what = Deliver::Install { index, mark: mark.clone() };
        out.deliveries.push(Delivery { after: reset, what });
        self.members_changed(epoch, out);
        self.schedule_request(ASK_AFTER, out);
    }

    /// Decodes and verifies the mark of a snapshot. The validators that certified its height must
    /// derive from the genesis, through changes that extend the locally known ones.
    fn snapshot_mark(&self, mark: &Bytes) -> Option<Mark> {
        let found = Mark::decode(&self.chain, mark).ok()?;
        if !found.changes.begin_with(&self.mark.changes) {
            return None;
        }
        let history = found.history(&self.genesis, self.group).ok()?;
        if let Some((header, certificate)) = &found.proved {
            history.verify_header(header, certificate).ok()?;
        }
        Some(found)
    }

    /// Records a stored checkpoint and trims the log.
    pub(super) fn checkpointed(
        &mut self,
        index: Index,
        mark: &Bytes,
        trim_below: Index,
        out: &mut Output,
    ) {
        if self.checkpoint.as_ref().is_none_or(|newest| newest.height < index) {
            self.checkpoint = Mark::decode(&self.chain, mark).ok();
            self.serve_lacking(out);
        }
        self.trim(trim_below.min(index + 1), out);
    }

    /// Trims entries that a stored checkpoint covers.
    pub(super) fn trim(&mut self, below: Index, out: &mut Output) {
        // Keep the last height. A validator that helped decide it may lack only that height, and if
        // all validators are needed, the group stalls until that validator catches up.
        let below = below.min(self.mark.height);
        if below > self.log_first {
            self.log_first = below;
            out.write(false, Record::Trim { below });
        }
    }
}

/// Returns whether a response is close to the size limit of a message.
fn is_nearly_full(heights: &[CertifiedBlock]) -> bool {
    let bytes: usize = heights.iter().map(|it| body_parts(&it.block.body).1.len()).sum();
    heights.len() == HEIGHTS_MAX || bytes >= HEIGHTS_BYTES / 2
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{ChainId, FaultModel, Genesis, Header};
    use quorate_driver_api::{Engine, Input, Inspector};
    use quorate_storage::Body;

    use super::*;
    use crate::engine::testing::{self, decided_after, decided_with, header_after, open, opening};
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
        assert_eq!(late.engine.mark.height, 3);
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
            assert!(late.now < Duration::from_secs(60), "{}", late.engine.mark.height);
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
            late.now += late.engine.sync.timeout() - Duration::from_millis(1);
            late.receive_heights(1, &[]);
            late.now += ASK_AFTER;
            late.step(Input::Timer(SYNC));
        }
        assert_eq!(late.engine.sync.timeout(), ASK_AGAIN_AFTER);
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
        assert_eq!(late.engine.mark.height, 2);
        // Unsolicited heights are ignored.
        late.receive_heights(1, &decided(3)[2..]);
        assert_eq!(late.engine.mark.height, 2);
        late.receive_heights(2, &decided(3));
        assert_eq!(late.engine.mark.height, 3);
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
            assert_eq!(node.engine.mark.height, 2);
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
        let vote = message::consensus(&node.chain, &vote.unwrap().note(), None);
        for received in [vote, message::wake(&node.chain, 2)] {
            node.out.sends.clear();
            node.now += STATUS_INTERVAL_MIN;
            node.receive(9, received);
            let [told] = &node.out.sends[..] else { panic!("{:?}", node.out.sends) };
            let status = PeerMessage::decode(&node.chain, &told.message);
            assert!(matches!(status, Ok(PeerMessage::Status { height: 3, .. })), "{status:?}");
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
