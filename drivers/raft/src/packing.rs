//! Packs the core's messages of one turn into as few messages per peer as possible.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver_api::{Message, Outgoing};
use quorate_replicator::NodeId;
use quorate_storage::Seq;

use crate::core::{CoreMessage, Summary, summarize, write_message};
use crate::hello::{Envelope, MESSAGES_MAX};

/// Maximum bytes of bodies in one message, which keeps it below the transport's limit. A single
/// core message may exceed it.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Messages are packed by receiver, awaited write and channel. Appends keep their relative order.
type PackKey = (u64, Seq, bool);

/// Packs messages. `address` maps a raft id to its node and envelope.
pub(crate) fn pack(
    messages: Vec<(CoreMessage, Seq)>,
    address: impl Fn(u64) -> Option<(NodeId, Envelope)>,
    sends: &mut Vec<Outgoing>,
) {
    let mut packs: BTreeMap<PackKey, Vec<(CoreMessage, Summary)>> = BTreeMap::new();
    for (message, after) in messages {
        let kind = summarize(&message);
        let urgent = !matches!(kind, Summary::Append { .. });
        let packed = packs.entry((message.to, after, urgent)).or_default();
        if let Some((_, before)) = packed.last()
            && is_superseded(*before, kind)
        {
            packed.pop();
        }
        packed.push((message, kind));
    }
    for ((to, after, urgent), messages) in packs {
        let Some((node, envelope)) = address(to) else { continue };
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let fits = how_many_fit(rest);
            let (now, later) = rest.split_at(fits);
            rest = later;
            let mut bodies: Vec<Bytes> = Vec::new();
            let mut writer = envelope.begin(now.len());
            let all =
                now.iter().all(|(message, _)| write_message(message, &mut writer, &mut bodies));
            if all {
                let message = Message { head: writer.finish(), bodies };
                sends.push(Outgoing { to: vec![node], after, urgent, message });
            }
        }
    }
}

/// An acknowledgement supersedes an earlier one, and an append supersedes an earlier empty append.
fn is_superseded(before: Summary, next: Summary) -> bool {
    match (before, next) {
        (Summary::Ack { term, index }, Summary::Ack { term: now, index: up_to }) => {
            term == now && index <= up_to
        }
        (Summary::Append { entries: 0, .. }, Summary::Append { .. }) => true,
        _ => false,
    }
}

fn how_many_fit(messages: &[(CoreMessage, Summary)]) -> usize {
    let mut bytes = 0;
    let fits = messages.iter().take(MESSAGES_MAX).take_while(|(_, kind)| {
        if let Summary::Append { bytes: more, .. } = kind {
            bytes += more;
        }
        bytes <= BODY_BYTES_MAX
    });
    fits.count().max(1)
}
