//! Runs the scripts in `scenarios/` on node 1 of a group.
//!
//! A line has a command of [`Script::run`], then `=>` and its result after one turn: the condition,
//! and the actions in their order. A note to store is shown in braces. Reports of the history are
//! left out.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use quorate_driver_api::{Deliver, Engine as _, Output, ProtocolVersion};
use quorate_replicator::application::{Digests, Step};
use quorate_replicator::{LogTime, NodeId};
use quorate_storage::{Body, Index};

use super::condition::Dispute;
use super::peer_message::{Digest, Standing};
use super::*;
use crate::calls::completion::ResponderId;
use crate::checkpoints::compaction::Compaction;
use crate::peers::sent::Sent;
use crate::peers::wire::Packet;
use crate::testing::{LATER, Recorder, config, entry, node, state_at};

/// The batch whose first command panics.
const PANICS_AT: Index = 2;

#[test]
fn scripts_give_their_results() {
    let (mut unused, mut failures) = (events(), String::new());
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/integrity/scenarios");
    for path in fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()) {
        let (text, mut script) = (fs::read_to_string(&path).unwrap(), Script::start(&[]));
        for (line, number) in text.lines().zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (command, expected) = line.split_once(" => ").expect(line);
            script.run(&command.split_whitespace().collect::<Vec<_>>());
            let result = script.turn();
            if result != expected {
                failures += &format!("\n{}:{number}: {command} => {result}", path.display());
            }
            script.handled.drain(..).for_each(|event| _ = unused.remove(&event));
        }
    }
    assert!(failures.is_empty(), "these lines give other results:{failures}");
    assert!(unused.is_empty(), "no script has these events: {unused:?}");
}

/// Returns the names of all events. They come from the source, so that a new one needs a script.
fn events() -> BTreeSet<String> {
    let (_, rest) = include_str!("event.rs").split_once("enum Event {").unwrap();
    let lines = rest.lines().take_while(|line| *line != "}").map(str::trim);
    let names = lines.filter(|line| line.starts_with(char::is_uppercase));
    names.map(|line| variant(&format_args!("{line}"))).collect()
}

struct Script {
    integrity: Integrity,
    state: GroupState,
    /// The real state during a halt.
    broken: Option<Box<GroupState>>,
    status: Status,
    engine: EngineLoop,
    log: LogProgress,
    checkpoints: Checkpoints,
    stored: Note,
    /// The names of the events of the current line.
    handled: Vec<String>,
    now: Now,
}

impl Script {
    /// Opens one of three voters that trust each other, at index 1. `options` change that.
    fn start(options: &[&str]) -> Self {
        let (has, now, config) = (|option| options.contains(&option), Now::ZERO, config());
        let mut engine = Recorder::new().0;
        engine.status.members = (1..=if has("alone") { 1 } else { 3 }).map(node).collect();
        engine.status.proposer = (!has("unready")).then_some(node(1));
        let mut status = Status::new(config.group, node(1), "test", engine.status(), now);
        status.refresh(now, &engine, &mut Vec::new());
        status.check_ready(1, &mut Vec::new());
        let state = state(if has("stateless") || has("behind") { 0 } else { 1 });
        let logged = has("replaying").then(|| entry(PANICS_AT, Body::Empty));
        let schedule = Compaction::new(config.checkpoint, config.retain, 0, Vec::new(), now);
        let mut engine = EngineLoop::new(Box::new(engine), Output::default());
        engine.may_members_lie = has("validator");
        Self {
            integrity: Integrity::new(Setup {
                group: config.group,
                trusts_peers: !has("validator"),
                not_comparable: None,
                is_state_lost: has("stateless"),
                attempts: Attempts::new(state.applied(), logged.as_slice()),
            }),
            state,
            broken: None,
            status,
            engine,
            log: LogProgress::new(1, &[], false),
            checkpoints: Checkpoints::new(schedule, "".into()),
            stored: Note::default(),
            handled: Vec::new(),
            now,
        }
    }

