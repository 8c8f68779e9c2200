//! One engine, with the disk and the queues that its host would keep.

mod rules;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_driver_api::{
    Checkpointed, Deliver, Delivery, Engine, EngineDriver, Input, Now, Opening, Outgoing, Output,
    TimerId,
};
use quorate_replicator::support::panic_message;
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{Entry, Index, Seq};

use super::log_model::LogModel;

/// A node. Everything except `running` survives a crash.
///
/// A method that returns an [`Input`] has changed only the host's side. The caller passes that
/// input to [`step`](Self::step).
#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    /// The id of the data directory.
    pub incarnation: [u8; 16],
    pub log: LogModel,
    pub checkpoints: BTreeMap<Index, Checkpointed>,
    pub running: Option<Running>,
    /// The snapshots that are received but not installed.
    staged: BTreeMap<Index, Checkpointed>,
    /// The test and its seed, for the report of a violation.
    case: (&'static str, u64),
    /// The time of the last call into the engine.
    now: Now,
}

/// The state that a crash destroys.
#[derive(Debug)]
pub struct Running {
    pub engine: Box<dyn Engine>,
    pub out: Output,
    /// The last write that is durable.
    pub durable: Seq,
    pub deliveries: VecDeque<Delivery>,
    /// The index of the newest delivery that the engine has emitted.
    pub last_emitted: Index,
    /// The state after the last applied delivery, as a checkpoint would store it.
    pub applied: Checkpointed,
    /// When each timer is due.
    pub timers: BTreeMap<TimerId, Now>,
    /// The engine may trim the entries below this index.
    pub trim_below: Index,
    written: Seq,
    sends: Vec<Outgoing>,
    checks: Vec<(u64, Entry)>,
    has_faulted: bool,
    /// Whether batches are discarded until the engine emits an install.
    awaits_snapshot: bool,
}

impl Node {
    /// Creates a stopped node with an empty disk.
    pub fn new(number: u64, case: &'static str, seed: u64) -> Self {
        Self {
            id: NodeId::new(number),
            incarnation: [u8::try_from(number).expect("there are few nodes"); 16],
            log: LogModel::new(),
            checkpoints: BTreeMap::new(),
            running: None,
            staged: BTreeMap::new(),
            case: (case, seed),
            now: Now::ZERO,
        }
    }

    /// Opens the engine on the durable state. Returns the last index that it delivers again.
    pub fn start<D: EngineDriver>(
        &mut self,
        now: Now,
        (driver, config): (&D, &D::Config),
        founders: &[NodeId],
        seed: u64,
    ) -> Index {
        self.crash(0);
        self.now = now;
        if let Some(staged) = self.staged.remove(&self.log.durable.first.saturating_sub(1)) {
            // The node crashed after it had accepted the snapshot. Finish the install (R5).
            self.checkpoints.insert(staged.index, staged);
        }
        self.staged.clear();
        let checkpoint = self.checkpoints.values().next_back().cloned();
        let opening = Opening {
            group: GroupId::new(0),
            node: self.id,
            members: founders.to_vec(),
            incarnation: self.incarnation,
            seed,
            checkpoint: checkpoint.clone(),
            log: self.log.durable.clone(),
        };
        let mut out = Output::default();
        let opened = catch_unwind(AssertUnwindSafe(|| driver.open(config, opening, &mut out)));
        let engine = match opened {
            Ok(Ok(engine)) => engine,
            Ok(Err(problem)) => {
                self.violation(format_args!("R7: an engine reopens its own log; got: {problem}"))
            }
            Err(panic) => self.violation(format_args!(
                "no input makes an engine panic, at open: {}",
                panic_message(&*panic)
            )),
        };
        let applied =
            checkpoint.unwrap_or(Checkpointed { index: 0, mark: Bytes::new(), state: [0; 32] });
        let last = self.check_opening(applied.index, &out);
        self.running = Some(Running {
            engine,
            out,
            durable: 0,
            deliveries: VecDeque::new(),
            last_emitted: applied.index,
            applied,
            timers: BTreeMap::new(),
            trim_below: 0,
            written: 0,
            sends: Vec::new(),
            checks: Vec::new(),
            has_faulted: false,
            awaits_snapshot: false,
        });
        last
    }

