//! The agreed protocol version.

use quorate_driver_api::{BatchEncoder, BatchHead, HistoryHash, Input, ProtocolVersion, Verdict};
use quorate_host_core::{CoreConfig, Packet, Refusal, Refused, checkpoint_position};
use quorate_replicator::*;
use quorate_storage::{Body, Entry, Tag};

use crate::harness::*;
use crate::scripted::*;

pub(crate) const TWO: NodeId = NodeId::new(2);

/// Returns the configuration of a node that may propose every version.
fn agreeing() -> CoreConfig {
    let mut config = config();
    config.protocol_min = ProtocolVersion::V1;
    config
}

fn checkpointing(protocol_max: ProtocolVersion) -> CoreConfig {
    let mut config = agreeing();
    (config.protocol_max, config.checkpoint.log_bytes) = (protocol_max, 1);
    config
}

pub(crate) fn protocol(harness: &Harness) -> u8 {
    harness.core.status().protocol.unwrap()
}

pub(crate) fn format_of(entry: &Entry) -> u8 {
    let Body::Frames(bytes) = &entry.body else { panic!("{entry:?}") };
    bytes[1]
}

fn store_all(harness: &mut Harness) {
    while !harness.jobs.is_empty() {
        harness.store();
    }
}

pub(crate) fn one_of_two(config: CoreConfig) -> (Scripted, Harness) {
    let (script, harness) = open_with(config);
    script.with(|script| script.voters = vec![NodeId::new(1), TWO]);
    (script, harness)
}

pub(crate) fn announcement(supported: u8, accepted: u8) -> Packet {
    let (stream, number) = (u64::from_be_bytes(*b"protocol"), [supported, accepted]);
    Packet::Refused(Refused {
        stream,
        number: u16::from_le_bytes(number).into(),
        why: Refusal::Gap,
    })
}

pub(crate) fn receive(harness: &mut Harness, packet: Packet) {
    harness.core.packet(harness.now, TWO, packet, &mut harness.effects);
    harness.turn();
}

/// Returns another node's empty batch that follows the applied ones.
pub(crate) fn next_batch(harness: &Harness, protocol: ProtocolVersion) -> Entry {
    let GroupStatus { applied: index, history, log_time, .. } = harness.core.status();
    let head = BatchHead { log_time, witness: HistoryHash { index, history } };
    let body = Body::Frames(BatchEncoder::default().encode(protocol, &head, None, [].iter()));
    Entry { index: index + 1, tag: Tag([9; 32]), head: Bytes::new(), body }
}

#[test]
fn held_node_writes_the_released_formats_until_it_is_let_go() {
    let mut harness = Harness::open(checkpointing(ProtocolVersion::V1));
    harness.open_session(1);
    let _ = harness.decide(frame(1, 1, "a")).unwrap();
    store_all(&mut harness);
    assert!(harness.entries.iter().all(|entry| format_of(entry) == 1));
    assert_eq!((protocol(&harness), harness.stored.as_ref().unwrap().words[1]), (1, 3));

    let mut harness = harness.restart(checkpointing(ProtocolVersion::V2));
    assert_eq!(protocol(&harness), 1, "only a batch raises the version");
    let _ = harness.decide(frame(1, 2, "b")).unwrap();
    store_all(&mut harness);
    assert_eq!(format_of(harness.entries.last().unwrap()), 3);
    assert_eq!((protocol(&harness), harness.stored.as_ref().unwrap().words[1]), (2, 4));
}

#[test]
fn version_survives_replay_checkpoint_and_driver_switch_on_a_held_node() {
    let held = || checkpointing(ProtocolVersion::V1);
    let mut harness = Harness::open(held());
    harness.open_session(1);
    let mut harness = harness.restart(config());
    let _ = harness.decide(frame(1, 1, "a")).unwrap();
    let history = harness.core.status().history;

    let mut harness = harness.restart(held());
    assert_eq!((protocol(&harness), harness.core.status().history), (6, history));
    let _ = harness.decide(frame(1, 2, "b")).unwrap();
    assert_eq!(format_of(harness.entries.last().unwrap()), 11);
    store_all(&mut harness);
    assert_eq!(harness.stored.as_ref().unwrap().index, 3, "nothing is left to replay");
    let harness = harness.restart(held());
    assert_eq!(protocol(&harness), 6);
    assert_eq!(protocol(&harness.inherit(held())), 6);
}

