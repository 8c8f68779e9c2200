//! A scripted engine, and tests of released proposals, lost proposals and reads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_driver_api::{
    Admin, Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus, Input, Now, Opening,
    Outgoing, Output, Placed, ReadAnswer, ReadId, TimerId, Verdict,
};
use quorate_host_core::{CoreConfig, Fetched};
use quorate_replicator::*;
use quorate_replicator::{Capabilities, Tolerance};
use quorate_storage::{Body, Entry, Record, Tag};

use crate::harness::*;

/// The test's instructions to its engine, and the inputs that the engine has recorded.
#[derive(Debug, Default)]
pub(crate) struct Script {
    /// Whether the engine demands a batch.
    pub(crate) wants: bool,
    /// The proposer, if it is another node.
    pub(crate) led_by: Option<NodeId>,
    /// Whether no proposer is known.
    pub(crate) has_no_proposer: bool,
    /// The other potential proposers.
    pub(crate) other_proposers: Vec<NodeId>,
    /// The voters in the status.
    pub(crate) voters: Vec<NodeId>,
    /// Whether the status shows that the other voters have caught up.
    pub(crate) has_current_peers: bool,
    /// Whether the engine writes the batches that it accepts.
    pub(crate) writes_batches: bool,
    pub(crate) batch_delay_max: Duration,
    /// The agreed maximum clock drift.
    pub(crate) drift: Option<Duration>,
    /// Whether members may lie about log time.
    pub(crate) doubts: bool,
    /// Request a check of this candidate at the next settle.
    pub(crate) candidate: Option<Entry>,
    /// Set the host's clock to this at the next settle.
    pub(crate) clock: Option<LogTime>,
    /// The clock readings received from the host.
    pub(crate) clock_readings: Vec<LogTime>,
    /// The host's verdicts, and whether `settle` was called after the last one.
    pub(crate) checked: Vec<Verdict>,
    pub(crate) settled_since: bool,
    /// The received admin requests, and the replies to emit at the next settle.
    pub(crate) admin_requests: Vec<(u64, Admin)>,
    pub(crate) admin_replies: Vec<(u64, Result<(), AdminError>)>,
    /// The member list to emit at the next settle.
    pub(crate) members: Option<Vec<Member>>,
    /// Deliver these at the next settle, with this proof.
    deliver: Vec<Entry>,
    proof: Bytes,
    /// Send these at the next settle.
    pub(crate) sends: Vec<Outgoing>,
    /// Release these at the next settle.
    release: Vec<Placed>,
    read_answer: Option<ReadAnswer>,
    /// Answer these at the next settle.
    late_answers: Vec<(ReadId, ReadAnswer)>,
    pub(crate) proposed: Vec<Entry>,
    /// The last delivered index.
    delivered: u64,
    asked: Vec<ReadId>,
    pub(crate) waited: u32,
    /// Whether the engine accepts snapshots beyond the last delivered index.
    pub(crate) accepts_snapshots: bool,
    /// Whether the engine panics at the next timer.
    panics: bool,
    /// Whether the engine writes and reports a fault at every settle.
    faults: bool,
    /// Written when the engine is opened.
    first_write: Option<Record>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scripted(Arc<Mutex<Script>>);

#[derive(Debug)]
struct ScriptedEngine(Scripted, u64);

impl EngineDriver for Scripted {
    const NAME: &'static str = "scripted";
    const CAPABILITIES: Capabilities = Capabilities::new(Tolerance::SingleNode, &[]);
    type Config = ();

    fn open(&self, (): &(), _: Opening, out: &mut Output) -> Result<Box<dyn Engine>, String> {
        if let Some(record) = self.with(|script| script.first_write.take()) {
            out.write(true, record);
        }
        Ok(Box::new(ScriptedEngine(self.clone(), 0)))
    }
}

fn tag(number: u64) -> Tag {
    Tag([u8::try_from(number).unwrap(); 32])
}

impl Engine for ScriptedEngine {
    fn step(&mut self, _: Now, input: Input, out: &mut Output) {
        let mut script = self.0.0.lock().unwrap();
        match input {
            Input::Read(id) => {
                script.asked.push(id);
                out.reads.extend(script.read_answer.map(|answer| (id, answer)));
            }
            Input::Waiting => script.waited += 1,
            Input::Clock(clock_readings) => script.clock_readings.push(clock_readings),
            Input::Checked { verdict, .. } => {
                script.checked.push(verdict);
                script.settled_since = false;
            }
            Input::Admin { ticket, admin } => script.admin_requests.push((ticket, admin)),
            Input::SnapshotStaged { index, mark, .. }
                if script.accepts_snapshots && index > script.delivered =>
            {
                script.delivered = index;
                let after = out.write(true, Record::Reset { index });
                let what = Deliver::Install { index, mark };
                out.deliveries.push(Delivery { after, what });
            }
            Input::Timer(_) if script.panics => {
                // Do not poison the lock, which the test still needs.
                drop(script);
                panic!("the script says so");
            }
            _ => {}
        }
    }