    /// Reports to an engine that was just opened that the state is lost.
    pub(crate) fn request_snapshot(&mut self, now: Now) -> Result<(), String> {
        self.call(now, |engine, _| engine.request_snapshot()).expect("the node is running")?;
        let running = self.running_mut();
        running.awaits_snapshot = true;
        // The snapshot may have the index of the checkpoint.
        running.last_emitted = running.last_emitted.saturating_sub(1);
        Ok(())
    }

    /// Cuts the power. The durable writes and the first `kept` of the others survive.
    pub fn crash(&mut self, kept: usize) {
        self.running = None;
        self.log.crash(kept);
    }

    /// Stops the node, and gives it an empty data directory with a new id.
    pub fn lose_disk(&mut self) {
        (self.running, self.log) = (None, LogModel::new());
        self.checkpoints.clear();
        self.staged.clear();
        self.incarnation[15] ^= 0x80;
        self.incarnation[0] = self.incarnation[0].wrapping_add(16);
    }

    /// Returns the volatile state of a node that must be running.
    #[track_caller]
    pub fn running(&self) -> &Running {
        self.running.as_ref().expect("the node is running")
    }

    #[track_caller]
    fn running_mut(&mut self) -> &mut Running {
        self.running.as_mut().expect("the node is running")
    }

    /// Calls into the engine, if it is running, and reports a panic as a violation.
    pub fn call<T>(
        &mut self,
        now: Now,
        call: impl FnOnce(&mut dyn Engine, &mut Output) -> T,
    ) -> Option<T> {
        self.now = now;
        let Running { engine, out, .. } = self.running.as_mut()?;
        match catch_unwind(AssertUnwindSafe(|| call(&mut **engine, out))) {
            Ok(answer) => Some(answer),
            Err(panic) => self.violation(format_args!(
                "no input makes an engine panic: {}",
                panic_message(&*panic)
            )),
        }
    }

    pub fn step(&mut self, now: Now, input: Input) {
        self.call(now, |engine, out| engine.step(now, input, out));
    }

    /// Ends a turn of the engine. Returns whether the node is running.
    pub fn settle(&mut self, now: Now) -> bool {
        self.call(now, |engine, out| engine.settle(now, out)).is_some()
    }

    /// Checks the engine's output, sets its timers, and queues its writes, sends, deliveries and
    /// checks. Returns the other requests, and a copy of the writes and timers.
    pub fn drain(&mut self) -> Output {
        let now = self.now;
        let running = self.running_mut();
        let (out, mut rest) = (&mut running.out, Output::default());
        (rest.writes, rest.timers) = (take(&mut out.writes), take(&mut out.timers));
        (rest.fetches, rest.reads) = (take(&mut out.fetches), take(&mut out.reads));
        (rest.snapshots, rest.released) = (take(&mut out.snapshots), take(&mut out.released));
        (rest.members, rest.admin) = (take(&mut out.members), take(&mut out.admin));
        (rest.clock, rest.seal, rest.fault) = (out.clock, out.seal, out.fault.take());
        let (sends, deliveries) = (take(&mut out.sends), take(&mut out.deliveries));
        running.checks.append(&mut out.checks);
        out.shrink();
        running.has_faulted |= rest.fault.is_some();
        if running.has_faulted {
            return rest;
        }
        for (id, after) in &rest.timers {
            match after {
                Some(after) => running.timers.insert(*id, now + *after),
                None => running.timers.remove(id),
            };
        }
        rest.writes.iter().for_each(|write| self.queue_write(write.clone()));
        sends.into_iter().for_each(|send| self.queue_send(send));
        deliveries.into_iter().for_each(|delivery| self.queue_delivery(delivery));
        rest
    }

