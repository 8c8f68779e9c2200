//! Forwarding of frames and admin requests, at the sender and at the receiver.

use std::time::Duration;

use quorate_driver_api::{Admin, Placed, Verdict};
use quorate_host_core::{Forward, HashedFrame, Packet, Refusal, Refused};
use quorate_replicator::*;
use quorate_storage::{Body, Entry, Tag};

use crate::harness::*;
use crate::scripted::*;

const TWO: NodeId = NodeId::new(2);
const THREE: NodeId = NodeId::new(3);

/// Returns a follower of n2.
fn follower() -> (Scripted, Harness) {
    let (script, mut harness) = open();
    script.with(|script| script.led_by = Some(TWO));
    harness.turn();
    harness.sent.clear();
    (script, harness)
}

impl Harness {
    /// Returns the forwards sent since the last call, with their recipients.
    fn forwarded(&mut self) -> Vec<(NodeId, Forward)> {
        let mut forwarded = Vec::new();
        for sent in self.sent.drain(..) {
            if let Packet::Forward(forward) = sent.packet {
                forwarded.extend(sent.to.into_iter().map(|to| (to, forward.clone())));
            }
        }
        forwarded
    }

    fn packet(&mut self, from: NodeId, packet: Packet) {
        self.core.packet(self.now, from, packet, &mut self.effects);
        self.turn();
    }

    fn forward(&mut self, from: NodeId, stream: u64, number: u64, batch: Bytes) {
        let within = Duration::from_secs(2);
        self.packet(from, Packet::Forward(Forward { stream, number, within, batch }));
    }

    /// Returns a stream id with the tag of this node's history.
    fn tagged(&self, stream: u64) -> u64 {
        let named = quorate_driver_api::msgpack::encode(&(self.core.history_id().unwrap(), ()));
        let tag = u32::from_le_bytes(*blake3::hash(&named).as_bytes().first_chunk().unwrap());
        u64::from(tag) << 32 | stream
    }

    /// The refusals that were sent since the last call.
    fn refusals(&mut self) -> Vec<Refusal> {
        let sent = self.sent.drain(..);
        sent.filter_map(|sent| match sent.packet {
            Packet::Refused(refused) => Some(refused.why),
            _ => None,
        })
        .collect()
    }
}

/// Returns the entry that a leader would build from a forward.
fn entry(index: u64, forward: &Forward) -> Entry {
    let body = Body::Frames(forward.batch.clone());
    Entry { index, tag: Tag([9; 32]), head: Bytes::new(), body }
}

/// Encodes frames by having a follower forward them.
fn batch(frames: &[Frame]) -> Bytes {
    let (_, mut harness) = follower();
    for frame in frames {
        harness.propose(frame.clone(), LONG);
    }
    harness.turn();
    harness.forwarded().remove(0).1.batch
}

fn opening() -> Frame {
    Frame::open_session(session(1), shard())
}

#[test]
fn forwarded_frame_is_answered_when_applied_locally() {
    let (script, mut harness) = follower();
    let opened = harness.propose(opening(), LONG);
    let call = harness.propose(frame(1, 1, "a"), LONG);
    harness.turn();
    let forwarded = harness.forwarded();
    assert_eq!(forwarded.len(), 1, "waiting frames share one forward");
    assert_eq!(forwarded[0].0, TWO);
    assert!(harness.proposed.is_empty());
    script.deliver(&mut harness, entry(1, &forwarded[0].1));
    assert_eq!(
        harness.proposed.iter().map(|(responder, _)| *responder).collect::<Vec<_>>(),
        [opened, call]
    );
    let commit = harness.proposed[1].1.clone().unwrap().accepted().unwrap();
    assert_eq!((commit.position.index, commit.position.slot), (1, 1));
    assert_eq!(commit.reply, Reply::Known("1".into()));
    assert_eq!(harness.core.status().in_flight, 0);
}

#[test]
fn new_leader_receives_all_outstanding_frames_in_order() {
    let (script, mut harness) = follower();
    for serial in 1..=3 {
        harness.propose(frame(1, serial, "x"), LONG);
        harness.turn();
    }
    let before = harness.forwarded();
    assert_eq!(before.iter().map(|(_, forward)| forward.number).collect::<Vec<_>>(), [0, 1, 2]);
    script.with(|script| script.led_by = Some(THREE));
    harness.turn();
    let after = harness.forwarded();
    assert_eq!(after.len(), 1, "the frames share one forward");
    assert_eq!((after[0].0, after[0].1.number), (THREE, 0));
    assert_ne!(after[0].1.stream, before[0].1.stream);
    // When this node becomes the leader, it proposes the frames itself.
    script.with(|script| script.led_by = None);
    let Body::Frames(own) = script.take(&mut harness).body else { panic!("frames") };
    let decode = |bytes: &Bytes| quorate_driver_api::DecodedBatch::decode(bytes).unwrap().frames;
    assert_eq!(decode(&own), decode(&after[0].1.batch));
}

