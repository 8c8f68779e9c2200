//! Requests for missing heights: when to ask, and which peer.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_driver_api::{Now, Output};
use quorate_replicator::NodeId;

use super::peers::Peers;
use crate::engine::send;
use crate::engine::timers::SYNC;
use crate::engine::view::View;
use crate::message::{
    self, CertifiedBlock, Delivery, HEIGHTS_BYTES, HEIGHTS_MAX, SNAPSHOT, body_parts,
};

/// Delay before requesting a height, because its votes may already be in flight.
pub(super) const ASK_AFTER: Duration = Duration::from_millis(50);

/// Minimum time to wait for a response before also asking another peer.
pub(super) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Maximum time to wait for a response when responses are slow.
const ASK_AGAIN_AFTER_MAX: Duration = Duration::from_secs(5);

/// Maximum time to wait for an announced response, which may queue behind those of other groups.
const ANNOUNCED_WAIT_MAX: Duration = Duration::from_secs(20);

/// A peer wastes time if it takes more than this many times as long as the last response took.
const SLOWNESS_MAX: u32 = 4;

/// A peer must respond within this time to be asked again ahead of other peers.
const FAST_RESPONSE_MAX: Duration = Duration::from_millis(100);

/// The node stops requesting heights while more than this many wait to be applied.
const UNAPPLIED_MAX: u64 = HEIGHTS_MAX as u64;

/// How long a slightly lagging node must be stuck before it accepts a snapshot. A node that keeps
/// advancing needs none, even if its peers are briefly ahead.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// The state of this node's catch-up requests.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// When to choose the next peer to ask.
    check_at: Option<Now>,
    awaited: Option<Awaited>,
    /// The latency of the last response that contained new heights.
    latency: Duration,
    /// The peer asked last, for round-robin selection.
    last_asked: Option<NodeId>,
    /// Whether this node has last reported that it is [far behind](crate::engine::far_behind).
    is_far_behind: bool,
}

/// The request whose response this node waits for.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    peer: NodeId,
    first: u64,
    asked_at: Now,
    /// When the request, or the last probe, times out.
    due_at: Now,
    is_announced: bool,
}

/// A response whose heights the engine is accepting.
#[derive(Debug)]
pub(crate) struct Response {
    from: NodeId,
    latency: Duration,
    is_full: bool,
    /// This node's height when the response arrived.
    height_before: u64,
}

impl Requests {
    /// Returns how long to wait before asking another peer. The timeout follows the latency, or
    /// else all peers would send the same megabyte over a slow link at once.
    pub(super) fn timeout(&self) -> Duration {
        (self.latency * 2).clamp(ASK_AGAIN_AFTER, ASK_AGAIN_AFTER_MAX)
    }

    /// Schedules a request if a peer is ahead, but not before the outstanding request times out.
    pub(super) fn schedule(&mut self, peers: &Peers, view: &View, out: &mut Output) {
        let mut at = view.now + ASK_AFTER;
        if let Some(awaited) = self.awaited {
            at = at.max(awaited.due_at);
        }
        let is_sooner = self.check_at.is_none_or(|set| at < set);
        if is_sooner && peers.matching(|peer| peer.is_ahead(view)).next().is_some() {
            self.check_at = Some(at);
            out.timers.push((SYNC, Some(at - view.now)));
        }
    }

    pub(super) fn postpone(&mut self, peers: &Peers, view: &View, out: &mut Output) {
        self.check_at = None;
        self.schedule(peers, view, out);
    }

    /// Requests missing heights from the next peer that is ahead.
    pub(super) fn ask_next_peer(&mut self, peers: &mut Peers, view: &View, out: &mut Output) {
        self.check_at = None;
        self.probe(peers, view, out);
        let is_awaiting = self.awaited.is_some_and(|it| view.now < it.due_at);
        if is_apply_backlogged(view) || is_awaiting {
            return self.schedule(peers, view, out);
        }
        let ahead = || peers.matching(|peer| peer.is_ahead(view));
        let next = match self.last_asked {
            Some(last) => ahead().find(|node| *node > last),
            // The groups begin with different peers, to use all their uplinks.
            None => ahead().nth(view.group as usize % ahead().count().max(1)),
        };
        match next.or_else(|| ahead().next()) {
            Some(target) => self.ask(target, peers, view, out),
            None => self.stop_waiting(),
        }
    }

    /// Prolongs the wait for an announced response that is overdue, and asks whether it is lost.
    fn probe(&mut self, peers: &mut Peers, view: &View, out: &mut Output) {
        let due_at = view.now + self.timeout();
        if let Some(awaited) = &mut self.awaited
            && awaited.is_announced
            && (awaited.due_at..awaited.asked_at + ANNOUNCED_WAIT_MAX).contains(&view.now)
            && peers.is_alive(awaited.peer)
        {
            awaited.due_at = due_at;
            peers.entry(awaited.peer).last_wait = awaited.asked_at..view.now;
            let probe = message::delivery(&view.chain, awaited.first, Delivery::Probe);
            send::urgent(vec![awaited.peer], probe, out);
        }
    }