    /// Makes the pending writes up to `seq` durable. Returns `None` if there are none.
    pub fn flush(&mut self, seq: Seq) -> Option<Input> {
        let running = self.running.as_mut()?;
        running.durable = Some(seq.min(running.written)).filter(|seq| *seq > running.durable)?;
        self.log.sync(running.durable);
        Some(Input::Durable(running.durable))
    }

    /// Removes the sends whose write is durable.
    pub fn take_sends(&mut self) -> Vec<Outgoing> {
        let Running { sends, durable, .. } = self.running_mut();
        sends.extract_if(.., |send| send.after <= *durable).collect()
    }

    /// Returns whether there is a delivery whose write is durable.
    pub fn can_apply(&self) -> bool {
        let Running { deliveries, durable, .. } = self.running();
        deliveries.front().is_some_and(|next| next.after <= *durable)
    }

    /// Applies the next delivery, if its write is durable.
    pub fn apply(&mut self) -> Option<(Deliver, Input)> {
        let Running { deliveries, durable, applied, .. } = self.running_mut();
        let Delivery { what, .. } = deliveries.pop_front_if(|next| next.after <= *durable)?;
        let (index, mark, state) = match &what {
            Deliver::Batch { entry, mark, .. } => {
                let history = [&applied.state[..], &entry.index.to_le_bytes(), &entry.tag.0];
                (entry.index, mark.clone(), *blake3::hash(&history.concat()).as_bytes())
            }
            Deliver::Install { index, mark } => (*index, mark.clone(), self.install(*index).state),
        };
        self.running_mut().applied = Checkpointed { index, mark, state };
        Some((what, Input::Applied { index, state }))
    }

    /// Returns whether the engine waits for a verdict that the host can give now (R10).
    pub fn can_check(&self) -> bool {
        let Running { checks, applied, .. } = self.running();
        checks.iter().any(|(_, entry)| entry.index <= applied.index + 1)
    }

    /// Removes the requests for those verdicts: the ticket, and the candidate unless its index is
    /// already applied.
    pub fn take_checks(&mut self) -> Vec<(u64, Option<Entry>)> {
        let Running { checks, applied, .. } = self.running_mut();
        let next = applied.index + 1;
        let due = checks.extract_if(.., |(_, entry)| entry.index <= next);
        due.map(|(ticket, entry)| (ticket, (entry.index == next).then_some(entry))).collect()
    }

    /// Stores the applied state, and lets the engine trim its log below `trim_below`.
    pub fn checkpoint(&mut self, trim_below: Index) -> Input {
        let running = self.running_mut();
        running.trim_below = running.trim_below.max(trim_below);
        let checkpoint = running.applied.clone();
        self.checkpoints.insert(checkpoint.index, checkpoint.clone());
        let Checkpointed { index, mark, state } = checkpoint;
        Input::Checkpointed { index, mark, state, trim_below }
    }

    /// Stores a snapshot from another node. Equal histories have equal seals.
    pub fn stage(&mut self, from: NodeId, snapshot: Checkpointed, head: Bytes) -> Input {
        self.staged.insert(snapshot.index, snapshot.clone());
        let Checkpointed { index, mark, state } = snapshot;
        Input::SnapshotStaged { from, index, mark, seal: Some(state), head }
    }

    /// Panics with a violated clause of the contract.
    pub fn violation(&self, clause: impl fmt::Display) -> ! {
        self.violation_at(self.now, clause)
    }

    pub(crate) fn violation_at(&self, now: Now, clause: impl fmt::Display) -> ! {
        let ((case, seed), number) = (self.case, self.id.number());
        panic!("{case}: {clause} (node {number}, seed {seed}, virtual time {now:?})");
    }
}