#[test]
fn former_leader_forwards_released_batches_in_order() {
    let (script, mut harness) = open();
    let placed = [1, 2].map(|serial| {
        harness.propose(frame(1, serial, "x"), LONG);
        let Entry { index, tag, .. } = script.take(&mut harness);
        Placed { index, tag }
    });
    script.with(|script| {
        script.led_by = Some(TWO);
        placed.into_iter().for_each(|placed| script.release(placed));
    });
    harness.turn();
    harness.turn();
    let forwarded = harness.forwarded();
    let frames = forwarded.iter().flat_map(|(_, forward)| frames_of(forward));
    assert_eq!(frames.map(|frame| frame.id.serial).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn frame_of_a_full_session_is_not_forwarded() {
    let mut config = config();
    config.sessions.unsettled_max = 1;
    let (script, mut harness) = open_with(config);
    script.with(|script| script.led_by = Some(TWO));
    harness.propose(opening(), LONG);
    harness.propose(frame(1, 1, "a"), LONG);
    harness.turn();
    let forwarded = harness.forwarded().remove(0).1;
    script.deliver(&mut harness, entry(1, &forwarded));
    let call = harness.propose(Frame { settled: 1, ..frame(1, 2, "b") }, LONG);
    harness.turn();
    let full = ProposeError::Overloaded { resource: Resource::Unsettled, limit: 1 };
    assert_eq!(harness.proposed.pop(), Some((call, Err(full))));
    assert!(harness.forwarded().is_empty());
    // A frame that settles its predecessor fits.
    harness.propose(Frame { settled: 2, ..frame(1, 2, "b") }, LONG);
    harness.turn();
    assert_eq!(harness.forwarded().len(), 1);
}

#[test]
fn overload_of_one_copy_is_reported_as_unknown() {
    let mut config = config();
    config.sessions.unsettled_max = 1;
    let (script, mut harness) = open_with(config);
    script.with(|script| script.led_by = Some(TWO));
    harness.propose(opening(), LONG);
    harness.propose(frame(1, 1, "a"), LONG);
    let call = harness.propose(Frame { settled: 1, ..frame(1, 2, "b") }, LONG);
    harness.turn();
    let first = harness.forwarded().remove(0).1;
    script.with(|script| script.led_by = Some(THREE));
    harness.turn();
    assert_eq!(harness.forwarded().len(), 1, "the new leader has a copy, too");
    script.deliver(&mut harness, entry(1, &first));
    // The other copy may be decided when there is room.
    let answer =
        harness.proposed.iter().find(|(responder, _)| *responder == call).map(|(_, answer)| answer);
    assert_eq!(answer, Some(&Ok(Decision::Timeout)));
}

#[test]
fn stalled_forward_is_retransmitted() {
    let (script, mut harness) = follower();
    harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    let first = harness.forwarded().remove(0).1;
    harness.pass(999);
    harness.turn();
    assert_eq!((harness.forwarded(), script.with(|script| script.waited)), (vec![], 0));
    assert!(harness.core.wake_at(harness.now).unwrap() <= harness.now + Duration::from_millis(1));
    harness.pass(1);
    harness.turn();
    let again = harness.forwarded().remove(0).1;
    assert_eq!((again.number, &again.batch), (0, &first.batch));
    assert_ne!(again.stream, first.stream);
    assert_eq!(script.with(|script| script.waited), 1, "the engine is notified");
}

#[test]
fn potential_proposers_receive_copies_of_stalled_frames() {
    let (script, mut harness) = follower();
    script.with(|script| script.other_proposers = vec![THREE, NodeId::new(1)]);
    harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    let (to, first) = harness.forwarded().remove(0);
    assert_eq!(to, TWO, "only the first proposer gets the frame");
    harness.pass(99);
    harness.turn();
    assert_eq!((harness.forwarded(), script.with(|script| script.waited)), (vec![], 0));
    assert!(harness.core.wake_at(harness.now).unwrap() <= harness.now + Duration::from_millis(1));
    harness.pass(1);
    harness.turn();
    let copies = harness.forwarded();
    let to: Vec<_> = copies.iter().map(|(to, _)| *to).collect();
    assert_eq!(to, [THREE], "all but the first, which has it, and this node");
    let copy = &copies[0].1;
    let frames = |it: &Forward| quorate_driver_api::DecodedBatch::decode(&it.batch).unwrap().frames;
    assert_eq!((copy.number, frames(copy)), (0, frames(&first)));
    assert_ne!(copy.stream, first.stream, "copies use a separate stream");
    assert_eq!(script.with(|script| script.waited), 1, "the engine is notified");
    harness.pass(800);
    harness.turn();
    assert_eq!(harness.forwarded(), [], "once");
}

/// Earlier frames may have been dropped by then, and would be decided out of order.
#[test]
fn copies_omit_abandoned_frames() {
    let (script, mut harness) = follower();
    script.with(|script| script.other_proposers = vec![THREE, NodeId::new(1)]);
    harness.propose(frame(1, 1, "x"), Duration::from_millis(50));
    harness.propose(frame(1, 2, "x"), LONG);
    harness.turn();
    let frames = |forward: &Forward| {
        let batch = quorate_driver_api::DecodedBatch::decode(&forward.batch).unwrap();
        batch.frames.iter().map(|frame| frame.id.serial).collect::<Vec<_>>()
    };
    assert_eq!(frames(&harness.forwarded()[0].1), [1, 2]);
    harness.pass(100);
    harness.turn();
    assert_eq!(frames(&harness.forwarded()[0].1), [2]);
}

#[test]
fn copy_is_held_until_this_node_proposes() {
    let batch = batch(&[opening()]);
    let (script, mut harness) = follower();
    script.with(|script| script.other_proposers = vec![THREE, NodeId::new(1)]);
    // The sender retransmits a stalled stream.
    harness.forward(THREE, 7, 0, batch.clone());
    harness.forward(THREE, 8, 0, batch.clone());
    assert_eq!(harness.refusals(), []);
    harness.pass(999);
    harness.turn();
    assert_eq!(harness.forwarded(), [], "only the originating node forwards a frame");
    assert_eq!(script.with(|script| script.waited), 0, "the proposer gets time to decide");
    assert!(harness.core.wake_at(harness.now).unwrap() <= harness.now + Duration::from_millis(1));
    harness.pass(1);
    harness.turn();
    harness.pass(100);
    harness.turn();
    assert_eq!(script.with(|script| script.waited), 1, "the engine is notified of the stall");
    script.with(|script| script.led_by = None);
    let Body::Frames(own) = script.take(&mut harness).body else { panic!("frames") };
    let decode = |bytes: &Bytes| quorate_driver_api::DecodedBatch::decode(bytes).unwrap().frames;
    assert_eq!(decode(&own), decode(&batch), "once");
    // A frame that was decided in another batch is not proposed again.
    let (script, mut harness) = follower();
    script.with(|script| script.other_proposers = vec![NodeId::new(1)]);
    harness.forward(THREE, 7, 0, batch.clone());
    let (index, tag) = (1, Tag([9; 32]));
    let entry = Entry { index, tag, head: Bytes::new(), body: Body::Frames(own) };
    script.deliver(&mut harness, entry);
    assert_eq!(harness.core.status().in_flight, 0);
}

/// A Byzantine node floods a potential proposer with copies that have a timeout of weeks.
#[test]
fn flooding_node_takes_no_capacity_from_others() {
    let (script, mut harness) = follower();
    script.with(|script| script.other_proposers = vec![THREE, NodeId::new(1)]);
    let within = Duration::from_millis(u32::MAX.into());
    for number in 0..16 {
        let first = number * limits::BATCH_FRAMES_MAX as u64 + 1;
        let serials = first..first + limits::BATCH_FRAMES_MAX as u64;
        let batch =
            encode_unchecked(&serials.map(|serial| frame(1, serial, "")).collect::<Vec<_>>());
        harness.packet(THREE, Packet::Forward(Forward { stream: 7, number, within, batch }));
        assert_eq!(harness.refusals(), [], "within the per-node limit");
    }
    harness.forward(THREE, 7, 16, encode_unchecked(&[frame(1, 1 << 20, "")]));
    assert!(matches!(harness.refusals()[..], [Refusal::Overloaded(Resource::Frames, _)]));
    harness.forward(TWO, 1, 0, encode_unchecked(&[frame(2, 1, "")]));
    assert_eq!(harness.refusals(), [], "another node");
    harness.propose(frame(3, 1, "x"), LONG);
    harness.turn();
    assert_eq!(harness.proposed, [], "a local caller is admitted");
    harness.pass(60_000);
    harness.turn();
    assert_eq!(harness.core.status().in_flight, 0, "the requested timeout is capped");
    // Large frames hit the byte limit.
    let large = "x".repeat(1 << 20);
    let mut sent = (0..).map(|number| {
        harness.forward(THREE, 8, number, encode_unchecked(&[frame(1, number + 1, &large)]));
        harness.refusals().pop()
    });
    let refused = sent.by_ref().take(20).position(|refused| refused.is_some());
    assert_eq!(refused, Some(7), "8 MiB including overhead");
}

/// The proposer censors a caller whose timeout is shorter than the wait limit for copies.
#[test]
fn engine_is_notified_when_a_copy_expires_undecided() {
    let (script, mut harness) = follower();
    script.with(|script| script.other_proposers = vec![THREE, NodeId::new(1)]);
    let within = Duration::from_millis(400);
    let forward = Forward { stream: 7, number: 0, within, batch: batch(&[opening()]) };
    harness.packet(THREE, Packet::Forward(forward));
    harness.pass(399);
    harness.turn();
    assert_eq!(script.with(|script| script.waited), 0);
    harness.pass(1);
    harness.turn();
    assert_eq!(script.with(|script| script.waited), 1);
    harness.pass(1000);
    harness.turn();
    assert_eq!(script.with(|script| script.waited), 1, "once");
}

#[test]
fn frames_of_another_group_are_neither_taken_nor_voted_for() {
    let mut config = config();
    config.groups = 2;
    let (script, mut harness) = open_with(config);
    let of = |group| {
        let shards = (0..).map(|it| ShardKey::new("org", &format!("ns{it}")).unwrap());
        let mut own = shards.filter(|shard| GroupId::of(shard, 2) == GroupId::new(group));
        Frame::open_session(session(1), own.next().unwrap())
    };
    script.with(|script| script.led_by = Some(NodeId::new(1)));
    harness.turn();
    for (number, group, verdict) in [(0, 0, Verdict::Valid), (1, 1, Verdict::Invalid)] {
        let batch = batch(&[of(group)]);
        assert_eq!(check_candidate(&script, &mut harness, of_frames(&[of(group)])), Some(verdict));
        harness.sent.clear();
        harness.forward(THREE, 7, number, batch);
        let refused = if group == 0 { vec![] } else { vec![Refusal::Gap] };
        assert_eq!(harness.refusals(), refused);
    }
}

/// The frame was admitted as a duplicate of a decided one, and is proposed as long as its caller
/// waits.
#[test]
fn obsolete_frame_does_not_invalidate_its_batch() {
    let (script, mut harness) = open();
    harness.turn();
    // Its session has ended since.
    let dead = [frame(9, 1, "newer"), frame(9, 2, "unruly")];
    assert_eq!(check_candidate(&script, &mut harness, of_frames(&dead)), Some(Verdict::Valid));

    // Its session has settled it since.
    let settles = Frame { settled: 2, ..frame(1, 2, "y") };
    let body = of_frames(&[opening(), frame(1, 1, "x"), settles]);
    script.deliver(&mut harness, Entry { index: 1, tag: Tag([1; 32]), head: Bytes::new(), body });
    let status = harness.core.status();
    let witness =
        quorate_driver_api::HistoryHash { index: status.applied, history: status.history };
    let after = |frames: &[Frame]| headed(status.log_time.as_ms(), witness, frames);
    let dead = after(&[frame(1, 1, "newer")]);
    assert_eq!(check_candidate(&script, &mut harness, dead), Some(Verdict::Valid));
    let alive = after(&[frame(1, 3, "newer")]);
    assert_eq!(check_candidate(&script, &mut harness, alive), Some(Verdict::Invalid));
}

/// The session's frames are fresh again, even if they were settled or the session had ended before
/// the batch.
#[test]
fn harmful_frame_of_a_session_reopened_in_the_same_batch_is_invalid() {
    let mut config = config();
    config.sessions.sessions_max = 1;
    let open = |number| Frame::open_session(session(number), shard());
    let close = |number| Frame::close_session(session(number), shard());
    // At one log time the smaller id is forgotten first.
    for (ended, live) in [(1, 2), (2, 1)] {
        for payload in ["newer", "unruly"] {
            let (script, mut harness) = open_with(config.clone());
            harness.turn();
            let before = [open(ended), close(ended), open(live), frame(live, 1, "x")];
            let body = of_frames(&before);
            script.deliver(
                &mut harness,
                Entry { index: 1, tag: Tag([1; 32]), head: Bytes::new(), body },
            );
            let status = harness.core.status();
            let witness =
                quorate_driver_api::HistoryHash { index: status.applied, history: status.history };
            let harm = [close(live), open(1), frame(1, 1, payload)];
            let body = headed(status.log_time.as_ms(), witness, &harm);
            assert_eq!(
                check_candidate(&script, &mut harness, body),
                Some(Verdict::Invalid),
                "{payload}"
            );
        }
    }
}

/// A frame admitted as a duplicate becomes fresh when its session ends and the batch reopens it.
/// Voters check against the current state, so they would reject every batch that contains it.
#[test]
fn proposer_drops_frames_that_voters_would_reject() {
    let mut config = config();
    config.sessions.sessions_max = 1;
    for (is_own, forgets) in [(false, false), (false, true), (true, false), (true, true)] {
        let (script, mut harness) = open_with(config.clone());
        script.with(|script| {
            (script.led_by, script.other_proposers) = (Some(TWO), vec![NodeId::new(1)]);
        });
        let decide = |harness: &mut Harness, frames: &[Frame]| {
            let status = harness.core.status();
            let witness =
                quorate_driver_api::HistoryHash { index: status.applied, history: status.history };
            let body = headed(status.log_time.as_ms(), witness, frames);
            let entry =
                Entry { index: status.applied + 1, tag: Tag([1; 32]), head: Bytes::new(), body };
            script.deliver(harness, entry);
        };
        decide(&mut harness, &[opening(), frame(1, 1, "x")]);
        let repeated = [opening(), frame(1, 1, "newer")];
        if is_own {
            for frame in repeated {
                harness.propose(frame, LONG);
            }
        } else {
            harness.forward(THREE, harness.tagged(7), 0, encode_unchecked(&repeated));
            assert_eq!(harness.refusals(), []);
        }
        decide(&mut harness, &[Frame::close_session(session(1), shard())]);
        if forgets {
            let other = [Frame::open_session, Frame::close_session];
            decide(&mut harness, &other.map(|make| make(session(2), shard())));
        }
        script.with(|script| script.led_by = None);
        harness.propose(Frame::open_session(session(3), shard()), LONG);
        let Body::Frames(own) = script.take(&mut harness).body else { panic!("frames") };
        let frames = quorate_driver_api::DecodedBatch::decode(&own).unwrap().frames;
        assert_eq!(frames.len(), 2, "{frames:?}");
        assert_eq!(check_candidate(&script, &mut harness, Body::Frames(own)), Some(Verdict::Valid));
    }
}

/// Other nodes have upgraded and use a new feature.
#[test]
fn node_stops_before_applying_an_unknown_frame() {
    let (script, mut harness) = open();
    let entry = |index, frames: &[Frame]| Entry {
        index,
        tag: Tag([1; 32]),
        head: Bytes::new(),
        body: of_frames(frames),
    };
    script.deliver(&mut harness, entry(1, &[opening(), frame(1, 1, "x")]));
    // Duplicates and frames without a session are not checked.
    script.deliver(&mut harness, entry(2, &[frame(1, 1, "newer"), frame(9, 1, "newer")]));
    assert_eq!(harness.core.status().applied, 2);
    script.deliver(&mut harness, entry(3, &[frame(1, 2, "newer")]));
    assert_eq!(harness.core.status().applied, 2);
    let cause = harness.events.iter().find_map(|event| match event {
        Event::Faulted { cause, .. } => Some(cause),
        _ => None,
    });
    let cause = cause.expect("it has stopped");
    assert!(cause.contains("upgrade first") && cause.contains("index 3"), "{cause}");
}

/// Otherwise one Byzantine member could stop all nodes, immediately or after the next upgrade.
#[test]
fn harmful_forwarded_frames_are_neither_proposed_nor_voted_for() {
    for payload in ["newer", "unruly"] {
        let (script, mut harness) = open();
        harness.turn();
        let whole = [opening(), frame(1, 1, "x"), frame(1, 2, payload), frame(1, 3, "y")];
        let rest = [opening(), frame(1, 1, "x"), frame(1, 3, "y")];
        assert_eq!(
            check_candidate(&script, &mut harness, of_frames(&whole)),
            Some(Verdict::Invalid)
        );
        assert_eq!(check_candidate(&script, &mut harness, of_frames(&rest)), Some(Verdict::Valid));
        let Body::Frames(batch) = of_frames(&whole) else { panic!("frames") };
        harness.forward(THREE, 7, 0, batch);
        assert_eq!(harness.refusals(), [], "a refusal would cause retransmission");
        let Body::Frames(own) = script.take(&mut harness).body else { panic!("frames") };
        assert_eq!(quorate_driver_api::DecodedBatch::decode(&own).unwrap().frames, rest);
    }
}

#[test]
fn forwarded_frames_are_deduplicated_and_not_relayed() {
    let batch = batch(&[opening()]);
    let (script, mut harness) = open();
    harness.turn();
    // The sender retransmits the batch and another node relays it, before this proposer can place
    // it.
    harness.forward(THREE, 7, 0, batch.clone());
    harness.forward(THREE, 8, 0, batch.clone());
    harness.forward(TWO, 5, 0, batch.clone());
    assert_eq!(harness.refusals(), []);
    assert_eq!(harness.core.status().in_flight, 1);
    script.with(|script| {
        (script.led_by, script.other_proposers) = (Some(TWO), vec![THREE, NodeId::new(1)]);
    });
    harness.turn();
    assert_eq!(harness.forwarded(), [], "only the originating node forwards a frame");
    script.with(|script| script.led_by = None);
    let Body::Frames(own) = script.take(&mut harness).body else { panic!("frames") };
    let decode = |bytes: &Bytes| quorate_driver_api::DecodedBatch::decode(bytes).unwrap().frames;
    assert_eq!(decode(&own), decode(&batch), "once");
}

#[test]
fn retransmitted_copies_keep_their_order() {
    let list: Vec<_> = (1..=4).map(|serial| frame(1, serial, "x")).collect();
    let (first, second) = (batch(&list[..2]), batch(&list[2..]));
    // The first transmission delivers either both parts or only the first.
    for came_both in [true, false] {
        let (script, mut harness) = follower();
        script.with(|script| script.other_proposers = vec![THREE, NodeId::new(1)]);
        if !came_both {
            harness.forward(THREE, 6, 0, first.clone());
            harness.pass(1000);
        }
        harness.forward(THREE, 7, 0, first.clone());
        harness.pass(50);
        harness.forward(THREE, 7, 1, second.clone());
        // The original deadline of the first part passes, but not that of the second.
        harness.pass(1980);
        harness.turn();
        harness.forward(THREE, 8, 0, first.clone());
        harness.forward(THREE, 8, 1, second.clone());
        script.with(|script| script.led_by = None);
        let Body::Frames(own) = script.take(&mut harness).body else { panic!("frames") };
        assert_eq!(
            quorate_driver_api::DecodedBatch::decode(&own).unwrap().frames,
            list,
            "{came_both}"
        );
    }
}

/// Returns a batch with this log time, and a history hash filled with the given byte.
fn stamped(log_time: u64, witness: u8) -> Body {
    with_history(log_time, quorate_driver_api::HistoryHash { index: 0, history: [witness; 32] })
}

fn with_history(log_time: u64, witness: quorate_driver_api::HistoryHash) -> Body {
    headed(log_time, witness, &[frame(1, 1, "x")])
}

/// Returns a first batch of a group, built without checking its frames.
fn of_frames(frames: &[Frame]) -> Body {
    headed(0, quorate_driver_api::HistoryHash { index: 0, history: [0; 32] }, frames)
}

fn headed(log_time: u64, witness: quorate_driver_api::HistoryHash, frames: &[Frame]) -> Body {
    let head = quorate_driver_api::BatchHead { log_time: LogTime::from_ms(log_time), witness };
    Body::Frames(quorate_driver_api::BatchEncoder::default().encode(
        quorate_driver_api::ProtocolVersion::newest_for(false),
        &head,
        None,
        frames.iter(),
    ))
}

/// A batch with this log time that another node proposed before it had applied anything.
fn stamped_entry(index: u64, log_time: u64) -> Entry {
    Entry { index, tag: Tag([9; 32]), head: Bytes::new(), body: stamped(log_time, 0) }
}

/// Returns the host's verdict on a candidate batch.
fn check_candidate(script: &Scripted, harness: &mut Harness, body: Body) -> Option<Verdict> {
    let index = harness.core.status().applied + 1;
    let entry = Entry { index, tag: Tag([1; 32]), head: Bytes::new(), body };
    script.with(|script| script.candidate = Some(entry));
    harness.turn();
    script.with(|script| script.checked.pop())
}

#[test]
fn candidate_is_checked_within_the_turn() {
    let (script, mut harness) = follower();
    let estimate = harness.core.status().log_time.as_ms();
    for (body, verdict) in [
        (stamped(estimate, 0), Verdict::Valid),
        (stamped(estimate + 400, 0), Verdict::Valid),
        // The timestamp is too far ahead.
        (stamped(estimate + 600, 0), Verdict::Ahead(Duration::from_millis(100))),
        // The history differs, so deciding the batch would stop this node.
        (stamped(estimate, 1), Verdict::Invalid),
        // This node cannot check the hash. Another node might find a mismatch and stop.
        (
            with_history(estimate, quorate_driver_api::HistoryHash { index: 7, history: [1; 32] }),
            Verdict::Invalid,
        ),
        // A permanent defect takes precedence over a timestamp that is ahead.
        (stamped(estimate + 600, 1), Verdict::Invalid),
        // The batch cannot be decoded.
        (Body::Frames(Bytes::from_static(b"no batch")), Verdict::Invalid),
        (Body::Empty, Verdict::Valid),
    ] {
        let entry = Entry { index: 1, tag: Tag([1; 32]), head: Bytes::new(), body };
        script.with(|script| script.candidate = Some(entry.clone()));
        harness.turn();
        script.with(|script| {
            assert_eq!(script.checked.pop(), Some(verdict), "{entry:?}");
            assert!(script.settled_since, "the engine settles in the same turn");
        });
    }
}

#[test]
fn agreed_drift_overrides_the_node_configuration() {
    let script = Scripted::default();
    script.with(|script| {
        script.drift = Some(Duration::from_millis(100));
        script.led_by = Some(TWO);
    });
    let mut harness = Harness::with(config(), &script, &(), Vec::new(), 1, None);
    let estimate = harness.core.status().log_time.as_ms();
    let ahead = Verdict::Ahead(Duration::from_millis(300));
    for (by, verdict) in [(90, Verdict::Valid), (400, ahead)] {
        let found = check_candidate(&script, &mut harness, stamped(estimate + by, 0));
        assert_eq!(found, Some(verdict), "{by} ms");
    }
}

/// A proposer that lies stamps each of its batches as far ahead as is allowed.
#[test]
fn decided_batches_do_not_push_a_clock_where_members_may_lie() {
    let open = |doubts: bool| {
        let script = Scripted::default();
        script.with(|script| {
            (script.drift, script.doubts) = (Some(Duration::from_millis(500)), doubts);
            script.led_by = Some(TWO);
        });
        let harness = Harness::with(config(), &script, &(), Vec::new(), 1, None);
        (script, harness)
    };
    for doubts in [true, false] {
        let (script, mut harness) = open(doubts);
        let mut stamp = 0;
        for index in 1..=10 {
            let status = harness.core.status();
            let witness =
                quorate_driver_api::HistoryHash { index: status.applied, history: status.history };
            let body = with_history(stamp + 500, witness);
            let may_be =
                check_candidate(&script, &mut harness, body.clone()) == Some(Verdict::Valid);
            assert_eq!(may_be, index == 1 || !doubts, "{index}, {doubts}");
            if may_be {
                stamp += 500;
                let tag = Tag([u8::try_from(index).unwrap(); 32]);
                script.deliver(&mut harness, Entry { index, tag, head: Bytes::new(), body });
            }
        }
        assert_eq!(harness.core.status().log_time, LogTime::from_ms(stamp));
        // Local proposals keep that timestamp until the local clock catches up.
        harness.pass(300);
        script.with(|script| script.led_by = None);
        harness.propose(frame(1, 1, "x"), LONG);
        let Body::Frames(batch) = script.take(&mut harness).body else { panic!("frames") };
        let proposed = quorate_driver_api::DecodedBatch::decode(&batch).unwrap().head.log_time;
        assert_eq!(proposed, LogTime::from_ms(stamp + if doubts { 0 } else { 300 }));
    }
}

/// The log time of the next batch that this node proposes.
fn stamps(script: &Scripted, harness: &mut Harness) -> u64 {
    harness.propose(frame(1, 1, "x"), LONG);
    let Body::Frames(batch) = script.take(harness).body else { panic!("frames") };
    quorate_driver_api::DecodedBatch::decode(&batch).unwrap().head.log_time.as_ms()
}

/// A restarted proposer resumes from the stored log time. If log time jumped at the next leader
/// change, the sessions and leases that it kept alive would expire at once.
#[test]
fn log_time_does_not_jump_when_a_node_with_a_fast_clock_proposes() {
    let (script, mut harness) = follower();
    script.deliver(&mut harness, stamped_entry(1, 50));
    harness.pass(30 * 60 * 1000);
    script.deliver(&mut harness, stamped_entry(2, 100));
    harness.pass(10);
    // An entry without a timestamp does not affect the clock.
    let empty = Entry { index: 3, tag: Tag([9; 32]), head: Bytes::new(), body: Body::Empty };
    script.deliver(&mut harness, empty);
    harness.pass(10);
    script.with(|script| script.led_by = None);
    assert_eq!(stamps(&script, &mut harness), 120);
}

#[test]
fn log_time_pauses_without_a_proposer() {
    let (script, mut harness) = follower();
    script.deliver(&mut harness, stamped_entry(1, 50));
    harness.pass(10);
    script.with(|script| script.has_no_proposer = true);
    harness.turn();
    harness.pass(30 * 60 * 1000);
    script.with(|script| (script.has_no_proposer, script.led_by) = (false, None));
    harness.turn();
    harness.pass(10);
    assert_eq!(stamps(&script, &mut harness), 70);
}

#[test]
fn clock_correction_applies_before_the_next_candidate_check() {
    let (script, mut harness) = follower();
    let estimate = harness.core.status().log_time.as_ms();
    let late = estimate + 10_000;
    let ahead = |ms| Some(Verdict::Ahead(Duration::from_millis(ms)));
    assert_eq!(check_candidate(&script, &mut harness, stamped(late, 0)), ahead(9_500));
    // The engine sets the clock in the same turn as it repeats the check.
    script.with(|script| script.clock = Some(LogTime::from_ms(late)));
    assert_eq!(check_candidate(&script, &mut harness, stamped(late, 0)), Some(Verdict::Valid));
    assert_eq!(
        check_candidate(&script, &mut harness, stamped(late - 1000, 0)),
        Some(Verdict::Valid)
    );
    assert_eq!(
        check_candidate(&script, &mut harness, stamped(late - 1001, 0)),
        Some(Verdict::Behind)
    );
    // The clock runs on from the new value.
    assert_eq!(check_candidate(&script, &mut harness, stamped(late + 600, 0)), ahead(100));
    harness.pass(100);
    assert_eq!(
        check_candidate(&script, &mut harness, stamped(late + 600, 0)),
        Some(Verdict::Valid)
    );
    // The engine can also set the clock back.
    script.with(|script| script.clock = Some(LogTime::from_ms(estimate)));
    assert_eq!(check_candidate(&script, &mut harness, stamped(late, 0)), ahead(9_500));
    // The reported log time comes from applied batches, not from the clock.
    assert_eq!(harness.core.status().log_time, LogTime::from_ms(estimate));
}

#[test]
fn a_forwarded_frame_times_out_and_is_not_forwarded_again() {
    let (_script, mut harness) = follower();
    let call = harness.propose(frame(1, 1, "x"), Duration::from_millis(50));
    harness.turn();
    assert_eq!(harness.forwarded().len(), 1);
    harness.pass(50);
    harness.turn();
    assert_eq!(harness.proposed, [(call, Ok(Decision::Timeout))]);
    harness.pass(2000);
    harness.turn();
    assert_eq!(harness.forwarded(), []);
    assert_eq!((harness.core.status().in_flight, harness.core.status().timeouts), (0, 1));
}

#[test]
fn with_forwarding_off_the_leader_is_named() {
    let mut without = config();
    without.forward = false;
    let (script, mut harness) = open_with(without);
    script.with(|script| script.led_by = Some(TWO));
    harness.turn();
    let call = harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    assert_eq!(harness.proposed, [(call, Err(ProposeError::NotLeader { leader: Some(TWO) }))]);
    assert_eq!(harness.forwarded(), []);
}

#[test]
fn with_forwarding_off_a_frame_that_was_placed_is_not_refused() {
    let mut without = config();
    without.forward = false;
    let (script, mut harness) = open_with(without);
    harness.propose(opening(), LONG);
    let first = script.take(&mut harness);
    script.with(|script| {
        script.led_by = Some(TWO);
        script.release(Placed { index: first.index, tag: first.tag });
    });
    harness.turn();
    assert_eq!(harness.proposed, [], "it may still be decided");
    script.deliver(&mut harness, first);
    assert!(matches!(harness.proposed[..], [(_, Ok(Decision::Accept(_)))]));
}

#[test]
fn only_the_next_forward_of_a_stream_is_accepted() {
    let (script, mut harness) = open();
    harness.turn();
    harness.forward(TWO, 5, 0, batch(&[opening()]));
    harness.forward(TWO, 5, 2, batch(&[frame(1, 3, "third")]));
    assert_eq!(harness.refusals(), [Refusal::Gap]);
    // After a gap, all forwards are refused until a new stream starts.
    harness.forward(TWO, 5, 1, batch(&[frame(1, 2, "second")]));
    assert_eq!(harness.refusals(), [Refusal::Gap]);
    harness.forward(THREE, 5, 1, batch(&[frame(1, 9, "of another node")]));
    assert_eq!(harness.refusals(), [Refusal::Gap]);
    harness.forward(TWO, 6, 0, batch(&[frame(1, 2, "second"), frame(1, 3, "third")]));
    assert_eq!(harness.refusals(), []);
    let Body::Frames(bytes) = script.take(&mut harness).body else { panic!("frames") };
    let frames = quorate_driver_api::DecodedBatch::decode(&bytes).unwrap().frames;
    let serials: Vec<_> = frames.iter().map(|frame| frame.id.serial).collect();
    assert_eq!(serials, [0, 2, 3]);
    // No local caller waits for these frames.
    assert_eq!(harness.proposed, []);
}

#[test]
fn expired_forwarded_frames_are_not_proposed() {
    let (script, mut harness) = open();
    harness.turn();
    harness.forward(TWO, 5, 0, batch(&[opening()]));
    assert_eq!(harness.core.status().in_flight, 1);
    harness.pass(2000);
    harness.turn();
    assert_eq!(harness.core.status().in_flight, 0);
    assert_eq!(harness.core.status().timeouts, 0, "only local timeouts are counted");
    script.with(|script| script.wants = true);
    harness.turn();
    assert!(script.with(|script| script.proposed.is_empty()));
}

#[test]
fn follower_refuses_forwards_and_names_the_leader() {
    let (_script, mut harness) = follower();
    harness.forward(THREE, 1, 0, batch(&[opening()]));
    assert_eq!(harness.refusals(), [Refusal::NotLeader(Some(TWO))]);
    harness.forward(THREE, 1, 0, Bytes::from_static(b"nonsense"));
    assert_eq!(harness.refusals().len(), 1);
}

#[test]
fn leader_overload_is_reported_unless_the_frame_may_be_decided() {
    let (script, mut harness) = follower();
    let call = harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    let forward = harness.forwarded().remove(0).1;
    let overloaded = |forward: &Forward| {
        let why = Refusal::Overloaded(Resource::Frames, 7);
        Packet::Refused(Refused { stream: forward.stream, number: forward.number, why })
    };
    // Refusals from another node or for another stream are ignored.
    harness.packet(THREE, overloaded(&forward));
    harness.packet(TWO, overloaded(&Forward { stream: forward.stream + 1, ..forward.clone() }));
    assert_eq!(harness.proposed, []);
    harness.packet(TWO, overloaded(&forward));
    let refused = ProposeError::Overloaded { resource: Resource::Frames, limit: 7 };
    assert_eq!(std::mem::take(&mut harness.proposed), [(call, Err(refused))]);

    // This frame was also sent to an earlier leader, which may still decide it.
    harness.pass(100);
    harness.propose(frame(1, 2, "x"), LONG);
    harness.turn();
    harness.forwarded();
    script.with(|script| script.led_by = Some(THREE));
    harness.turn();
    let forward = harness.forwarded().remove(0).1;
    harness.packet(THREE, overloaded(&forward));
    assert_eq!(harness.proposed, []);
    harness.pass(20);
    harness.turn();
    assert_eq!(harness.forwarded().len(), 1, "it is tried again");
}

/// The sender may lag behind the state that forbids the frame. If the forward were refused, the
/// sender would retransmit it and block all later frames.
#[test]
fn a_forwarded_frame_that_the_state_does_not_allow_is_decided_as_refused() {
    let frames = [frame(1, 2, "below 1 x"), frame(1, 3, "y")];
    let batch = batch(&frames);
    let (script, mut harness) = open();
    harness.propose(opening(), LONG);
    harness.propose(frame(1, 1, "a line"), LONG);
    let first = script.take(&mut harness);
    script.deliver(&mut harness, first);
    harness.forward(TWO, harness.tagged(7), 0, batch);
    assert_eq!(harness.refusals(), []);
    let both = script.take(&mut harness);
    script.deliver(&mut harness, both);
    assert_eq!((harness.core.status().accepted, harness.core.status().rejected), (2, 1));
}

#[test]
fn refusal_fails_only_the_refused_copy() {
    let (_script, mut harness) = follower();
    harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    let again = harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    let [_, (_, Forward { stream, number, .. })] = harness.forwarded()[..] else { panic!("two") };
    let why = Refusal::Overloaded(Resource::Frames, 7);
    harness.packet(TWO, Packet::Refused(Refused { stream, number, why }));
    let refused = ProposeError::Overloaded { resource: Resource::Frames, limit: 7 };
    assert_eq!(harness.proposed, [(again, Err(refused))], "the first copy was taken");
}

/// Refusals of any kind arrive faster than the timer for copies, and must not reset it.
#[test]
fn constant_refusals_do_not_suppress_copies() {
    for why in [Refusal::StorageFull, Refusal::Gap, Refusal::NotLeader(Some(TWO))] {
        let (script, mut harness) = follower();
        script.with(|script| script.other_proposers = vec![THREE]);
        harness.propose(frame(1, 1, "x"), LONG);
        let mut copies = 0;
        for _ in 0..100 {
            harness.turn();
            for (to, Forward { stream, number, .. }) in harness.forwarded() {
                copies += usize::from(to == THREE);
                let why = why.clone();
                harness.packet(TWO, Packet::Refused(Refused { stream, number, why }));
            }
            harness.pass(10);
        }
        assert_eq!(copies, 1, "in one second of {why:?}");
    }
}

/// The refusing node, or a node with a copy, may have proposed the frame anyway.
#[test]
fn refusal_is_not_reported_if_other_nodes_may_propose() {
    for has_copies in [false, true] {
        let (script, mut harness) = follower();
        script.with(|script| script.other_proposers = vec![THREE]);
        harness.propose(frame(1, 1, "x"), LONG);
        harness.turn();
        let (_, Forward { stream, number, .. }) = harness.forwarded().remove(0);
        if has_copies {
            harness.pass(100);
            harness.turn();
            assert_eq!(harness.forwarded().remove(0).0, THREE);
        }
        let why = Refusal::Overloaded(Resource::Frames, 7);
        harness.packet(TWO, Packet::Refused(Refused { stream, number, why }));
        assert_eq!(harness.proposed, [], "{has_copies}");
    }
}

#[test]
fn add_request_does_not_override_a_member_address() {
    let (script, mut harness) = open();
    let at =
        |node, address: &str| Member { node, role: MemberRole::Voter, address: address.into() };
    script.with(|script| script.members = Some(vec![at(TWO, "right")]));
    harness.turn();
    let mut reached = |node| {
        let (address, role) = ("elsewhere".to_owned(), MemberRole::Voter);
        let add = Admin::Change(MemberChange::Add { node, address, role });
        harness.core.admin(add, harness.now + LONG, 1, &mut harness.effects);
        harness.turn();
        let known = harness.members.clone().unwrap().members;
        known.into_iter().find(|member| member.node == node).unwrap().address
    };
    assert_eq!(reached(TWO), "right");
    assert_eq!(reached(THREE), "elsewhere", "a joining node becomes reachable");
}

/// Otherwise every node would send megabytes to an overloaded leader fifty times a second.
#[test]
fn forwarding_backs_off_from_an_overloaded_leader() {
    let (_script, mut harness) = follower();
    let large = "x".repeat(900 << 10);
    for serial in 1..=3 {
        // A refusal does not fail calls with several frames.
        harness.propose_run(&[frame(1, 2 * serial, "x"), frame(1, 2 * serial + 1, &large)]);
    }
    harness.turn();
    let mut forwards = harness.forwarded();
    assert!(forwards.len() > 1, "all at once at first");
    let mut sent = 0;
    let end = harness.now + Duration::from_secs(2);
    while harness.now < end {
        if let Some((_, Forward { stream, number, .. })) = forwards.first() {
            sent += 1;
            let (stream, number) = (*stream, *number);
            let why = Refusal::Overloaded(Resource::Frames, 7);
            harness.packet(TWO, Packet::Refused(Refused { stream, number, why }));
        }
        harness.pass(10);
        harness.turn();
        forwards = harness.forwarded();
        assert!(forwards.len() <= 1, "one at a time");
    }
    assert!((3..10).contains(&sent), "{sent} forwardings in two seconds");
}

#[test]
fn admin_request_is_forwarded_to_the_leader() {
    let (script, mut harness) = follower();
    let deadline = harness.now + LONG;
    harness.core.admin(Admin::Transfer(THREE), deadline, 77, &mut harness.effects);
    harness.turn();
    let [ref sent] = harness.sent[..] else { panic!("one packet: {:?}", harness.sent) };
    let (to, Packet::Admin { ticket, .. }) = (&sent.to, &sent.packet) else { panic!("{sent:?}") };
    assert_eq!(to[..], [TWO]);
    let ticket = *ticket;
    // After a not-leader reply, the request goes to the new leader.
    let not_leader = Err(AdminError::NotLeader { leader: None });
    harness.packet(TWO, Packet::AdminAnswer { ticket, answer: not_leader });
    assert_eq!(harness.administered, []);
    script.with(|script| script.led_by = Some(THREE));
    harness.turn();
    harness.sent.clear();
    harness.pass(50);
    harness.turn();
    assert_eq!(harness.sent[0].to, [THREE]);
    assert!(script.with(|script| script.waited) > 0, "the engine is woken to find the leader");
    // A reply from another node is ignored.
    harness.packet(TWO, Packet::AdminAnswer { ticket, answer: Ok(()) });
    assert_eq!(harness.administered, []);
    harness.packet(THREE, Packet::AdminAnswer { ticket, answer: Ok(()) });
    assert_eq!(harness.administered, [(77, Ok(()))]);
}

#[test]
fn approval_is_executed_only_locally() {
    let approve =
        || Admin::Change(MemberChange::Approve { change: vec![1], new: vec![(THREE, "c".into())] });
    let (script, mut harness) = follower();
    let deadline = harness.now + LONG;
    harness.core.admin(approve(), deadline, 77, &mut harness.effects);
    harness.turn();
    assert!(harness.sent.iter().all(|sent| !matches!(sent.packet, Packet::Admin { .. })));
    let admin_requests = script.with(|script| script.admin_requests.clone());
    let [(ticket, ref request)] = admin_requests[..] else { panic!("{admin_requests:?}") };
    assert_eq!(*request, approve());
    script.with(|script| script.admin_replies.push((ticket, Ok(()))));
    harness.turn();
    assert_eq!(harness.administered, [(77, Ok(()))]);

    // The proposer refuses an approval from another node's operator.
    let (script, mut harness) = open();
    harness.turn();
    harness.packet(TWO, Packet::Admin { ticket: 5, within: LONG, admin: approve() });
    assert!(script.with(|script| script.admin_requests.is_empty()));
    let refused = harness.sent.iter().any(|sent| {
        let answer = matches!(
            sent.packet,
            Packet::AdminAnswer { ticket: 5, answer: Err(AdminError::Refused { .. }) }
        );
        answer && sent.to == [TWO]
    });
    assert!(refused, "{:?}", harness.sent);
}

#[test]
fn leader_deduplicates_admin_requests() {
    let (script, mut harness) = open();
    harness.turn();
    let admin = Admin::Transfer(THREE);
    for _ in 0..2 {
        let request = Packet::Admin { ticket: 5, within: LONG, admin: admin.clone() };
        harness.packet(TWO, request);
    }
    let admin_requests = script.with(|script| script.admin_requests.clone());
    assert_eq!(admin_requests.len(), 1);
    let refused = Err(AdminError::Refused { reason: "no".into() });
    script.with(|script| script.admin_replies.push((admin_requests[0].0, refused.clone())));
    harness.sent.clear();
    harness.turn();
    assert_eq!(harness.sent[0].to, [TWO]);
    assert_eq!(harness.sent[0].packet, Packet::AdminAnswer { ticket: 5, answer: refused });
}

/// The leader may still be executing a request from before the restart, and would send its result.
#[test]
fn admin_request_after_a_restart_is_not_a_duplicate() {
    let (script, mut leader) = open();
    leader.turn();
    for (seed, to) in [(1 << 40, THREE), (2 << 40, NodeId::new(4))] {
        let asker = Scripted::default();
        asker.with(|script| script.led_by = Some(NodeId::new(1)));
        let mut config = config();
        config.node = TWO;
        let mut harness = Harness::seeded(seed, config, &asker, &(), Vec::new(), 1, None);
        harness.core.admin(Admin::Transfer(to), LONG, 1, &mut harness.effects);
        harness.turn();
        let request = harness.sent.into_iter().find(|it| matches!(it.packet, Packet::Admin { .. }));
        leader.packet(TWO, request.expect("it asks the leader").packet);
    }
    assert_eq!(script.with(|script| script.admin_requests.len()), 2);
}

#[test]
fn unanswered_admin_request_fails_as_unfinished() {
    let (script, mut harness) = follower();
    let deadline = harness.now + Duration::from_secs(3);
    harness.core.admin(Admin::Transfer(THREE), deadline, 1, &mut harness.effects);
    harness.turn();
    for _ in 0..3 {
        harness.pass(1000);
        harness.turn();
    }
    let asked = harness.sent.iter().filter(|sent| matches!(sent.packet, Packet::Admin { .. }));
    assert_eq!(asked.count(), 3, "an unanswered request is resent");
    assert!(matches!(harness.administered[..], [(1, Err(AdminError::Unfinished { .. }))]));
    // The leader may be down, and a sleeping engine would not notice.
    assert!(script.with(|script| script.waited) > 0);
}

/// This is the only way for a sleeping group to detect a stopped leader whose process is running.
#[test]
fn engine_is_notified_of_a_stall_despite_short_timeouts() {
    let (script, mut harness) = follower();
    for serial in 1..=8 {
        harness.propose(frame(1, serial, "x"), Duration::from_millis(300));
        harness.turn();
        harness.pass(400);
        harness.turn();
    }
    assert_eq!(harness.proposed.len(), 8);
    assert_eq!(script.with(|script| script.waited), 2, "once a second or so");
}

/// The proposer may censor a frame, or a snapshot may have hidden its decision.
#[test]
fn withheld_frame_is_retransmitted_while_others_are_decided() {
    let (script, mut harness) = follower();
    harness.propose(frame(1, 1, "held back"), LONG);
    harness.turn();
    let first = harness.forwarded().remove(0).1;
    let mut others = 0;
    loop {
        harness.pass(50);
        harness.propose(frame(2, others + 1, "x"), LONG);
        harness.turn();
        let forwarded = harness.forwarded().remove(0).1;
        if forwarded.stream != first.stream {
            break;
        }
        others += 1;
        script.deliver(&mut harness, entry(others, &forwarded));
    }
    assert_eq!(others, 19, "after a second");
}

/// A thread that is woken for work it cannot do would spin.
#[test]
fn forwarding_causes_no_spurious_wake_ups() {
    let later = |harness: &mut Harness| {
        harness.pass(5000);
        harness.turn();
        let wake = harness.core.wake_at(harness.now);
        assert!(wake.is_none_or(|at| at > harness.now), "{wake:?} at {:?}", harness.now);
    };
    // The forward has been decided.
    let (script, mut harness) = follower();
    harness.propose(opening(), LONG);
    harness.turn();
    let forward = harness.forwarded().remove(0).1;
    script.deliver(&mut harness, entry(1, &forward));
    later(&mut harness);
    // There is no leader to retransmit to.
    harness.propose(frame(1, 1, "x"), LONG);
    harness.turn();
    script.with(|script| script.led_by = None);
    later(&mut harness);
    // Forwarding resumes once there is a leader.
    script.with(|script| script.led_by = Some(THREE));
    harness.sent.clear();
    harness.turn();
    assert_eq!(harness.forwarded().len(), 1);
    later(&mut harness);
}

/// Returns a signed run with these serials. The core does not verify the signature.
fn run(serials: std::ops::Range<u64>) -> Vec<Frame> {
    let mut frames: Vec<_> = serials.map(|serial| frame(1, serial, "x")).collect();
    let (key, signature) = (Bytes::from_static(b"key"), Bytes::from_static(b"signature"));
    let count = frames.len() as u32;
    frames[0].signed = Some(Box::new(CallSignature { frames: count, key, signature }));
    frames
}

fn frames_of(forward: &Forward) -> Vec<Frame> {
    quorate_driver_api::DecodedBatch::decode(&forward.batch).unwrap().frames
}

impl Harness {
    fn propose_run(&mut self, frames: &[Frame]) -> u64 {
        let number = self.number();
        let frames = frames.iter().cloned().map(HashedFrame::from).collect();
        self.core.propose_many(frames, self.now + LONG, number, &mut self.effects);
        number
    }
}

#[test]
fn partly_decided_signed_run_stays_together() {
    let (script, mut harness) = follower();
    harness.propose(opening(), LONG);
    let signed = run(1..4);
    let call = harness.propose_run(&signed);
    harness.turn();
    let first = harness.forwarded().remove(0).1;
    assert_eq!(frames_of(&first)[1..], signed);
    // One frame of the run is proposed again on its own, and decided first.
    let alone = Forward { batch: batch(&[opening(), frame(1, 2, "x")]), ..first };
    script.deliver(&mut harness, entry(1, &alone));
    assert_eq!(harness.proposed_many, []);
    for (leader, index) in [(THREE, 2), (TWO, 3)] {
        script.with(|script| script.led_by = Some(leader));
        harness.turn();
        let again = harness.forwarded().remove(0).1;
        assert_eq!(frames_of(&again), signed, "to {leader}");
        // The receiver accepts and proposes the whole run.
        let (other_script, mut other) = open();
        other.turn();
        other.forward(TWO, 1, 0, again.batch.clone());
        let Body::Frames(own) = other_script.take(&mut other).body else { panic!("frames") };
        assert_eq!(frames_of(&Forward { batch: own, ..again.clone() }), signed);
        if index == 3 {
            script.deliver(&mut harness, entry(2, &again));
        }
    }
    let [(answered, Ok(decisions))] = &harness.proposed_many[..] else {
        panic!("{:?}", harness.proposed_many)
    };
    assert_eq!(*answered, call);
    let places: Vec<_> = decisions
        .iter()
        .map(|decision| decision.clone().accepted().unwrap().position)
        .map(|position| (position.index, position.slot))
        .collect();
    assert_eq!(places, [(2, 0), (1, 1), (2, 2)]);
    assert_eq!(harness.core.status().in_flight, 0);
}

#[test]
fn incomplete_or_oversized_signed_runs_are_refused() {
    let (_, mut harness) = open();
    harness.turn();
    let invalid = |harness: &mut Harness, frames: &[Frame]| {
        harness.propose_run(frames);
        harness.turn();
        match harness.proposed_many.pop() {
            Some((_, Err(ProposeError::Invalid { reason }))) => reason,
            other => panic!("{other:?}"),
        }
    };
    let signed = run(1..4);
    let reason = invalid(&mut harness, &signed[..2]);
    assert!(reason.contains("covers 3 frames, but only 2 were given"), "{reason}");
    let mut within = signed.clone();
    within[1].signed = signed[0].signed.clone();
    let reason = invalid(&mut harness, &[&within[..], &run(4..9)].concat());
    assert!(reason.contains("already covered by another signature"), "{reason}");
    let reason = invalid(&mut harness, &run(1..limits::RUN_FRAMES_MAX as u64 + 2));
    assert!(reason.contains("the limit is 1024"), "{reason}");
    let mut long = signed.clone();
    let key = vec![0; limits::RUN_SIGNATURE_BYTES_MAX];
    long[0].signed.as_mut().unwrap().key = key.into();
    let reason = invalid(&mut harness, &long);
    assert!(reason.contains("have 8201 bytes"), "{reason}");
    // Invalid runs from other nodes are refused too.
    harness.sent.clear();
    harness.forward(TWO, 1, 0, encode_unchecked(&signed));
    assert_eq!(harness.refusals(), [], "it is whole");
    for frames in [&signed[..2], &long] {
        harness.forward(TWO, 1, 1, encode_unchecked(frames));
        assert_eq!(harness.refusals(), [Refusal::Gap]);
    }
}

/// Encodes frames without admission checks, as a faulty node would.
fn encode_unchecked(frames: &[Frame]) -> Bytes {
    let witness = quorate_driver_api::HistoryHash { index: 0, history: [0; 32] };
    let head = quorate_driver_api::BatchHead { log_time: LogTime::ZERO, witness };
    quorate_driver_api::BatchEncoder::default().encode(
        quorate_driver_api::ProtocolVersion::newest_for(false),
        &head,
        None,
        frames.iter(),
    )
}
