//! A test shell without threads. It buffers writes, flushes them on demand, and collects answers.

use std::time::Duration;

use quorate_driver_api::{EngineDriver, Input, LogWrite};
use quorate_driver_local::{Local, LocalConfig};
use quorate_host_core::{
    Answer, CheckpointJob, CoreConfig, Effects, FetchFor, Fetched, HandOver, HashedFrame, HostCore,
    MemberList, Responders, Sent, Start, StoredCheckpoint, SubscriptionId,
};
use quorate_replicator::*;
use quorate_storage::{Entry, Record, Recovered};

/// Responders that are numbers instead of channels.
#[derive(Debug)]
pub(crate) struct Numbers;

impl Responders for Numbers {
    type Propose = u64;
    type ProposeMany = u64;
    type Read = u64;
    type Decision = u64;
    type Subscribe = u64;
    type Admin = u64;
}

/// Appends every payload to a list and answers with the number of payloads so far.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) lines: Vec<Bytes>,
    written: usize,
    pub(crate) deadline: Option<LogTime>,
}

impl StateMachine for Journal {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        if self.deadline.is_some_and(|at| at <= batch.log_time) {
            self.deadline = None;
            self.lines.push("deadline".into());
        }
        for frame in batch.frames {
            match &frame.frame.payload[..] {
                b"panic" => panic!("asked to"),
                b"long" => {
                    self.lines.push(frame.frame.payload.clone());
                    outcomes.answer(vec![7; limits::REPLY_KEPT_BYTES_MAX + 1]);
                    continue;
                }
                b"alarm" => self.deadline = Some(batch.log_time.plus_ms(50)),
                _ => {}
            }
            self.lines.push(frame.frame.payload.clone());
            outcomes.answer(self.lines.len().to_string());
        }
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        match frame.payload == "newer" {
            true => Err("upgrade first".into()),
            false => Ok(()),
        }
    }

    /// A line that begins with "below" and a number is allowed while there are fewer lines.
    fn validate(&self, frame: &Frame) -> Result<(), String> {
        assert_ne!(frame.payload, "unruly", "unexpected payload");
        let text = String::from_utf8_lossy(&frame.payload);
        let Some(limit) = text.strip_prefix("below ").and_then(|text| text.split(' ').next())
        else {
            return Ok(());
        };
        match limit.parse() {
            Ok(limit) if self.lines.len() >= limit => {
                Err(format!("there are {} lines: {}", self.lines.len(), "é".repeat(200)))
            }
            _ => Ok(()),
        }
    }

    fn may_block(&self) -> bool {
        false
    }

    fn has_slow_batches(&self) -> bool {
        true
    }

    fn reserve(&self, frames: &[Frame], _: LogTime) -> Option<Box<dyn std::fmt::Debug + Send>> {
        frames.iter().any(|it| it.payload.starts_with(b"slow")).then(|| Box::new(()) as _)
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.deadline
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let new = self.lines[self.written..].to_vec();
        let first = std::mem::replace(&mut self.written, self.lines.len());
        Box::new(
            new.into_iter()
                .enumerate()
                .map(move |(i, line)| Pair::put(((first + i) as u64).to_be_bytes().to_vec(), line)),
        )
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.lines.clear();
        while let Some((_, line)) = reader.next()? {
            assert_ne!(line, "unreadable", "unexpected payload");
            self.lines.push(line);
        }
        self.written = self.lines.len();
        Ok(())
    }
}

/// A stored checkpoint, accumulated from all jobs so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    pub(crate) index: u64,
    mark: Bytes,
    state: [u8; 32],
    pub(crate) words: Bytes,
    own: Bytes,
    machine: std::collections::BTreeMap<Bytes, Bytes>,
    host: std::collections::BTreeMap<Bytes, Bytes>,
}

