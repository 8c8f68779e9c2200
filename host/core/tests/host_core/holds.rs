//! A node among members that do not support the oldest version that it proposes.

use quorate_driver_api::{Admin, Input, ProtocolVersion, Verdict};
use quorate_replicator::*;

use crate::harness::*;
use crate::scripted::*;
use crate::versions::{TWO, announcement, next_batch, one_of_two, protocol, receive};

/// Returns node 1 of a group at version 5. Its engine would take a batch.
fn with_old_data() -> (Scripted, Harness) {
    let (script, mut harness) = one_of_two(config());
    let entry = next_batch(&harness, ProtocolVersion::V5);
    script.deliver(&mut harness, entry);
    script.with(|script| (script.wants, script.has_current_peers) = (true, true));
    (script, harness)
}

fn connect(harness: &mut Harness, alive: bool) {
    harness.core.input(Input::Peer { node: TWO, alive });
    harness.turn();
}

/// Returns the error with which the node refuses a write at once.
fn refusal(harness: &mut Harness) -> Option<String> {
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    harness.turn();
    let error = harness.proposed.pop()?.1.unwrap_err();
    assert_eq!((error.kind(), error.may_commit()), (ErrorKind::Unavailable, false));
    Some(error.to_string())
}

fn batches(script: &Scripted) -> usize {
    script.with(|script| script.proposed.len())
}

#[test]
fn old_member_holds_the_node_even_while_it_is_down_until_it_is_upgraded() {
    let (script, mut harness) = with_old_data();
    connect(&mut harness, true);
    assert!(refusal(&mut harness).unwrap().contains("n2 has announced none; upgrade n2"));
    receive(&mut harness, announcement(5, 5));
    for alive in [true, false, true] {
        connect(&mut harness, alive);
        assert!(refusal(&mut harness).unwrap().contains("n2 has 5; upgrade n2"));
        assert!(harness.core.status().reason.unwrap().contains("upgrade n2"));
    }
    assert_eq!(batches(&script), 0);

    receive(&mut harness, announcement(6, 1));
    let rise = script.with(|script| script.proposed.pop()).expect("the rise needs no write");
    script.deliver(&mut harness, rise);
    assert_eq!((protocol(&harness), harness.core.status().reason), (6, None));
    receive(&mut harness, announcement(5, 5));
    assert_eq!(refusal(&mut harness), None, "nothing holds a group that has risen");
}

#[test]
fn member_that_is_down_and_was_not_old_holds_nothing() {
    for has_been_up in [false, true] {
        let (script, mut harness) = with_old_data();
        if has_been_up {
            connect(&mut harness, true);
            connect(&mut harness, false);
        }
        assert_eq!(refusal(&mut harness), None);
        let batch = script.take(&mut harness);
        script.deliver(&mut harness, batch);
        assert_eq!(protocol(&harness), 6);
    }
}

#[test]
fn founders_wait_for_no_announcement_but_for_an_old_member() {
    let (_script, mut harness) = one_of_two(config());
    connect(&mut harness, true);
    assert_eq!(refusal(&mut harness), None);
    receive(&mut harness, announcement(5, 1));
    assert!(refusal(&mut harness).is_some());
}

#[test]
fn held_leader_keeps_offering_the_leadership_to_the_old_member() {
    let (script, mut harness) = with_old_data();
    harness.pass(100);
    receive(&mut harness, announcement(5, 5));
    let transfers = || {
        let requests = script.with(|script| script.admin_requests.clone());
        requests.iter().filter(|(_, it)| matches!(it, Admin::Transfer(TWO))).count()
    };
    assert_eq!(transfers(), 1);
    for _ in 0..20 {
        harness.now = harness.core.wake_at(harness.now).expect("it tries again");
        harness.turn();
    }
    let tried = transfers();
    assert!(tried > 1);
    script.with(|script| script.led_by = Some(TWO));
    harness.pass(1000);
    harness.turn();
    assert_eq!((transfers(), batches(&script)), (tried, 0));
}

#[test]
fn held_validator_votes_only_for_batches_that_the_old_member_can_read() {
    let (script, mut harness) = with_old_data();
    let check = |harness: &mut Harness, protocol| {
        let candidate = next_batch(harness, protocol);
        script.with(|script| script.candidate = Some(candidate));
        harness.turn();
        script.with(|script| script.checked.pop()).unwrap()
    };
    assert_eq!(check(&mut harness, ProtocolVersion::V6), Verdict::Valid);
    receive(&mut harness, announcement(5, 5));
    assert_eq!(check(&mut harness, ProtocolVersion::V5), Verdict::Valid);
    assert!(matches!(check(&mut harness, ProtocolVersion::V6), Verdict::Ahead(_)));
}

#[test]
fn added_group_is_held_as_long_as_the_first_group() {
    let (_script, mut harness) = one_of_two(config());
    for (limit, is_held) in [(ProtocolVersion::V5, true), (ProtocolVersion::V6, false)] {
        harness.core.limit_protocol(limit);
        harness.turn();
        assert_eq!(refusal(&mut harness).is_some(), is_held);
    }
}