    /// Heeds a notice, unless its sender has recently wasted time.
    pub(super) fn on_notice(&mut self, from: NodeId, first: u64, peers: &Peers, view: &View) {
        let Some(wait) = peers.get(from).map(|peer| &peer.last_wait) else { return };
        let wasted = (wait.end - wait.start).saturating_sub(self.latency * SLOWNESS_MAX);
        if let Some(awaited) = self.awaited_from(from, first) {
            awaited.is_announced |= view.now >= wait.end + wasted * send::DEBT_FACTOR;
        }
    }

    /// Stops prolonging the wait for a response that should have arrived before a probe's reply.
    pub(super) fn on_loss(&mut self, from: NodeId, first: u64) {
        if let Some(awaited) = self.awaited_from(from, first) {
            awaited.is_announced = false;
        }
    }

    fn awaited_from(&mut self, peer: NodeId, first: u64) -> Option<&mut Awaited> {
        self.awaited.as_mut().filter(|it| (it.peer, it.first) == (peer, first))
    }

    /// Stops waiting for the outstanding request, so that the next one is not delayed.
    pub(super) const fn stop_waiting(&mut self) {
        self.awaited = None;
    }

    /// Starts handling a response, unless it is unsolicited. A requested response is accepted
    /// however late it is, because the peers asked since may be just as slow.
    pub(super) fn begin_response(
        &mut self,
        from: NodeId,
        heights: &[CertifiedBlock],
        peers: &mut Peers,
        view: &View,
    ) -> Option<Response> {
        let asked_at = peers.get_mut(from)?.asked_at.take()?;
        self.awaited.take_if(|it| it.peer == from);
        Some(Response {
            from,
            latency: view.now - asked_at,
            is_full: is_nearly_full(heights),
            height_before: view.mark.height,
        })
    }

    /// Sends or schedules the next request, depending on how useful `response` was.
    pub(super) fn finish_response(
        &mut self,
        response: Response,
        has_next: bool,
        peers: &mut Peers,
        view: &View,
        out: &mut Output,
    ) {
        let Response { from, latency, is_full, height_before } = response;
        let has_advanced = view.mark.height > height_before;
        if has_advanced {
            self.latency = latency;
        }
        // The batches that a node holds while it is far behind do not reach up to the present.
        let can_follow = has_next && !self.is_far_behind;
        let has_more = !can_follow && peers.get(from).is_some_and(|peer| peer.is_ahead(view));
        if has_advanced {
            self.report(is_full && has_more, view, out);
        }
        if !has_advanced || !has_more || is_apply_backlogged(view) {
            self.schedule(peers, view, out);
        } else if latency < FAST_RESPONSE_MAX && is_full {
            // Stay with this peer only if it is fast and sends full responses. Otherwise a
            // Byzantine peer could trickle heights and keep this node from asking others.
            self.ask(from, peers, view, out);
        } else {
            self.ask_next_peer(peers, view, out);
        }
    }

    fn report(&mut self, is_far_behind: bool, view: &View, out: &mut Output) {
        if std::mem::replace(&mut self.is_far_behind, is_far_behind) || is_far_behind {
            send::urgent(view.others(), message::far_behind(&view.chain, is_far_behind), out);
        }
    }

    fn ask(&mut self, target: NodeId, peers: &mut Peers, view: &View, out: &mut Output) {
        self.last_asked = Some(target);
        peers.entry(target).asked_at = Some(view.now);
        let first = if view.is_state_lost { SNAPSHOT } else { view.next() };
        let (asked_at, due_at) = (view.now, view.now + self.timeout());
        self.awaited = Some(Awaited { peer: target, first, asked_at, due_at, is_announced: false });
        send::urgent(vec![target], message::ask(&view.chain, first), out);
        self.schedule(peers, view, out);
    }
}

/// Returns the peers that may send a snapshot: those that this node has asked, while it lags.
///
/// A sender controls how much disk its snapshot uses, even if the snapshot is later rejected.
pub(super) fn snapshot_senders(peers: &Peers, view: &View) -> BTreeSet<NodeId> {
    let mut senders: BTreeSet<_> = peers.matching(|peer| peer.asked_at.is_some()).collect();
    let lags = || match peers.lag(view) {
        Some(lag) if lag <= HEIGHTS_MAX as u64 => {
            lag > 0 && view.now >= view.decided_at + STUCK_AFTER
        }
        // Either this node is far behind, even if a Byzantine peer feeds it single heights. Or too
        // few validators have reported a height, and all of them may have been replaced.
        _ => true,
    };
    if !senders.is_empty() && !view.is_state_lost && !lags() {
        senders.clear();
    }
    senders
}

/// Returns whether so many heights wait to be applied that this node should not request more.
const fn is_apply_backlogged(view: &View) -> bool {
    view.mark.height - view.applied.0 > UNAPPLIED_MAX && !view.is_state_lost
}

/// Returns whether a response is close to the size limit of a message.
fn is_nearly_full(heights: &[CertifiedBlock]) -> bool {
    let bytes: usize = heights.iter().map(|it| body_parts(&it.block.body).1.len()).sum();
    heights.len() == HEIGHTS_MAX || bytes >= HEIGHTS_BYTES / 2
}
