//! Serving of decided heights, from memory or from the log.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Entry, Now, Outgoing, Output};
use quorate_replicator::NodeId;

use super::peers::Peers;
use crate::engine::gate::Gate;
use crate::engine::send;
use crate::engine::tickets::Tickets;
use crate::engine::view::View;
use crate::message::{self, Delivery, HEIGHTS_BYTES, HEIGHTS_MAX, body_parts};

/// Minimum interval for resending the last height to a peer. Each response copies the batch, and an
/// honest peer waits longer than this before it retries.
const RESEND_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The log reads that this node has started for its peers.
#[derive(Debug, Default)]
pub(super) struct Server {
    /// The recipient of each pending read, by ticket.
    recipients: BTreeMap<u64, NodeId>,
    /// The first height of the last response to each peer, and when it must have arrived.
    responses: BTreeMap<NodeId, (u64, Now)>,
}

impl Server {
    /// Returns whether a further response would only queue behind the same one, or a full link.
    pub(super) fn is_on_its_way(&self, to: NodeId, first: u64, view: &View) -> bool {
        let is_same = |(height, due): &(u64, Now)| *height == first && view.now < *due;
        view.congested.contains(&to) || self.responses.get(&to).is_some_and(is_same)
    }

    /// Records a response of this size, and sends a notice ahead of a large one.
    pub(super) fn sending(
        &mut self,
        to: NodeId,
        first: u64,
        bytes: usize,
        view: &View,
        out: &mut Output,
    ) {
        if bytes >= send::NOTICE_FROM_BYTES {
            send::urgent(vec![to], message::delivery(&view.chain, first, Delivery::Notice), out);
        }
        self.responses.retain(|_, (_, due)| view.now < *due);
        self.responses.insert(to, (first, view.now + send::transfer_time(bytes)));
    }

    /// Asks the host to read the heights from `first` on, for the peer `to`.
    pub(super) fn read_log(
        &mut self,
        to: NodeId,
        first: u64,
        view: &View,
        tickets: &mut Tickets,
        out: &mut Output,
    ) {
        // Only applied heights are certain to be readable from the log; those just received or
        // decided may not be. The peer asks again for the rest.
        let until = (view.applied.0 + 1).min(first + HEIGHTS_MAX as u64);
        // Allow one read per peer at a time. Reads run sequentially, and each one gets a response.
        let is_reading = self.recipients.values().any(|recipient| *recipient == to);
        if first >= until || is_reading {
            return;
        }
        let ticket = tickets.issue();
        self.recipients.insert(ticket, to);
        out.fetches.push((ticket, first..until, HEIGHTS_BYTES));
    }

    /// Sends the entries that have a certificate and fit in one message.
    pub(super) fn on_fetched(
        &mut self,
        ticket: u64,
        entries: &[(Entry, Bytes)],
        view: &View,
        out: &mut Output,
    ) {
        let Some(to) = self.recipients.remove(&ticket) else { return };
        let (mut bytes, mut count) = (0, 0);
        for (entry, proof) in entries {
            bytes += height_bytes(entry, proof);
            if proof.is_empty() || count > 0 && bytes > HEIGHTS_BYTES {
                break;
            }
            count += 1;
        }
        if count > 0 {
            self.sending(to, entries[0].0.index, bytes.min(HEIGHTS_BYTES), view, out);
            let heights = entries.iter().take(count);
            let heights = heights.map(|(entry, proof)| (&entry.head, proof, &entry.body));
            send::large(vec![to], message::heights(&view.chain, heights), out);
        }
    }
}

/// Returns the size of a height in a response.
pub(super) fn height_bytes(entry: &Entry, proof: &[u8]) -> usize {
    entry.head.len() + body_parts(&entry.body).1.len() + proof.len()
}

pub(super) fn reply_to_probe(to: NodeId, first: u64, view: &View, out: &mut Output) {
    if !view.congested.contains(&to) {
        send::large(vec![to], message::delivery(&view.chain, first, Delivery::Reply), out);
    }
}

/// Sends the last height from memory, because it may not be in the log yet.
pub(super) fn send_last(
    to: NodeId,
    (entry, proof): &(Entry, Bytes),
    gate: &Gate,
    peers: &mut Peers,
    view: &View,
    out: &mut Output,
) {
    let peer = peers.entry(to);
    let is_repeat = |(height, at)| height == entry.index && view.now < at + RESEND_INTERVAL_MIN;
    if peer.last_sent.is_some_and(is_repeat) {
        return;
    }
    peer.last_sent = Some((entry.index, view.now));
    let message = message::heights(&view.chain, [(&entry.head, proof, &entry.body)].into_iter());
    // This node's vote in the certificate may not be durable yet.
    out.sends.push(Outgoing { to: vec![to], after: gate.seq(), urgent: false, message });
}
