//! Fuzzes what a replica stores and receives about mistakes: its note, and the messages of peers.
//!
//! Both go into a running host core, which takes a checkpoint and then halts at a panic.

use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::{
    self, BatchEncoder, BatchHead, Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus,
    HistoryHash, Message, Now, Opening, Output, Placed, ProtocolVersion,
};
use quorate_host_core::{CoreConfig, Effects, HostCore, Note, Packet, Responders, Start};
use quorate_replicator::application::{Application, Culprit, Digests, Review, Step};
use quorate_replicator::{
    ApplicationHooks, Batch, Capabilities, CheckpointPairs, CheckpointReader, GroupId, LogTime,
    NodeId, Outcomes, RestoreError, Role, StateMachine, Tolerance,
};
use quorate_storage::{Body, Entry, Recovered, Tag};

use crate::input::{Input, SeedBuilder};

/// Marks a message that the core handles itself.
const HEAD: &[u8] = b"\xffnotice";

const HASH_BYTES: usize = blake3::OUT_LEN;

/// How many calls of `step` a replica needs to halt, and to repeat its vote on the skip.
const STEPS: u8 = 5;

/// The input is a note without its checksum.
pub(crate) fn note(bytes: &[u8]) {
    let file = |hash: &[u8; HASH_BYTES]| [hash, bytes].concat();
    assert_eq!(Note::decode(&file(&[0; HASH_BYTES])), None, "the checksum is wrong");
    let Some((store, note)) = Note::decode(&file(blake3::hash(bytes).as_bytes())) else { return };
    assert_eq!(Note::decode(&note.encode(store)), Some((store, note.clone())));
    let mut replica = Replica::open(true, note);
    (0..STEPS).for_each(|_| replica.step());
}

pub(crate) fn notes() -> Vec<Vec<u8>> {
    let mut replica = Replica::open(true, Note::default().without_state());
    let next = |_| {
        replica.step();
        replica.note.encode([1; 16]).split_off(HASH_BYTES)
    };
    let mut notes: Vec<_> = (0..STEPS).map(next).collect();
    notes.dedup();
    notes
}

/// The input says whether the replica trusts its peers, and then lists senders with their messages.
/// Sender 0 stands for the replica's next step.
pub(crate) fn messages(bytes: &[u8]) {
    let mut input = Input(bytes);
    let mut replica = Replica::open(input.u8() % 2 == 1, Note::default());
    while !input.is_empty() {
        match input.u8() % 5 {
            0 => replica.step(),
            from => replica.receive(from, input.piece()),
        }
    }
}

/// Returns conversations in which both peers echo what the replica sends in its steps.
pub(crate) fn conversations() -> Vec<Vec<u8>> {
    let converse = |trusts_peers| {
        let mut replica = Replica::open(trusts_peers, Note::default());
        let mut seed = SeedBuilder::default().u8(u8::from(trusts_peers));
        for _ in 0..STEPS {
            replica.step();
            seed = seed.u8(0);
            for body in std::mem::take(&mut replica.sent) {
                for from in [2, 3] {
                    replica.receive(from, &body);
                    seed = seed.u8(from).piece(&body);
                }
            }
        }
        assert_eq!(replica.note.skipped.len(), 1, "the conversation ends in a skip");
        seed.0
    };
    [false, true].map(converse).into()
}

/// Node 1 of three, with a shell whose operator approves every skip.
#[derive(Debug)]
struct Replica {
    core: HostCore<Self>,
    effects: Effects<Self>,
    now: Now,
    note: Note,
    /// The first few messages that it has sent.
    sent: Vec<Bytes>,
}

impl Responders for Replica {
    type Propose = ();
    type ProposeMany = ();
    type Read = ();
    type Decision = ();
    type Subscribe = ();
    type Admin = ();
}

impl Replica {
    fn open(trusts_peers: bool, note: Note) -> Self {
        let start = Start {
            members: Vec::new(),
            incarnation: [1; 16],
            seed: 1,
            machine: Box::new(Faulty),
            checkpoint: None,
            log: Recovered::default(),
        };
        let config = CoreConfig::new(GroupId::new(0), NodeId::new(1));
        let opened = match trusts_peers {
            true => HostCore::open(config, &Feeder::<true> { last: 0 }, &(), start, Now::ZERO),
            false => HostCore::open(config, &Feeder::<false> { last: 0 }, &(), start, Now::ZERO),
        };
        let mut core = opened.expect("a core opens without data");
        core.enable_notes(note.clone());
        Self { core, effects: Effects::default(), now: Now::ZERO, note, sent: Vec::new() }
    }