    fn propose(&mut self, _: Now, body: Body, out: &mut Output) -> Result<Placed, Body> {
        let mut script = self.0.0.lock().unwrap();
        script.wants = false;
        self.1 += 1;
        let index = script.delivered + 1;
        let entry = Entry { index, tag: tag(self.1), head: Bytes::new(), body };
        if script.writes_batches {
            out.write(true, Record::Put(entry.clone()));
        }
        script.proposed.push(entry.clone());
        Ok(Placed { index, tag: entry.tag })
    }

    fn batch_delay_max(&self) -> Duration {
        self.0.0.lock().unwrap().batch_delay_max
    }

    fn log_time_drift_max(&self) -> Option<Duration> {
        self.0.0.lock().unwrap().drift
    }

    fn doubts_log_time(&self) -> bool {
        self.0.0.lock().unwrap().doubts
    }

    fn settle(&mut self, _: Now, out: &mut Output) {
        let mut script = self.0.0.lock().unwrap();
        script.settled_since = true;
        out.checks.extend(script.candidate.take().map(|entry| (1, entry)));
        out.clock = script.clock.take();
        if script.faults {
            out.write(true, Record::State(Bytes::new()));
            out.fault = Some("the script says so".into());
        }
        out.sends.append(&mut script.sends);
        out.released.append(&mut script.release);
        out.reads.append(&mut script.late_answers);
        out.admin.append(&mut script.admin_replies);
        out.members.extend(script.members.take().map(|members| (1, members)));
        script.delivered = script.deliver.last().map_or(script.delivered, |last| last.index);
        let proof = script.proof.clone();
        out.deliveries.extend(script.deliver.drain(..).map(|entry| Delivery {
            after: 0,
            what: Deliver::Batch { entry, mark: Bytes::new(), proof: proof.clone() },
        }));
    }

    fn demand(&self) -> Demand {
        let script = self.0.0.lock().unwrap();
        match script.led_by {
            Some(leader) => {
                Demand::At(std::iter::once(leader).chain(script.other_proposers.clone()).collect())
            }
            None if script.wants => Demand::here(1),
            None => Demand::Nowhere,
        }
    }

    fn status(&self) -> EngineStatus {
        let script = self.0.0.lock().unwrap();
        let proposer = script.led_by.or(Some(NodeId::new(1))).filter(|_| !script.has_no_proposer);
        let members = script.voters.clone();
        let others = members.iter().filter(|node| Some(**node) != proposer);
        let current = |node: &NodeId| {
            let mut peer = PeerStatus::new(*node);
            peer.lag = Some(0);
            peer
        };
        let peers = others.filter(|_| script.has_current_peers).map(current).collect();
        EngineStatus { term: 1, proposer, members, peers, ..EngineStatus::new(Role::Leader) }
    }
}

pub(crate) fn open() -> (Scripted, Harness) {
    open_with(config())
}

pub(crate) fn open_with(config: CoreConfig) -> (Scripted, Harness) {
    let script = Scripted::default();
    let harness = Harness::with(config, &script, &(), Vec::new(), 1, None);
    (script, harness)
}

impl Script {
    /// Releases a placed batch at the next settle.
    pub(crate) fn release(&mut self, placed: Placed) {
        self.release.push(placed);
    }
}

impl Scripted {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    /// Lets the engine accept one batch, and returns its entry.
    pub(crate) fn take(&self, harness: &mut Harness) -> Entry {
        self.with(|script| script.wants = true);
        harness.turn();
        self.with(|script| script.proposed.last().cloned()).expect("a batch")
    }

