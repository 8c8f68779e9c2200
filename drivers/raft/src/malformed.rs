//! Malformed input is rejected or decoded faithfully, and never causes a panic.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{Input, Message};
use quorate_replicator::NodeId;

use crate::core::fixture::envelope;
use crate::core::{CoreMessage, read_message, write_message};
use crate::head::{Head, encode_hello};
use crate::hello::{Hello, ReceiverView};
use crate::membership::{Change, ChangeEntry, Mark, Members, TargetRole};
use crate::state_record::{Identity, StateRecord};
use crate::transcripts::Group;

/// Checks that `written` round-trips, that truncated or extended input is rejected, and that input
/// with a flipped bit is rejected or round-trips too.
fn check_codec<T>(
    written: &[u8],
    read: impl Fn(&[u8]) -> Result<T, Malformed>,
    write: impl Fn(&T) -> Vec<u8>,
) {
    let value = read(written).expect("the encoded value decodes");
    assert_eq!(write(&value), written, "the value round-trips");
    for end in 0..written.len() {
        assert!(read(&written[..end]).is_err(), "cut at {end}: {written:?}");
    }
    let longer = [written, &[0]].concat();
    assert!(read(&longer).is_err(), "one byte too many: {written:?}");
    for bit in 0..written.len() * 8 {
        let mut changed = written.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        if let Ok(value) = read(&changed) {
            assert_eq!(write(&value), changed, "bit {bit} of {written:?}");
        }
    }
}

fn members() -> Members {
    let founders: Vec<_> = (1..=3).map(|node| (NodeId::new(node), [node as u8; 16])).collect();
    let mut members = Members::founding(&founders);
    let address = "there".to_owned();
    let (raft_id, node, incarnation, target) = (4, NodeId::new(9), [9; 16], TargetRole::Replace(2));
    let changes = [
        Change::AddLearner { raft_id, node, incarnation, address, target },
        Change::EnterJoint { new: 4, old: 2 },
        Change::LeaveJoint,
        Change::Remove { raft_id: 3 },
    ];
    for (index, change) in (1..).zip(changes) {
        let entry = ChangeEntry { previous: index - 1, change };
        let written = entry.encode();
        check_codec(&written, ChangeEntry::decode, |entry| entry.encode().to_vec());
        assert!(members.apply(index, &entry.change));
    }
    members
}

#[test]
fn marks_and_changes_round_trip() {
    let mark = Mark { term: 7, members: members() };
    check_codec(&mark.encode(), Mark::decode, |mark| mark.encode().to_vec());
}

#[test]
fn states_round_trip() {
    let founders = vec![(NodeId::new(1), [1; 16]), (NodeId::new(5), [5; 16])];
    let identity = Some(Identity { raft_id: 2, is_member: true, founders });
    for identity in [None, identity] {
        let stored = StateRecord { term: 3, vote: 1, commit: 9, identity };
        check_codec(&stored.encode(), StateRecord::decode, |stored| stored.encode().to_vec());
    }
}

#[test]
fn hellos_round_trip() {
    for receiver_view in [
        ReceiverView::Unknown,
        ReceiverView::Member([3; 16]),
        ReceiverView::NotMember,
        ReceiverView::Removed(8),
    ] {
        let hello = Hello {
            incarnation: [1; 16],
            configured_founders: vec![NodeId::new(1), NodeId::new(2)],
            stored_founders: vec![(NodeId::new(1), [1; 16])],
            is_member: true,
            raft_id: 1,
            wants_reply: false,
            receiver_view,
        };
        let read = |bytes: &[u8]| match Head::read(bytes)? {
            Head::Hello(hello) => Ok(hello),
            _ => Err(Malformed("not a hello")),
        };
        check_codec(&encode_hello(&hello), read, |hello| encode_hello(hello).to_vec());
    }
}

/// Writes a message of a random kind. Small numbers make it likely to be meaningful.
fn any_message(random: &mut fastrand::Rng, writer: &mut Writer) {
    let kind = random.u8(1..=11);
    writer.u8(kind);
    let mut number = || random.u64(..6);
    match kind {
        1 => {
            writer.u64(number()).u64(number()).u64(number()).u64(number());
            let count = number() as usize % 3;
            writer.count(count);
            for _ in 0..count {
                writer.u64(number()).u8(number() as u8 % 3);
            }
        }
        2 => {
            writer.u64(number()).u64(number()).u64(number());
            writer.bool(number() < 3).u64(number()).u64(number());
        }
        3 | 5 => {
            (0..5).for_each(|_| _ = writer.u64(number()));
            writer.bool(number() < 3);
        }
        4 | 6 => {
            writer.u64(number()).bool(number() < 3).u64(number()).u64(number());
        }
        7 | 8 => {
            writer.u64(number()).u64(number()).short_bytes(b"name");
        }
        9 => _ = writer.short_bytes(b"name"),
        10 => _ = writer.u64(number()).u64(number()).short_bytes(b"name"),
        _ => _ = writer.u64(number()),
    }
}

#[test]
fn core_messages_round_trip() {
    let bodies: Vec<Bytes> = vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")];
    for seed in 0..2_000 {
        let mut writer = Writer::default();
        any_message(&mut fastrand::Rng::with_seed(seed), &mut writer);
        let written = writer.finish();
        let read = |bytes: &[u8]| -> Result<CoreMessage, Malformed> {
            let mut reader = Reader::new(bytes);
            let message = read_message(&mut reader, &mut bodies.iter().cloned(), 1, 2)?;
            reader.finish()?;
            Ok(message)
        };
        if read(&written).is_ok() {
            check_codec(&written, read, |message| {
                let mut writer = Writer::default();
                assert!(write_message(message, &mut writer, &mut Vec::new()));
                writer.finish().to_vec()
            });
        }
    }
}

/// On well-formed messages that violate the protocol, the engine continues or reports a fault.
#[test]
fn unexpected_messages_do_not_panic() {
    for seed in 0..400 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut group = Group::default();
        group.command("group 3");
        for _ in 0..60 {
            let (from, to) = (random.u64(1..=3), random.u64(1..=3));
            let run = catch_unwind(AssertUnwindSafe(|| match random.u32(..8) {
                0 => group.command(&format!("campaign n{to}")),
                1 => group.command(&format!("propose n{to} x")),
                2 => group.command("stabilize"),
                3 => group.command(&format!("tick n{to} {}", random.u64(1..30))),
                4 => group.command(&format!("durable n{to}")),
                _ if from != to => {
                    let mut writer = envelope(from, to).begin_raft(1);
                    any_message(&mut random, &mut writer);
                    let bodies = vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")];
                    let message = Message { head: writer.finish(), bodies };
                    group.step(to, Input::Message { from: NodeId::new(from), message });
                }
                _ => {}
            }));
            assert!(run.is_ok(), "seed {seed}");
            if group.has_stopped() {
                break;
            }
        }
    }
}