    /// Lets time pass, delivers a batch, and asks for a checkpoint and a comparison.
    fn step(&mut self) {
        self.now += Now::from_millis(300);
        self.core.input(quorate_driver_api::Input::Waiting);
        self.turn();
        let deadline = self.now + Now::from_secs(1);
        self.core.request_checkpoint(deadline, (), &mut self.effects);
        self.core.request_comparison(deadline, (), &mut self.effects);
        self.turn();
    }

    fn receive(&mut self, from: u8, body: &[u8]) {
        let message = Message { head: HEAD.into(), bodies: vec![Bytes::copy_from_slice(body)] };
        let from = NodeId::new(from.into());
        self.core.packet(self.now, from, Packet::Engine(message), &mut self.effects);
        self.turn();
    }

    fn turn(&mut self) {
        let Self { core, effects, now, .. } = self;
        while core.turn(*now, effects) {}
        if let Some(note) = effects.note.take() {
            core.set_approval(note.panic.as_ref().map(|panic| panic.skip.position));
            self.note = *note;
        }
        if let Some(job) = effects.checkpoint.take() {
            core.checkpointed(*now, job.index, effects);
        }
        for sent in std::mem::take(effects).sends {
            if let (Packet::Engine(message), ..16) = (sent.packet, self.sent.len()) {
                self.sent.extend(message.bodies);
            }
        }
        // A turn catches the core's own panics. The only other stop is that of a differing state.
        assert!(core.faulted().is_none() || self.note.differs, "{:?}", core.status());
    }
}

/// An engine that decides its next batch whenever the core says that it waits.
#[derive(Clone, Debug)]
struct Feeder<const TRUSTS_PEERS: bool> {
    last: u64,
}

/// The index of the last batch, at which [`Faulty`] panics. A batch has its index as its time.
const PANICS_AT: u64 = 3;

impl<const TRUSTS_PEERS: bool> EngineDriver for Feeder<TRUSTS_PEERS> {
    const NAME: &'static str = "feeder";
    const CAPABILITIES: Capabilities =
        Capabilities::new(if TRUSTS_PEERS { Tolerance::Crashes } else { Tolerance::Lies }, &[]);
    type Config = ();

    fn open(&self, (): &(), _: Opening, _: &mut Output) -> Result<Box<dyn Engine>, String> {
        Ok(Box::new(self.clone()))
    }
}

impl<const TRUSTS_PEERS: bool> Engine for Feeder<TRUSTS_PEERS> {
    fn step(&mut self, _: Now, input: quorate_driver_api::Input, out: &mut Output) {
        if !matches!(input, quorate_driver_api::Input::Waiting) || self.last == PANICS_AT {
            return;
        }
        self.last += 1;
        // No node can check a hash at this index.
        let witness = HistoryHash { index: PANICS_AT, history: [0; 32] };
        let head = BatchHead { log_time: LogTime::from_ms(self.last), witness };
        let batch = BatchEncoder::default().encode(ProtocolVersion::V5, &head, None, [].iter());
        let body = Body::Frames(batch);
        let entry = Entry { index: self.last, tag: Tag::ZERO, head: Bytes::new(), body };
        let what = Deliver::Batch { entry, mark: Bytes::new(), proof: Bytes::new() };
        out.deliveries.push(Delivery { after: 0, what });
    }

    fn propose(&mut self, _: Now, batch: Body, _: &mut Output) -> Result<Placed, Body> {
        Err(batch)
    }

    fn settle(&mut self, _: Now, _: &mut Output) {}

    fn demand(&self) -> Demand {
        Demand::Nowhere
    }

    fn status(&self) -> EngineStatus {
        let mut status = EngineStatus::new(Role::Follower);
        status.members = (1..=3).map(NodeId::new).collect();
        status.proposer = Some(NodeId::new(2));
        status
    }
}

/// An application with one value, whose deadline panics.
#[derive(Debug)]
struct Faulty;

impl StateMachine for Faulty {
    fn apply(&mut self, batch: &Batch<'_>, _: &mut Outcomes) {
        if batch.log_time == LogTime::from_ms(PANICS_AT) {
            // This bypasses the panic hook, which would print a line for each input.
            std::panic::resume_unwind(Box::new("a mistake"));
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::empty())
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        Ok(())
    }

    fn application(&mut self) -> Option<ApplicationHooks<'_>> {
        Some(self)
    }
}

impl Application for Faulty {
    fn take_culprit(&mut self) -> Option<Culprit> {
        Some(Culprit { step: Step::Value("value".into()), description: "a deadline".into() })
    }

    fn review(&mut self) -> Option<Review> {
        let parts = Arc::new(|_| vec![("value".into(), 1)]);
        Some(Arc::new(Ok(Digests { program: 0, total: 1, parts }).into()))
    }
}
