//! Addresses and encodes the core's output, in as few messages per peer as possible.

use bytes::Bytes;
use quorate_driver_api::{Index, Message, Outgoing, Output, Seq};
use quorate_replicator::NodeId;

use crate::core::{Core, CoreMessage, Summary, is_urgent, summarize, write_message};
use crate::head::{Envelope, MESSAGES_MAX, SnapshotHeader};
use crate::membership::RaftId;
use crate::peers::Peers;

/// Maximum bytes of bodies in one message, which keeps it below the transport's limit. A single
/// core message may exceed it.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A message of the core, and the write that it waits for.
type Queued = (CoreMessage, Seq);

/// Packs and sends all `messages`. `address` maps a raft id to its node and envelope.
pub(crate) fn send_messages(
    messages: &mut Vec<Queued>,
    address: impl Fn(RaftId) -> Option<(NodeId, Envelope)>,
    out: &mut Output,
) {
    // The sort is stable, so appends keep their relative order.
    messages.sort_by_key(pack_key);
    messages.dedup_by(|next, previous| {
        let replaces = pack_key(previous) == pack_key(next)
            && is_superseded(summarize(&previous.0), summarize(&next.0));
        // `dedup_by` keeps the earlier position.
        if replaces {
            std::mem::swap(previous, next);
        }
        replaces
    });
    for mut rest in messages.chunk_by(|one, next| pack_key(one) == pack_key(next)) {
        let (to, after, urgent) = pack_key(&rest[0]);
        let Some((node, envelope)) = address(to) else { continue };
        while !rest.is_empty() {
            let (pack, later) = rest.split_at(how_many_fit(rest));
            rest = later;
            let mut bodies: Vec<Bytes> = Vec::new();
            let mut writer = envelope.begin_raft(pack.len());
            let is_encoded =
                pack.iter().all(|(message, _)| write_message(message, &mut writer, &mut bodies));
            if is_encoded {
                let message = Message { head: writer.finish(), bodies };
                out.sends.push(Outgoing { to: vec![node], after, urgent, message });
            }
        }
    }
    messages.clear();
}

/// Messages are packed together if they have the same receiver, wait for the same write, and are
/// equally urgent.
fn pack_key((message, after): &Queued) -> (RaftId, Seq, bool) {
    (message.to, *after, is_urgent(message))
}

/// Asks the host to send checkpoints as snapshots.
pub(crate) fn send_snapshots(
    snapshots: &mut Vec<(RaftId, Index, SnapshotHeader)>,
    address: impl Fn(RaftId) -> Option<(NodeId, Envelope)>,
    out: &mut Output,
) {
    for (to, index, header) in snapshots.drain(..) {
        let Some((node, envelope)) = address(to) else { continue };
        out.snapshots.push((node, index, envelope.encode_snapshot(header)));
    }
}

/// Sends the leader's sleep message to all other members.
pub(crate) fn send_sleep(core: &Core, peers: &Peers, out: &mut Output) {
    for member in core.other_members() {
        let Some((node, envelope)) = peers.address(core, member.raft_id) else { continue };
        let head = envelope.encode_sleep(core.term(), core.last_index());
        let message = Message { head, bodies: Vec::new() };
        // Urgent, so that it stays in order with the earlier heartbeats.
        out.sends.push(Outgoing { to: vec![node], after: core.state_seq(), urgent: true, message });
    }
}

/// An acknowledgement supersedes an earlier one, and an append supersedes an earlier empty append.
fn is_superseded(previous: Summary, next: Summary) -> bool {
    match (previous, next) {
        (Summary::Ack { term, index }, Summary::Ack { term: next_term, index: next_index }) => {
            term == next_term && index <= next_index
        }
        (Summary::Append { entries: 0, .. }, Summary::Append { .. }) => true,
        _ => false,
    }
}

fn how_many_fit(messages: &[Queued]) -> usize {
    let mut bytes = 0;
    let fits = messages.iter().take(MESSAGES_MAX).take_while(|(message, _)| {
        if let Summary::Append { bytes: more, .. } = summarize(message) {
            bytes += more;
        }
        bytes <= BODY_BYTES_MAX
    });
    fits.count().max(1)
}