impl Stored {
    pub(crate) fn write(&mut self, job: CheckpointJob) {
        (self.index, self.mark, self.state) = (job.index, job.mark, job.state);
        (self.words, self.own) = (job.words.into(), job.own.into());
        for (pairs, map) in [(job.machine, &mut self.machine), (job.host, &mut self.host)] {
            for Pair { key, value } in pairs {
                match value {
                    Some(value) => map.insert(key, value),
                    None => map.remove(&key),
                };
            }
        }
    }
}

struct Pairs(std::collections::btree_map::IntoIter<Bytes, Bytes>);

impl CheckpointReader for Pairs {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next())
    }
}

/// A node without threads.
#[derive(Debug)]
pub(crate) struct Harness {
    pub(crate) core: HostCore<Numbers>,
    pub(crate) effects: Effects<Numbers>,
    pub(crate) now: Duration,
    /// Writes that are not yet durable.
    pub(crate) pending: Vec<LogWrite>,
    /// Durable entries.
    pub(crate) entries: Vec<Entry>,
    pub(crate) first: u64,
    pub(crate) stored: Option<Stored>,
    pub(crate) jobs: Vec<CheckpointJob>,
    pub(crate) proposed: Vec<(u64, Result<Decision, ProposeError>)>,
    pub(crate) proposed_many: Vec<(u64, Result<Vec<Decision>, ProposeError>)>,
    pub(crate) reads: Vec<(u64, Result<Position, ReadError>)>,
    pub(crate) decisions: Vec<(u64, Result<Decision, ReadError>)>,
    pub(crate) subscribed: Vec<(u64, Result<SubscriptionId, SubscribeError>)>,
    pub(crate) administered: Vec<(u64, Result<(), AdminError>)>,
    pub(crate) chunks: Vec<quorate_host_core::Chunk>,
    pub(crate) over: Vec<(SubscriptionId, quorate_host_core::SubscriptionEndReason)>,
    pub(crate) events: Vec<Event>,
    pub(crate) sent: Vec<Sent>,
    /// The snapshot to install, and the discarded ones.
    pub(crate) install: Option<u64>,
    pub(crate) discarded: Vec<u64>,
    /// The member list for the transport.
    pub(crate) members: Option<MemberList>,
    /// The most batches that one turn has applied.
    pub(crate) turn_batches_max: u64,
    next: u64,
}

pub(crate) fn config() -> CoreConfig {
    CoreConfig::new(GroupId::new(0), NodeId::new(1))
}

pub(crate) fn shard() -> ShardKey {
    ShardKey::new("org", "ns").unwrap()
}

pub(crate) fn session(number: u8) -> SessionId {
    SessionId::new([number; 16])
}

pub(crate) fn frame(number: u8, serial: u64, payload: &str) -> Frame {
    Frame::new(FrameId { session: session(number), serial }, shard(), payload.to_owned())
}

impl Harness {
    pub(crate) fn open(config: CoreConfig) -> Self {
        Self::with(config, &Local, &LocalConfig::default(), Vec::new(), 1, None)
    }

    pub(crate) fn with<D: EngineDriver>(
        config: CoreConfig,
        driver: &D,
        driver_config: &D::Config,
        entries: Vec<Entry>,
        first: u64,
        stored: Option<Stored>,
    ) -> Self {
        Self::seeded(1, config, driver, driver_config, entries, first, stored)
    }

    pub(crate) fn seeded<D: EngineDriver>(
        seed: u64,
        config: CoreConfig,
        driver: &D,
        driver_config: &D::Config,
        entries: Vec<Entry>,
        first: u64,
        stored: Option<Stored>,
    ) -> Self {
        let machine = Box::new(Journal::default());
        Self::of_machine(machine, seed, config, (driver, driver_config), (entries, first), stored)
    }

