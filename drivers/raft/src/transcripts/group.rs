//! A group of engines whose disks and links act only on a transcript's commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_conformance::harness::Node;
use quorate_driver_api::codec::Reader;
use quorate_driver_api::{
    Admin, Body, Checkpointed, Deliver, Entry, Index, Input, Message, Now, Outgoing, ReadAnswer,
    ReadId, Record, Seq,
};
use quorate_replicator::{MemberChange, MemberRole, NodeId};

use crate::core::{format_message, read_message};
use crate::head::Head;
use crate::hello::ReceiverView;
use crate::timing::{COMMIT_DELAY, COMMIT_TIMER, FAILOVER_TIMER, TICK};
use crate::{RaftConfig, RaftDriver};

#[derive(Default)]
pub(crate) struct Group {
    nodes: BTreeMap<u64, Node>,
    founders: Vec<NodeId>,
    /// Bytes of log retained for a follower that receives a snapshot.
    retention: u64,
    in_flight: VecDeque<(u64, u64, Message)>,
    /// Duplicated messages, to be delivered late.
    copies: Vec<(u64, u64, Message)>,
    snapshots: VecDeque<(u64, u64, Checkpointed, Bytes)>,
    blocked_links: BTreeSet<(u64, u64)>,
    now: Now,
    last_ticket: u64,
    stopped: bool,
    events: Vec<String>,
    silent: bool,
}