    pub(crate) fn deliver(&self, harness: &mut Harness, entry: Entry) {
        self.with(|script| script.deliver.push(entry));
        harness.turn();
    }
}

pub(crate) const LONG: Duration = Duration::from_secs(60);

#[test]
fn a_released_frame_is_offered_again_and_answered_once_when_both_batches_are_decided() {
    let (script, mut harness) = open();
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    let call = harness.propose(frame(1, 1, "a"), LONG);
    let first = script.take(&mut harness);
    let placed = Placed { index: 1, tag: first.tag };
    script.with(|script| script.release.push(placed));
    harness.turn();
    assert_eq!(harness.core.status().in_flight, 2);
    let second = script.take(&mut harness);
    assert_ne!(first.tag, second.tag);
    // The first one wins after all; the second comes later, and changes nothing.
    script.deliver(&mut harness, first);
    let answers: Vec<_> = std::mem::take(&mut harness.proposed);
    assert_eq!(answers.len(), 2);
    assert_eq!(answers[1].0, call);
    let commit = answers[1].1.clone().unwrap().accepted().unwrap();
    assert_eq!((commit.position.index, commit.reply), (1, Reply::Known("1".into())));
    script.deliver(&mut harness, Entry { index: 2, ..second });
    assert!(harness.proposed.is_empty());
    assert_eq!(harness.core.status().accepted, 1);
    assert_eq!(harness.core.status().in_flight, 0);
}

#[test]
fn a_proposal_that_another_one_overtook_is_offered_again() {
    let (script, mut harness) = open();
    let call = harness.propose(Frame::open_session(session(1), shard()), LONG);
    let mine = script.take(&mut harness);
    // Another node's batch is decided at the same index.
    script.deliver(&mut harness, Entry { tag: tag(200), body: Body::Empty, ..mine.clone() });
    assert!(harness.proposed.is_empty());
    let again = script.take(&mut harness);
    script.deliver(&mut harness, again);
    assert_eq!(harness.proposed.len(), 1);
    assert_eq!(harness.proposed[0].0, call);
}

#[test]
fn released_frame_is_not_offered_again_once_decided() {
    let (script, mut harness) = open();
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    let mine = script.take(&mut harness);
    script.with(|script| script.release.push(Placed { index: 1, tag: mine.tag }));
    harness.turn();
    // The first batch is delivered while the frame waits to be offered again.
    script.deliver(&mut harness, mine);
    assert_eq!(harness.proposed.len(), 1);
    script.with(|script| script.wants = true);
    harness.turn();
    assert_eq!(script.with(|script| script.proposed.len()), 1, "a decided frame was offered again");
    assert_eq!(harness.core.status().in_flight, 0);
}

#[test]
fn proposer_stays_near_enough_to_its_state_for_others_to_check_its_hash() {
    let (script, mut harness) = open();
    let mut last = None;
    for number in 1..=200 {
        harness.propose(Frame::open_session(session(number), shard()), LONG);
        last = Some(script.take(&mut harness));
    }
    assert_eq!(script.with(|script| script.proposed.len()), 128);
    script.deliver(&mut harness, last.unwrap());
    assert_eq!(script.with(|script| script.proposed.len()), 129);
}

#[test]
fn concurrent_reads_share_one_request() {
    let (script, mut harness) = open();
    let read = |harness: &mut Harness, responder| {
        harness.core.read(
            harness.now,
            Consistency::Linearizable,
            harness.now + LONG,
            responder,
            &mut harness.effects,
        );
    };
    read(&mut harness, 1);
    read(&mut harness, 2);
    harness.turn();
    read(&mut harness, 3);
    harness.turn();
    assert_eq!(script.with(|script| script.asked.len()), 1, "one request at a time");
    // The request stays unanswered, so the core issues a new one for all reads.
    script.with(|script| script.read_answer = Some(ReadAnswer::At(0)));
    harness.pass(1000);
    harness.turn();
    assert_eq!(harness.reads.len(), 3);
    let asked = script.with(|script| script.asked.clone());
    assert_ne!(asked[0], asked[1]);
}

#[test]
fn queued_read_is_requested_as_soon_as_the_previous_one_is_answered() {
    let (script, mut harness) = open();
    let read = |harness: &mut Harness, responder| {
        let (level, deadline) = (Consistency::Linearizable, harness.now + LONG);
        harness.core.read(harness.now, level, deadline, responder, &mut harness.effects);
        harness.turn();
    };
    read(&mut harness, 1);
    read(&mut harness, 2);
    script.with(|script| {
        script.late_answers.push((script.asked[0], ReadAnswer::At(0)));
        script.read_answer = Some(ReadAnswer::At(0));
    });
    harness.turn();
    assert_eq!(harness.reads.len(), 2, "the second read is not delayed");
}

/// A decision reaches the log shortly after it is applied. Until then, the log returns the
/// candidate that was put last.
#[test]
fn subscriber_never_receives_a_losing_candidate_from_the_log() {
    let (script, mut harness) = open();
    script.with(|script| script.proof = "a quorum".into());
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    let opened = script.take(&mut harness);
    script.deliver(&mut harness, opened.clone());
    harness.propose(frame(1, 1, "decided"), LONG);
    let decided = script.take(&mut harness);
    harness.propose(frame(1, 2, "of a rival"), LONG);
    let rival = script.take(&mut harness);
    assert_eq!(rival.index, decided.index);
    script.deliver(&mut harness, decided);
    harness.core.subscribe(Scope::All, &Cursor::beginning(), 1, &mut harness.effects);
    while harness.core.turn(harness.now, &mut harness.effects) {}
    let fetch = harness.effects.fetches.pop().expect("the log is read");
    let read = [opened, rival].map(|entry| (entry, Bytes::new()));
    let read = Fetched::Entries(read.into());
    harness.core.fetched(fetch.reader, read, &mut harness.effects);
    let [chunk] = &harness.effects.chunks[..] else { panic!("{:?}", harness.effects.chunks) };
    let ids: Vec<_> = chunk.frames.iter().map(|accepted| accepted.frame.id.serial).collect();
    assert_eq!(ids, [1]);
}

/// An engine may have to rewrite a decision that the log has lost.
#[test]
fn subscribers_wait_until_startup_writes_are_durable() {
    let script = Scripted::default();
    let entry = Entry { index: 1, tag: tag(1), head: Bytes::new(), body: Body::Empty };
    script.with(|script| script.first_write = Some(Record::Put(entry.clone())));
    let mut harness = Harness::with(config(), &script, &(), Vec::new(), 1, None);
    script.deliver(&mut harness, entry);
    harness.core.subscribe(Scope::All, &Cursor::beginning(), 1, &mut harness.effects);
    while harness.core.turn(harness.now, &mut harness.effects) {}
    assert!(harness.effects.fetches.is_empty(), "{:?}", harness.effects.fetches);
    harness.core.durable(1);
    while harness.core.turn(harness.now, &mut harness.effects) {}
    assert_eq!(harness.effects.fetches.len(), 1);
}

fn read(harness: &mut Harness, responder: u64) {
    let level = Consistency::Linearizable;
    harness.core.read(harness.now, level, harness.now + LONG, responder, &mut harness.effects);
    harness.turn();
}

/// Otherwise no read would complete if every answer took longer than the retry interval.
#[test]
fn late_read_answer_is_accepted_after_a_retry() {
    let (script, mut harness) = open();
    read(&mut harness, 1);
    harness.pass(100);
    read(&mut harness, 2);
    harness.pass(100);
    harness.turn();
    let asked = script.with(|script| script.asked.clone());
    assert_eq!(asked.len(), 2);
    script.with(|script| script.late_answers.push((asked[0], ReadAnswer::At(0))));
    harness.turn();
    let served = |harness: &Harness| {
        harness.reads.iter().map(|(responder, _)| *responder).collect::<Vec<_>>()
    };
    assert_eq!(served(&harness), [1], "the second read began after the request");
    script.with(|script| script.late_answers.push((asked[1], ReadAnswer::At(0))));
    harness.turn();
    assert_eq!(served(&harness), [1, 2]);
}

/// A repeated request may outlive its reads. It must neither trigger more requests nor delay new
/// reads.
#[test]
fn read_request_without_waiters_is_dropped() {
    let (script, mut harness) = open();
    let asked = || script.with(|script| script.asked.clone());
    read(&mut harness, 1);
    harness.pass(200);
    harness.turn();
    assert_eq!(asked().len(), 2);
    let first = asked()[0];
    script.with(|script| script.late_answers.push((first, ReadAnswer::At(0))));
    harness.turn();
    assert_eq!(harness.reads.len(), 1);
    read(&mut harness, 2);
    assert_eq!(asked().len(), 3, "a new request starts immediately");
    let last = asked()[2];
    script.with(|script| script.late_answers.push((last, ReadAnswer::At(0))));
    harness.turn();
    assert_eq!(harness.reads.len(), 2);
    harness.pass(200);
    harness.turn();
    assert_eq!(asked().len(), 3);
}

/// The limit applies only to reads that wait.
#[test]
fn local_read_is_exempt_from_the_read_limit() {
    let mut config = config();
    config.reads_max = 1;
    let (_script, mut harness) = open_with(config);
    let levels = [Consistency::Linearizable, Consistency::Linearizable, Consistency::Local];
    for (responder, level) in (1..).zip(levels) {
        harness.core.read(harness.now, level, harness.now + LONG, responder, &mut harness.effects);
    }
    harness.turn();
    let answers: Vec<_> =
        harness.reads.iter().map(|(responder, read)| (*responder, read.is_ok())).collect();
    assert_eq!(answers, [(2, false), (3, true)]);
}

#[test]
fn unconfirmed_read_times_out() {
    let (_script, mut harness) = open();
    let deadline = harness.now + Duration::from_millis(100);
    harness.core.read(harness.now, Consistency::Linearizable, deadline, 1, &mut harness.effects);
    let bound = Duration::from_millis(10);
    harness.core.read(harness.now, Consistency::Bounded(bound), deadline, 2, &mut harness.effects);
    harness.turn();
    harness.pass(100);
    harness.turn();
    harness.reads.sort_by_key(|(responder, _)| *responder);
    assert_eq!(
        harness.reads,
        [(1, Err(ReadError::Timeout)), (2, Err(ReadError::TooStale { bound }))]
    );
}

#[test]
fn engine_is_notified_of_unplaced_frames() {
    let (script, mut harness) = open();
    harness.propose(frame(1, 1, "a"), LONG);
    harness.turn();
    assert_eq!(script.with(|script| script.waited), 0);
    let end = harness.now + Duration::from_millis(300);
    while harness.now < end {
        let wake = harness.core.wake_at(harness.now).expect("it must wake for the frame");
        harness.now = wake;
        harness.turn();
    }
    assert_eq!(script.with(|script| script.waited), 3);
}

/// The proposer may be down or Byzantine. Without pending frames, nothing else would detect that.
#[test]
fn engine_is_notified_of_an_overdue_deadline() {
    let script = Scripted::default();
    script.with(|script| script.drift = Some(Duration::from_millis(500)));
    let mut harness = Harness::with(config(), &script, &(), Vec::new(), 1, None);
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    harness.propose(frame(1, 1, "alarm"), LONG);
    let batch = script.take(&mut harness);
    script.deliver(&mut harness, batch);
    script.with(|script| script.led_by = Some(NodeId::new(2)));
    harness.turn();
    let begun = harness.now;
    while script.with(|script| script.waited) < 2 {
        harness.now = harness.core.wake_at(harness.now).expect("a wake-up is scheduled");
        assert!(harness.now < begun + LONG, "the engine was never notified");
        harness.turn();
    }
    // The deadline is 50 ms later, clocks may differ by a second, and the core polls every 100 ms.
    let told = (harness.now - begun).as_millis();
    assert!((50 + 1000 + 200..=50 + 1000 + 300).contains(&told), "{told} ms");
}

#[test]
fn engine_panic_stops_the_group_and_fails_pending_calls() {
    let (script, mut harness) = open();
    let call = harness.propose(frame(1, 1, "a"), LONG);
    script.with(|script| script.panics = true);
    harness.core.input(Input::Timer(TimerId(1)));
    harness.turn();
    let (answered, answer) = harness.proposed.pop().expect("an answer");
    assert_eq!(answered, call);
    let error = answer.unwrap_err().to_string();
    assert!(error.contains("a panic at index") && !error.contains("the script says so"), "{error}");
    assert_eq!(harness.core.fault_kind(), Some(quorate_host_core::FaultKind::Panic));
}

#[test]
fn a_node_that_may_not_propose_sleeps_although_something_is_due() {
    let (script, mut harness) = open();
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    harness.propose(frame(1, 1, "alarm"), LONG);
    let batch = script.take(&mut harness);
    script.deliver(&mut harness, batch);
    harness.pass(1000);
    harness.turn();
    let wake = harness.core.wake_at(harness.now);
    assert!(
        wake.is_none_or(|wake| wake > harness.now),
        "it would spin: {wake:?} at {:?}",
        harness.now
    );
    script.with(|script| script.wants = true);
    assert_eq!(harness.core.wake_at(harness.now), Some(harness.now));
}

/// With volatile writes, the core settles the engine a second time to report them as durable.
#[test]
fn output_after_an_engine_fault_is_ignored_with_volatile_writes() {
    let mut config = config();
    config.volatile = true;
    let (script, mut harness) = open_with(config);
    script.with(|script| script.faults = true);
    harness.core.turn(harness.now, &mut harness.effects);
    assert_eq!(harness.core.faulted(), Some("the script says so"));
    assert_eq!(harness.core.fault_kind(), Some(quorate_host_core::FaultKind::Other));
    assert!(harness.effects.writes.is_empty(), "{:?}", harness.effects.writes);
}