    pub(crate) fn of_machine<D: EngineDriver>(
        machine: Box<dyn StateMachine>,
        seed: u64,
        config: CoreConfig,
        (driver, driver_config): (&D, &D::Config),
        (entries, first): (Vec<Entry>, u64),
        stored: Option<Stored>,
    ) -> Self {
        let node = config.node;
        let log = Recovered { first, entries: entries.clone(), ..Recovered::default() };
        let mut readers = stored
            .clone()
            .map(|stored| (Pairs(stored.machine.into_iter()), Pairs(stored.host.into_iter())));
        let checkpoint = stored.as_ref().zip(readers.as_mut()).map(|(stored, (machine, host))| {
            StoredCheckpoint {
                index: stored.index,
                mark: stored.mark.clone(),
                state: stored.state,
                words: stored.words.clone(),
                own: stored.own.clone(),
                machine,
                host,
            }
        });
        let start =
            Start { members: vec![node], incarnation: [1; 16], seed, machine, checkpoint, log };
        let core = HostCore::open(config, driver, driver_config, start, Duration::ZERO).unwrap();
        let mut harness = Self {
            core,
            effects: Effects::default(),
            now: Duration::ZERO,
            pending: Vec::new(),
            entries,
            first,
            stored,
            jobs: Vec::new(),
            proposed: Vec::new(),
            proposed_many: Vec::new(),
            reads: Vec::new(),
            decisions: Vec::new(),
            subscribed: Vec::new(),
            administered: Vec::new(),
            chunks: Vec::new(),
            over: Vec::new(),
            events: Vec::new(),
            sent: Vec::new(),
            install: None,
            discarded: Vec::new(),
            members: None,
            turn_batches_max: 0,
            next: 0,
        };
        harness.turn();
        harness
    }

    /// Crashes, and restarts from the durable data.
    pub(crate) fn restart(self, config: CoreConfig) -> Self {
        Self::with(config, &Local, &LocalConfig::default(), self.entries, self.first, self.stored)
    }

    /// Crashes, and hands over the durable state.
    pub(crate) fn leave(self, mut config: CoreConfig) -> HandOver {
        config.volatile = true;
        (config.checkpoint.log_bytes, config.checkpoint.interval) = (u64::MAX, Duration::MAX);
        self.restart(config).core.hand_over(false).unwrap()
    }