#[test]
fn single_node_raises_old_data_with_its_first_write_and_not_by_opening() {
    let mut harness = Harness::open(checkpointing(ProtocolVersion::V4));
    harness.open_session(1);
    let mut harness = harness.restart(config());
    harness.pass(1000);
    harness.run();
    assert_eq!((protocol(&harness), harness.core.status().applied), (4, 1));
    let _ = harness.decide(frame(1, 1, "a")).unwrap();
    assert_eq!(protocol(&harness), 6);
}

#[test]
fn proposer_raises_the_version_once_every_member_accepts_it() {
    let (script, mut harness) = one_of_two(agreeing());
    let decide = |harness: &mut Harness| {
        harness.propose(Frame::open_session(session(1), shard()), LONG);
        let entry = script.take(harness);
        script.deliver(harness, entry.clone());
        (format_of(&entry), protocol(harness))
    };
    assert_eq!(decide(&mut harness), (1, 1));
    receive(&mut harness, announcement(2, 1));
    let sent: Vec<_> = harness.sent.drain(..).map(|sent| sent.packet).collect();
    assert_eq!(sent, [announcement(6, 1), announcement(6, 2)]);
    assert_eq!(decide(&mut harness), (1, 1));
    receive(&mut harness, announcement(2, 2));
    harness.core.input(Input::Peer { node: TWO, alive: false });
    assert_eq!(decide(&mut harness), (1, 1));
    receive(&mut harness, announcement(2, 2));
    assert_eq!(decide(&mut harness), (3, 2));
}

#[test]
fn idle_node_wakes_to_repeat_its_announcement() {
    let (_script, mut harness) = one_of_two(agreeing());
    harness.core.input(Input::Peer { node: TWO, alive: true });
    let mut times = Vec::new();
    for _ in 0..20 {
        harness.turn();
        if harness.sent.drain(..).any(|sent| sent.packet == announcement(6, 1)) {
            times.push(harness.now);
        }
        let Some(at) = harness.core.wake_at(harness.now) else { break };
        harness.now = at;
    }
    let seconds = times.iter().take(4).map(|at| (*at - times[0]).as_secs());
    assert_eq!(Vec::from_iter(seconds), [0, 1, 3, 7]);
}

#[test]
fn validator_defers_a_newer_batch_until_every_member_supports_it() {
    let (script, mut harness) = one_of_two(agreeing());
    let check = |harness: &mut Harness| {
        let candidate = next_batch(harness, ProtocolVersion::V2);
        script.with(|script| script.candidate = Some(candidate));
        harness.turn();
        script.with(|script| script.checked.pop()).unwrap()
    };
    assert!(matches!(check(&mut harness), Verdict::Ahead(_)));
    receive(&mut harness, announcement(2, 1));
    assert_eq!(check(&mut harness), Verdict::Valid);
}

#[test]
fn older_batch_does_not_lower_the_version() {
    let history_after = |protocols: [ProtocolVersion; 2]| {
        let (script, mut harness) = one_of_two(agreeing());
        for protocol in protocols {
            let entry = next_batch(&harness, protocol);
            script.deliver(&mut harness, entry);
        }
        (protocol(&harness), harness.core.status().history)
    };
    let (first, second) = (ProtocolVersion::V1, ProtocolVersion::V2);
    assert_eq!(history_after([second, first]), history_after([second, second]));
    assert_ne!(history_after([first, second]), history_after([second, second]));
}

#[test]
fn checkpoint_of_an_unknown_version_is_refused() {
    let error = checkpoint_position(GroupId::new(0), 1, &[0x96, 10]).unwrap_err().to_string();
    assert!(error.contains("has format 10, but this program reads formats 3 to 9"), "{error}");
}
