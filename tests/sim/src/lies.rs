//! Forges each kind of packet that hosts send to each other beside the messages of their engines.

use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Admin, Message};
use quorate_host_core::{Forward, MemberList, Packet, Refusal, Refused};
use quorate_replicator::application::Step;
use quorate_replicator::{Member, MemberChange, MemberRole, NodeId, Position, Resource};
use quorate_shard::envelope;
use serde::Serialize;

/// A node that only liars name. No honest node may connect to it.
pub(crate) const STRANGER: NodeId = NodeId::new(99);

/// The wire form of what hosts report about their states. `S` is a step of a batch.
#[derive(Serialize)]
enum Report<S> {
    History { index: u64, hash: Bytes, asks: bool },
    Stateless,
    NoSnapshot,
    CompareAt(u64),
    Digest { index: u64, program: u64, total: u64, is_copy: bool, parts: Option<Bytes> },
    Halt { skip: S, standing: &'static str, is_approved: bool },
}

impl<S: Serialize> Report<S> {
    fn packet(&self) -> Packet {
        let head = Bytes::from_static(b"\xffnotice");
        let mut body = Vec::new();
        envelope::write_body(&mut body, self);
        Packet::Engine(Message { head, bodies: vec![body.into()] })
    }
}

/// Returns a claim to have this standing at the step `skip`, with the approval of an operator.
pub(crate) fn standing(skip: impl Serialize, standing: &'static str) -> Packet {
    Report::Halt { skip, standing, is_approved: true }.packet()
}

/// Returns any false packet for the node `to`, in a group that is near `position`.
pub(crate) fn any(rng: &mut fastrand::Rng, to: NodeId, position: Position) -> Packet {
    let number = [0, 1, position.index, position.index + 2, u64::MAX][rng.usize(..5)];
    let (junk, within) = (Bytes::from(vec![rng.u8(..); 32]), Duration::from_millis(number));
    let (address, role) = ("elsewhere".to_owned(), MemberRole::Voter);
    let change = |change| Packet::Admin { ticket: number, within, admin: Admin::Change(change) };
    let report = |report: Report<()>| report.packet();
    match rng.u8(..14) {
        0 => {
            let members =
                [to, STRANGER].map(|node| Member { node, role, address: address.clone() });
            Packet::Alive(MemberList { since: number, members: members.into() })
        }
        1 => Packet::Forward(Forward { stream: number, number, within, batch: junk }),
        2 => {
            let why = Refusal::Overloaded(Resource::Frames, number);
            Packet::Refused(Refused { stream: number, number, why })
        }
        // This stream announces protocol versions. The liar supports none.
        3 => {
            let stream = u64::from_be_bytes(*b"protocol");
            Packet::Refused(Refused { stream, number: number << 8, why: Refusal::Gap })
        }
        4 => change(MemberChange::Add { node: STRANGER, address, role }),
        5 => change(MemberChange::Approve { change: junk.into(), new: vec![(STRANGER, address)] }),
        6 => Packet::AdminAnswer { ticket: number, answer: Ok(()) },
        7 => Packet::Stopped,
        8 => report(Report::History { index: number, hash: junk, asks: true }),
        9 => report(Report::Stateless),
        10 => report(Report::NoSnapshot),
        11 => report(Report::CompareAt(number)),
        12 => {
            let (index, parts) = (number, Some(junk));
            report(Report::Digest { index, program: 0, total: 1, is_copy: false, parts })
        }
        _ => {
            let all = ["Unsure", "NeverCompleted", "Promised", "Skipped", "Completed"];
            let skip = (Position { index: number, ..position }, Step::Frame(0));
            standing(skip, all[rng.usize(..all.len())])
        }
    }
}