    /// Crashes, and starts a new group that inherits the durable state.
    pub(crate) fn inherit(mut self, config: CoreConfig) -> Self {
        let mut stored = self.stored.take().unwrap_or_default();
        self.stored = Some(stored.clone()).filter(|stored| stored.index > 0);
        let left = self.leave(config.clone());
        let state = left.state;
        let (job, _) = left.found(&Local, &LocalConfig::default(), [2; 16]).unwrap();
        stored.write(job);
        let first = stored.index + 1;
        let (driver, begins) = (LocalConfig::default(), Some(stored));
        let harness = Self::with(config, &Local, &driver, Vec::new(), first, begins);
        assert_eq!(harness.core.inheritance(), state);
        harness
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(crate) fn propose(&mut self, frame: Frame, within: Duration) -> u64 {
        let responder = self.number();
        let deadline = self.now + within;
        self.core.propose(HashedFrame::lazy(frame), deadline, responder, &mut self.effects);
        responder
    }

    /// Proposes a frame, flushes all writes, and returns the answer.
    pub(crate) fn decide(&mut self, frame: Frame) -> Result<Decision, ProposeError> {
        let responder = self.propose(frame, Duration::from_secs(2));
        self.run();
        let place = self.proposed.iter().position(|(answered, _)| *answered == responder);
        self.proposed.remove(place.expect("an answer")).1
    }

    pub(crate) fn open_session(&mut self, number: u8) {
        let open = Frame::open_session(session(number), shard());
        assert!(matches!(self.decide(open), Ok(Decision::Accept(_))));
    }

    /// Runs the core until it is idle and executes its effects, but flushes no writes.
    pub(crate) fn turn(&mut self) {
        let mut again = true;
        while again {
            let before = self.core.position().index;
            again = self.core.turn(self.now, &mut self.effects);
            let batches = self.core.position().index.saturating_sub(before);
            self.turn_batches_max = self.turn_batches_max.max(batches);
        }
        self.do_effects();
    }

    fn do_effects(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        // Tests of jobs and halts do this work themselves.
        (self.effects.job, self.effects.note) = (effects.job, effects.note);
        (self.effects.reads_approval, self.effects.rewinds) =
            (effects.reads_approval, effects.rewinds);
        self.pending.append(&mut effects.writes);
        for answer in effects.answers {
            match answer {
                Answer::Propose(responder, answer) => self.proposed.push((responder, answer)),
                Answer::ProposeMany(responder, answer) => {
                    self.proposed_many.push((responder, answer))
                }
                Answer::Read(responder, answer) => self.reads.push((responder, answer)),
                Answer::Decision(responder, answer) => self.decisions.push((responder, answer)),
                Answer::Subscribe(responder, answer) => self.subscribed.push((responder, answer)),
                Answer::Admin(responder, answer) => self.administered.push((responder, answer)),
            }
        }
        self.chunks.append(&mut effects.chunks);
        self.over.append(&mut effects.over);
        self.events.append(&mut effects.events);
        self.sent.append(&mut effects.sends);
        self.jobs.extend(effects.checkpoint.take());
        self.install = effects.install.or(self.install);
        self.discarded.extend(effects.discard);
        if effects.members.is_some() {
            self.members = effects.members;
        }
        let fetches = std::mem::take(&mut effects.fetches);
        for fetch in fetches {
            let FetchFor::Subscription(_) = fetch.reader else { continue };
            let fetched = if fetch.range.start < self.first {
                Fetched::Trimmed(self.first)
            } else {
                let wanted = self.entries.iter().filter(|entry| fetch.range.contains(&entry.index));
                Fetched::Entries(
                    wanted.take(3).map(|entry| (entry.clone(), Bytes::new())).collect(),
                )
            };
            self.core.fetched(fetch.reader, fetched, &mut self.effects);
            self.turn();
        }
    }

    /// Makes all writes durable. Returns `false` if none were pending.
    pub(crate) fn flush(&mut self) -> bool {
        let Some(last) = self.pending.last().map(|write| write.seq) else { return false };
        for write in self.pending.drain(..) {
            match write.record {
                Record::Put(entry) => self.entries.push(entry),
                Record::Trim { below } => {
                    self.first = below;
                    self.entries.retain(|entry| entry.index >= below);
                }
                Record::Reset { index } => {
                    self.first = index + 1;
                    self.entries.clear();
                }
                other => panic!("no engine of these tests writes {other:?}"),
            }
        }
        self.core.durable(last);
        true
    }

    /// Runs turns and flushes until the core is idle.
    pub(crate) fn run(&mut self) {
        self.turn();
        while self.flush() {
            self.turn();
        }
    }

    /// Stores the oldest checkpoint job.
    pub(crate) fn store(&mut self) {
        let job = self.jobs.remove(0);
        let index = job.index;
        self.stored.get_or_insert_default().write(job);
        self.core.checkpointed(self.now, index, &mut self.effects);
        self.run();
    }

    /// Reports a staged snapshot to the engine.
    pub(crate) fn staged(&mut self, snapshot: &Stored) {
        let Stored { index, mark, state: seal, .. } = snapshot.clone();
        let (from, head) = (NodeId::new(2), Bytes::new());
        self.core.input(Input::SnapshotStaged { from, index, mark, seal: Some(seal), head });
        self.turn();
    }

    /// Installs the snapshot that the engine accepted.
    pub(crate) fn install(&mut self, snapshot: &Stored) -> Result<(), RestoreError> {
        let Stored { index, mark, state, words, own: _, machine, host } = snapshot.clone();
        assert_eq!(self.install.take(), Some(index));
        let (machine, host) = (&mut Pairs(machine.into_iter()), &mut Pairs(host.into_iter()));
        let own = Bytes::new();
        let stored = StoredCheckpoint { index, mark, state, words, own, machine, host };
        self.core.installed(self.now, stored)?;
        self.run();
        Ok(())
    }

    /// Advances the clock.
    pub(crate) fn pass(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
    }
}