impl Group {
    /// Returns whether an engine has reported a fault.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped
    }

    pub(super) fn take_events(&mut self) -> Vec<String> {
        std::mem::take(&mut self.events)
    }

    pub(crate) fn command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let id = |position: usize| -> u64 {
            let word = words.get(position).unwrap_or_else(|| panic!("{line}: a node is missing"));
            word.trim_start_matches('n')
                .parse()
                .unwrap_or_else(|_| panic!("{line}: {word} is not a node"))
        };
        match words[0] {
            "repeat" => {
                let again = line.splitn(3, ' ').nth(2).expect("`repeat` has a command");
                (0..id(1)).for_each(|_| self.command(again));
            }
            "keep" => self.retention = id(1),
            "group" => self.found(id(1)),
            "newcomer" => self.add(id(1)),
            "elect" => {
                self.request(id(1), Admin::Campaign);
                self.quietly(Self::stabilize);
            }
            // The optional argument is the node that forwarded the batch.
            "propose" => self.propose(id(1), words[2], (words.len() > 3).then(|| id(3))),
            "tick" => (0..id(2)).for_each(|_| self.tick(id(1))),
            "stabilize" => self.stabilize(),
            "exchange" => self.exchange(),
            "stabilize-quietly" => self.quietly(Self::stabilize),
            "durable" => _ = self.durable(id(1), Seq::MAX),
            "durable-first" => _ = self.durable(id(1), self.nodes[&id(1)].running().durable + 1),
            "stream" => assert!(self.deliver_snapshot(), "{line}: no snapshot is in transit"),
            "deliver" => while self.deliver_one(|_, to| to == id(1)) {},
            "copy" => {
                let (from, to) = (id(1), id(2));
                let wanted = self.in_flight.iter().filter(|sent| (sent.0, sent.1) == (from, to));
                self.copies.extend(wanted.cloned());
            }
            "late" => self.in_flight.extend(self.copies.drain(..)),
            "drop" => self.in_flight.retain(|(_, to, _)| *to != id(1)),
            "cut" => self.blocked_links.extend([(id(1), id(2)), (id(2), id(1))]),
            "cut-one-way" => self.blocked_links.extend([(id(1), id(2))]),
            "heal" => self.blocked_links.clear(),
            "crash" => self.node(id(1)).crash(0),
            "lost" => self.step(id(1), Input::Peer { node: NodeId::new(id(2)), alive: false }),
            "hint" => self.hint(id(1), id(2)),
            "failover-timer" => self.step(id(1), Input::Timer(FAILOVER_TIMER)),
            "lose-disk" => {
                self.node(id(1)).lose_disk();
                self.start(id(1));
            }
            "start" => self.start(id(1)),
            "resume" => self.resume(id(1)),
            // The optional argument is the first index that the host still needs.
            "checkpoint" => self.checkpoint(id(1), (words.len() > 2).then(|| id(2))),
            "read" => self.read(id(1)),
            "demand" => self.report_demand(id(1)),
            "log" => self.report_log(id(1)),
            "status" => match words.get(1) {
                Some(_) => self.report_status(id(1)),
                None => self
                    .nodes
                    .keys()
                    .copied()
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|node| self.report_status(node)),
            },
            "transfer" => self.request(id(1), Admin::Transfer(NodeId::new(id(2)))),
            "step-down" => self.request(id(1), Admin::StepDown),
            "campaign" => self.request(id(1), Admin::Campaign),
            "add" | "add-learner" => {
                let role = if words[0] == "add" { MemberRole::Voter } else { MemberRole::Learner };
                let node = NodeId::new(id(2));
                self.request(
                    id(1),
                    Admin::Change(MemberChange::Add { node, address: "there".into(), role }),
                );
            }
            "remove" => self
                .request(id(1), Admin::Change(MemberChange::Remove { node: NodeId::new(id(2)) })),
            "replace" => {
                let (old, new) = (NodeId::new(id(2)), NodeId::new(id(3)));
                self.request(
                    id(1),
                    Admin::Change(MemberChange::Replace { old, new, address: "there".into() }),
                );
            }
            _ => panic!("{line}: unknown command"),
        }
    }

    fn report(&mut self, text: String) {
        if !self.silent {
            self.events.push(text);
        }
    }

    fn quietly(&mut self, run: impl FnOnce(&mut Self)) {
        self.silent = true;
        run(self);
        self.silent = false;
    }

    fn found(&mut self, count: u64) {
        self.founders = (1..=count).map(NodeId::new).collect();
        self.quietly(|group| {
            (1..=count).for_each(|node| group.add(node));
            group.stabilize();
        });
    }

    fn node(&mut self, node: u64) -> &mut Node {
        self.nodes.get_mut(&node).unwrap()
    }

    fn add(&mut self, node: u64) {
        self.nodes.insert(node, Node::new(node, "transcript", 0));
        self.start(node);
    }

    fn start(&mut self, number: u64) {
        let node = self.nodes.get_mut(&number).unwrap();
        // Like real recovery, skip the entries that the checkpoint covers.
        let stored = node.checkpoints.keys().next_back().copied().unwrap_or(0);
        node.log.durable.entries.retain(|entry| entry.index > stored);
        self.resume(number);
    }

    /// Starts a node with its whole log, as one with a database does.
    fn resume(&mut self, number: u64) {
        let node = self.nodes.get_mut(&number).unwrap();
        // Retain no extra log, so that lagging followers need a snapshot.
        let mut config = RaftConfig::default();
        (config.catch_up_bytes, config.snapshot_catch_up_bytes) = (0, self.retention);
        node.start(self.now, (&RaftDriver, &config), &self.founders, number);
        self.drain(number);
    }

    pub(crate) fn step(&mut self, node: u64, input: Input) {
        let now = self.now;
        self.node(node).step(now, input);
        if self.node(node).settle(now) {
            self.drain(node);
        }
    }

    fn tick(&mut self, node: u64) {
        self.now += Duration::from_millis(50);
        self.step(node, Input::Timer(TICK));
    }

    fn hint(&mut self, node: u64, about: u64) {
        let now = self.now;
        self.node(node).call(now, |engine, out| {
            engine.peer_gone(now, NodeId::new(about), out);
            engine.settle(now, out);
        });
        self.drain(node);
    }

    fn propose(&mut self, node: u64, what: &str, forwarder: Option<u64>) {
        let now = self.now;
        let body = Body::Frames(Bytes::from(what.to_owned()));
        let placed = self.node(node).call(now, |engine, out| {
            let placed = engine.propose(now, body, out);
            if let (Ok(placed), Some(forwarder)) = (&placed, forwarder) {
                engine.forwarded_by(*placed, NodeId::new(forwarder));
            }
            engine.settle(now, out);
            placed
        });
        if placed.unwrap().is_err() {
            self.report(format!("n{node} refuses the batch {what}"));
        }
        self.drain(node);
    }

    fn request(&mut self, node: u64, admin: Admin) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.step(node, Input::Admin { ticket, admin });
    }

    fn read(&mut self, node: u64) {
        self.last_ticket += 1;
        self.step(node, Input::Read(ReadId(self.last_ticket)));
    }

    fn checkpoint(&mut self, node: u64, wanted: Option<Index>) {
        let next = self.nodes[&node].running().applied.index + 1;
        let input = self.node(node).checkpoint(wanted.unwrap_or(next));
        self.step(node, input);
    }

    /// Records a node's output, and releases the sends and deliveries whose write is durable.
    fn drain(&mut self, node: u64) {
        let out = self.node(node).drain();
        for write in out.writes {
            self.report(format!("n{node} writes {}", format_record(&write.record)));
        }
        for (_, answer) in out.reads {
            self.report(match answer {
                ReadAnswer::At(index) => format!("n{node} answers a read at {index}"),
                _ => format!("n{node} answers a read with retry"),
            });
        }
        for placed in out.released {
            self.report(format!("n{node} releases {}", placed.index));
        }
        for (_, answer) in out.admin {
            self.report(match answer {
                Ok(()) => format!("n{node} answers: ok"),
                Err(error) => format!("n{node} answers: {error}"),
            });
        }
        for (to, index, head) in out.snapshots {
            self.report(format!("n{node} -> {to} snapshot at {index}"));
            let newest = self.nodes[&node].checkpoints.values().next_back().unwrap();
            assert_eq!(newest.index, index);
            self.snapshots.push_back((node, to.number(), newest.clone(), head));
        }
        if let Some(fault) = out.fault {
            self.report(format!("n{node} stops: {fault}"));
            self.stopped = true;
        }
        for (ticket, range, _) in out.fetches {
            self.step(node, Input::Fetched { ticket, entries: self.nodes[&node].log.fetch(range) });
        }
        for Outgoing { to, message, .. } in self.node(node).take_sends() {
            for to in to {
                let (to, text) = (to.number(), format_packed(&message));
                text.into_iter().for_each(|text| self.report(format!("n{node} -> n{to} {text}")));
                self.in_flight.push_back((node, to, message.clone()));
            }
        }
        while let Some((what, applied)) = self.node(node).apply() {
            self.report(match what {
                Deliver::Batch { entry, .. } => {
                    format!("n{node} delivers {}", format_entry(&entry))
                }
                Deliver::Install { index, .. } => {
                    format!("n{node} installs the snapshot at {index}")
                }
            });
            self.step(node, applied);
        }
    }

    /// Flushes the pending writes of a node up to `seq`. Returns `false` if there are none.
    fn durable(&mut self, node: u64, seq: Seq) -> bool {
        self.node(node).flush(seq).map(|durable| self.step(node, durable)).is_some()
    }

    /// Delivers the first message that matches `wanted`. Returns `false` if there is none.
    fn deliver_one(&mut self, wanted: impl Fn(u64, u64) -> bool) -> bool {
        let position = self.in_flight.iter().position(|(from, to, _)| wanted(*from, *to));
        let Some((from, to, message)) =
            position.and_then(|position| self.in_flight.remove(position))
        else {
            return false;
        };
        let is_running = self.nodes.get(&to).is_some_and(|node| node.running.is_some());
        if is_running && !self.blocked_links.contains(&(from, to)) {
            self.step(to, Input::Message { from: NodeId::new(from), message });
        }
        true
    }

    fn deliver_snapshot(&mut self) -> bool {
        let Some((from, to, checkpoint, head)) = self.snapshots.pop_front() else { return false };
        let is_running = self.nodes.get(&to).is_some_and(|node| node.running.is_some());
        let arrived = is_running && !self.blocked_links.contains(&(from, to));
        if arrived {
            let staged = self.node(to).stage(NodeId::new(from), checkpoint, head);
            self.step(to, staged);
        }
        self.step(from, Input::SnapshotSent { to: NodeId::new(to), arrived });
        true
    }

    /// Like `exchange`, but also waits for the delayed commit notices.
    fn stabilize(&mut self) {
        self.exchange();
        while let Some(node) = self.take_commit_timer() {
            self.now += COMMIT_DELAY;
            self.step(node, Input::Timer(COMMIT_TIMER));
            self.exchange();
        }
    }

    /// Returns a node whose commit timer is set, and clears that timer.
    fn take_commit_timer(&mut self) -> Option<u64> {
        self.nodes.iter_mut().find_map(|(node, host)| {
            host.running.as_mut()?.timers.remove(&COMMIT_TIMER).map(|_| *node)
        })
    }

    /// Flushes writes and delivers messages until none are left. No time passes.
    fn exchange(&mut self) {
        loop {
            let nodes: Vec<u64> = self.nodes.keys().copied().collect();
            let flushed = nodes.into_iter().filter(|node| self.durable(*node, Seq::MAX)).count();
            if !self.deliver_one(|_, _| true) && !self.deliver_snapshot() && flushed == 0 {
                return;
            }
        }
    }

    fn report_status(&mut self, node: u64) {
        let Some(running) = &self.nodes[&node].running else {
            return self.report(format!("n{node} is down"));
        };
        let status = running.engine.status();
        let leader = status.proposer.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
        let mut text = format!(
            "n{node} {:?} term={} leader={leader} commit={} applied={} members={:?}",
            status.role, status.term, status.decided, running.applied.index, status.members
        );
        if !status.learners.is_empty() {
            text += &format!(" learners={:?}", status.learners);
        }
        for peer in status.peers.iter().filter(|peer| peer.matched.is_some()) {
            text += &format!("\n  {} matched={}", peer.node, peer.matched.unwrap());
            if !peer.note.is_empty() {
                text += &format!(" {}", peer.note);
            }
        }
        if let Some(reason) = status.reason {
            text += &format!("\n  {reason}");
        }
        self.report(text);
    }

    fn report_demand(&mut self, node: u64) {
        let running = self.nodes[&node].running();
        let text = format!("n{node} wants batches: {:?}", running.engine.demand());
        self.report(text);
    }

    fn report_log(&mut self, node: u64) {
        let log = &self.nodes[&node].log.durable;
        let entries: Vec<_> = log.entries.iter().map(format_entry).collect();
        self.report(format!("n{node} holds {}", entries.join(", ")));
    }
}