    fn run(&mut self, command: &[&str]) {
        let index = self.state.applied();
        let skip = Skip { position: self.state.position_of(PANICS_AT, 0), step: Step::Frame(0) };
        match *command {
            ["start", "without-notes"] => *self = Self::start(&[]),
            [how @ ("start" | "restart"), ref options @ ..] => {
                let stored = if how == "start" { Note::default() } else { self.stored.clone() };
                *self = Self { stored: stored.clone(), ..Self::start(options) };
                self.handle(Event::Restarted(Box::new(stored)));
            }
            ["turn"] => {}
            ["wait", ms, "ms"] => self.now += Now::from_millis(ms.parse().unwrap()),
            ["apply"] => {
                self.state.apply(index + 1, LogTime::ZERO, std::iter::empty());
                let (now, (integrity, replica)) = (self.now, self.split());
                integrity.batches_applied(now, replica);
            }
            [peer, "is", how @ ("up" | "down")] => {
                self.handle(Event::Peer { node: named(peer), is_up: how == "up" });
            }
            [from, "has", "no", "state"] => self.receive(from, &PeerMessage::Stateless),
            [from, "has", which, "history"] => {
                let own = self.state.history_hash().history;
                let hash = if which == "same" { own } else { [7; 32] };
                self.receive(from, &PeerMessage::History { index, hash, asks: false });
            }
            [from, "has", "other", "values"] => {
                let parts = Some("".into());
                let digest = Digest { index, program: 0, total: 2, is_copy: false, parts };
                self.receive(from, &PeerMessage::Digest(digest));
            }
            [from, "has", "no", "snapshot"] => self.receive(from, &PeerMessage::NoSnapshot),
            [from, "says", standing, ref approved @ ..] => {
                use Standing::*;
                let mut all = [Unsure, NeverCompleted, Promised, Skipped, Completed].into_iter();
                let standing = all.find(|it| format!("{it:?}") == standing).unwrap();
                let is_approved = approved == ["approved"];
                self.receive(from, &PeerMessage::Halt { skip, standing, is_approved });
            }
            ["checkpoint"] => {
                self.checkpoints.begin(self.now, &self.state);
                let job = self.checkpoints.job(self.state.begin_checkpoint(), &self.state).unwrap();
                let digests = Digests { program: 0, total: 1, parts: Arc::new(|_| Vec::new()) };
                self.handle(Event::CheckpointTaken(job.into(), Some(Arc::new(Ok(digests).into()))));
            }
            ["stored"] => {
                self.checkpoints.finish(self.now, index);
                self.handle(Event::CheckpointStored(index));
            }
            ["rejected"] => {
                self.checkpoints.schedule.abandon();
                self.handle(Event::CheckpointRejected("it is not read back".into()));
            }
            ["lose", "entries"] => self.handle(Event::EntriesLost("the log is short".into())),
            ["compare"] => self.handle(Event::ComparisonRequested(ResponderId(0), LATER)),
            ["backup"] => self.handle(Event::ConfirmationRequested(ResponderId(0), LATER)),
            ["panic", "in", code] => {
                let entry = entry(PANICS_AT, Body::Empty);
                self.engine.put_back(Deliver::Batch { entry, mark: "".into(), proof: "".into() });
                self.handle(Event::Panicked(BatchPanic {
                    index: PANICS_AT,
                    message: "no".into(),
                    culprit: (code == "application").then(|| (skip, "a command".into())),
                    protocol: self.state.protocol(),
                }));
            }
            ["approve"] => self.integrity.set_approval(Some(skip.position)),
            ["rewound"] => {
                self.state.take_back(*self.broken.take().unwrap());
                self.handle(Event::Rewound);
            }
            ["install", index] => {
                self.handle(Event::Installing);
                self.state = state(index.parse().unwrap());
                self.handle(Event::Installed);
            }
            ["diverge"] => self.handle(Event::Diverged("it differs".into())),
            ["fail"] => self.handle(Event::Failed(FaultKind::Other, "the disk fails".into())),
            ["close"] => self.handle(Event::Closed),
            _ => panic!("unknown command {command:?}"),
        }
    }

