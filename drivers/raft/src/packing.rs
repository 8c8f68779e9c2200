//! Addresses and encodes the core's output, in as few messages per peer as possible.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver_api::{Message, Outgoing, Output};
use quorate_replicator::NodeId;
use quorate_storage::{Index, Seq};

use crate::core::{Core, CoreMessage, Summary, summarize, write_message};
use crate::head::{Envelope, MESSAGES_MAX, SnapshotHeader};
use crate::membership::RaftId;
use crate::peers::Peers;

/// Maximum bytes of bodies in one message, which keeps it below the transport's limit. A single
/// core message may exceed it.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Messages are packed together if they have the same receiver, wait for the same write, and are
/// equally urgent. Appends keep their relative order.
type PackKey = (RaftId, Seq, bool);

/// Packs and sends messages. `address` maps a raft id to its node and envelope.
pub(crate) fn send_messages(
    messages: Vec<(CoreMessage, Seq)>,
    address: impl Fn(RaftId) -> Option<(NodeId, Envelope)>,
    out: &mut Output,
) {
    if messages.is_empty() {
        return;
    }
    let mut packs: BTreeMap<PackKey, Vec<(CoreMessage, Summary)>> = BTreeMap::new();
    for (message, after) in messages {
        let summary = summarize(&message);
        // A commit notice has no effect if it overtakes the entries that it commits.
        let urgent = !matches!(summary, Summary::Append { .. } | Summary::CommitNotice);
        let packed = packs.entry((message.to, after, urgent)).or_default();
        if let Some((_, previous)) = packed.last()
            && is_superseded(*previous, summary)
        {
            packed.pop();
        }
        packed.push((message, summary));
    }
    for ((to, after, urgent), messages) in packs {
        let Some((node, envelope)) = address(to) else { continue };
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let fits = how_many_fit(rest);
            let (pack, later) = rest.split_at(fits);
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
}

/// Asks the host to send checkpoints as snapshots.
pub(crate) fn send_snapshots(
    snapshots: Vec<(RaftId, Index, SnapshotHeader)>,
    address: impl Fn(RaftId) -> Option<(NodeId, Envelope)>,
    out: &mut Output,
) {
    for (to, index, header) in snapshots {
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

fn how_many_fit(messages: &[(CoreMessage, Summary)]) -> usize {
    let mut bytes = 0;
    let fits = messages.iter().take(MESSAGES_MAX).take_while(|(_, summary)| {
        if let Summary::Append { bytes: more, .. } = summary {
            bytes += more;
        }
        bytes <= BODY_BYTES_MAX
    });
    fits.count().max(1)
}
