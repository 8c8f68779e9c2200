//! Engine messages beyond the limit of the transport.

use quorate_driver_api::{Message, Outgoing};
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{GroupId, NodeId};

use crate::harness::{Harness, config};
use crate::scripted::{Scripted, open};

/// Lets the engine send a message whose packet has this size.
fn send(script: &Scripted, harness: &mut Harness, bytes: usize) {
    let message = Message { head: "h".into(), bodies: vec![vec![0; bytes - 15].into()] };
    let send = Outgoing { to: vec![NodeId::new(2)], after: 0, urgent: false, message };
    script.with(|script| script.sends.push(send));
    harness.turn();
}

#[test]
fn oversized_message_shows_in_the_status_for_a_while() {
    let (script, mut harness) = open();
    send(&script, &mut harness, MESSAGE_BYTES_MAX);
    let sent = harness.sent.pop().unwrap();
    assert_eq!(sent.packet.encode(GroupId::new(0)).len(), MESSAGE_BYTES_MAX);
    assert_eq!(harness.core.status().reason, None);

    send(&script, &mut harness, MESSAGE_BYTES_MAX + 1);
    harness.pass(29_000);
    harness.turn();
    let reason = harness.core.status().reason.unwrap();
    assert!(reason.contains("bytes to n2 was dropped"), "{reason}");
    assert!(harness.sent.is_empty() && harness.core.faulted().is_none());

    harness.now = harness.core.wake_at(harness.now).unwrap();
    harness.turn();
    let status = harness.core.status();
    assert_eq!((status.reason, status.peers), (None, Vec::new()));
}

#[test]
fn node_stays_ready_if_a_lying_peer_may_have_provoked_the_message() {
    let script = Scripted::default();
    script.with(|script| script.doubts = true);
    let mut harness = Harness::with(config(), &script, &(), Vec::new(), 1, None);
    send(&script, &mut harness, MESSAGE_BYTES_MAX + 1);
    let status = harness.core.status();
    assert!(status.peers[0].note.contains("was dropped") && status.reason.is_none(), "{status:?}");
}