    fn split(&mut self) -> (&mut Integrity, Replica<'_>) {
        let Self { integrity, state, status, engine, log, checkpoints, .. } = self;
        (integrity, Replica { state, status, engine, log, checkpoints })
    }

    fn handle(&mut self, event: Event) {
        self.handled.push(variant(&event));
        let (integrity, replica) = self.split();
        integrity.handle(event, replica);
        if integrity.condition.is_halted() {
            self.broken.get_or_insert_with(|| self.state.lend());
        }
    }

    fn receive(&mut self, from: &str, message: &PeerMessage) {
        let (now, from) = (self.now, named(from));
        self.handle(Event::Received { now, from, message: message.encode() });
    }

    fn turn(&mut self) -> String {
        let (now, (integrity, replica)) = (self.now, self.split());
        for event in [Integrity::turn_began, Integrity::turn_ending] {
            if !integrity.condition.is_stopped() {
                event(integrity, now, replica);
            }
        }
        let (mut words, actions) =
            (vec![show_condition(integrity)], integrity.take_actions(replica));
        words.extend(actions.iter().filter_map(show_action));
        if let Some(Action::StoreNote(note)) = actions.first() {
            self.stored.clone_from(note);
        }
        words.join(" ")
    }
}

fn named(name: &str) -> NodeId {
    node(name[1..].parse().unwrap())
}

fn state(applied: Index) -> GroupState {
    let mut state = state_at(applied);
    state.raise_protocol(ProtocolVersion::V5);
    state
}

fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

/// An exclamation mark shows that the replica refuses calls.
fn show_condition(integrity: &Integrity) -> String {
    let shown = match &integrity.condition {
        Condition::Disputed(dispute) => format!("Disputed({})", variant(dispute)),
        Condition::Halted { phase, dispute } => match dispute {
            None => format!("Halted({phase:?})"),
            Some(Dispute::Open { .. }) => format!("Halted({phase:?}, Open)"),
            Some(Dispute::Tied { .. }) => format!("Halted({phase:?}, Tied)"),
        },
        Condition::Stopped { reason: Stopped::Closed, .. } => "Stopped(Closed)".into(),
        Condition::Stopped { kind, .. } => format!("Stopped({kind:?})"),
        other => variant(other),
    };
    if integrity.refusal().is_some() { shown + "!" } else { shown }
}

fn show_action(action: &Action) -> Option<String> {
    Some(match action {
        Action::Send(Sent { packet: Packet::Engine(message), .. }) => {
            match PeerMessage::decode(message).unwrap() {
                PeerMessage::History { .. } => return None,
                PeerMessage::Halt { standing, .. } => format!("Send({standing:?})"),
                other => format!("Send({})", variant(&other)),
            }
        }
        Action::StoreNote(note) => show_note(note),
        Action::Answer(_, answer) => format!("Answer({})", variant(answer)),
        other => variant(other),
    })
}

fn show_note(note: &Note) -> String {
    let panic = note.panic.as_ref();
    let flags = [
        (panic.is_some(), "panic"),
        (panic.is_some_and(|it| it.is_promised), "promised"),
        (!note.skipped.is_empty(), "skipped"),
        (note.differs, "differs"),
        (note.outvoted.is_some(), "outvoted"),
        (!note.ties.is_empty(), "ties"),
        (note.is_copy, "copy"),
        (note.lost_entries.is_some(), "lost"),
    ];
    let words = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| word.into());
    let obstacle = panic.and_then(|it| it.obstacle).as_ref().map(variant);
    format!("{{{}}}", words.chain(obstacle).collect::<Vec<_>>().join(" "))
}