fn term_of(entry: &Entry) -> u64 {
    let (term, _) = entry.tag.0.split_first_chunk().unwrap();
    u64::from_be_bytes(*term)
}

fn format_entry(entry: &Entry) -> String {
    let body = match &entry.body {
        Body::Empty => "empty".to_owned(),
        Body::Frames(frames) => String::from_utf8_lossy(frames).into_owned(),
        Body::Members(change) => crate::core::format_change(change),
    };
    format!("{}/{} {body}", term_of(entry), entry.index)
}

fn format_record(record: &Record) -> String {
    match record {
        Record::Put(entry) => format!("put {}", format_entry(entry)),
        Record::Cut { from } => format!("cut from {from}"),
        Record::State(state) => {
            let state = crate::state_record::StateRecord::decode(state).unwrap();
            format!("state term={} vote={} commit={}", state.term, state.vote, state.commit)
        }
        Record::Reset { index } => format!("reset after {index}"),
        Record::Trim { below } => format!("trim below {below}"),
        Record::Decide { .. } | Record::Note { .. } => unreachable!("unused by Raft"),
    }
}

fn format_packed(message: &Message) -> Vec<String> {
    match Head::read(&message.head).unwrap() {
        Head::Hello(hello) => {
            let wants_reply = if hello.wants_reply { " wants_reply" } else { "" };
            let receiver_view = match hello.receiver_view {
                ReceiverView::Removed(at) => format!(" removed_at={at}"),
                _ => String::new(),
            };
            vec![format!("hello{receiver_view}{wants_reply}")]
        }
        Head::Sleep { term, last, .. } => vec![format!("sleep term={term} last={last}")],
        Head::Snapshot { .. } => unreachable!("snapshots are sent as streams"),
        Head::Raft { envelope, count, mut reader } => {
            let mut bodies = message.bodies.iter().cloned();
            let mut read = |reader: &mut Reader<'_>| {
                read_message(reader, &mut bodies, envelope.from_id, envelope.to_id).unwrap()
            };
            (0..count).map(|_| format_message(&read(&mut reader))).collect()
        }
    }
}
