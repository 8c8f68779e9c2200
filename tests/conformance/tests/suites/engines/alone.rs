//! A single-node engine.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_conformance::EngineFactory;
use quorate_driver_api::{
    Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus, Input, LogWrite, Now, Opening,
    Output, Placed, ReadAnswer, ReadId,
};
use quorate_replicator::{AdminError, Capabilities, NodeId, Role, Tolerance};
use quorate_storage::{Body, Entry, Index, Record, Seq, Tag};

/// A fault that can be planted in the single-node engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// Deliveries do not wait for their entry to be durable.
    DeliversBeforeDurable,
    /// Deliveries wait for a write that does not exist.
    WaitsForNoWrite,
    /// Two deliveries of one turn are swapped.
    DeliversOutOfOrder,
    /// Every fifth index is not delivered.
    SkipsAnIndex,
    /// Every fourth proposal reuses the previous write's sequence number.
    ReusesSeqs,
    /// After a restart, one index is left out.
    GapAfterRestart,
    /// After a restart, the last entry is not delivered again.
    ForgetsTheLastAtOpen,
    /// After a restart, entries that the checkpoint covers are delivered again.
    DeliversBelowTheCheckpoint,
    /// After a restart, recovered deliveries wait for a new write.
    WaitsAtOpen,
    /// The engine stores entries outside the log, and recovers even those that were not durable.
    DeliversUndurableAtOpen,
    /// The engine trims up to the checkpoint, ignoring `trim_below`.
    TrimsTooMuch,
    /// The engine trims after every eighth entry, without a checkpoint.
    TrimsUnasked,
    /// The seventh proposal is dropped.
    LosesAProposal,
    /// A refused proposal is returned with a different body.
    AltersRefusedBatch,
    /// The engine releases proposals that it never placed.
    ReleasesAnything,
    /// Reads are answered with a stale index.
    ReadsTooLow,
    /// Reads are never answered.
    NeverAnswersReads,
    /// The engine delivers a fabricated batch.
    InventsABatch,
    /// The engine panics when it receives a message.
    PanicsAtMessages,
    /// The engine faults on an unknown timer.
    FaultsAtTimers,
    /// Admin requests are never answered.
    IgnoresAdminRequests,
    /// Admin requests are answered twice.
    AnswersAdminRequestsTwice,
    /// The engine stops accepting batches after an admin request.
    StopsWhenAsked,
    /// The engine stops accepting batches after a long idle period.
    FallsAsleep,
    /// The status reports a decided index below the delivered one.
    StatusTooLow,
    /// Entry heads contain a number that the seed does not determine.
    DrawsRandomness,
    /// The engine reports `Demand::Here` with zero batches.
    DemandsZeroBatches,
    /// The engine fails to reopen its own log.
    RefusesItsLog,
}

#[derive(Clone, Debug)]
pub(crate) struct Factory(pub(crate) Fault);

impl EngineFactory for Factory {
    type Driver = Driver;

    fn nodes(&self) -> usize {
        1
    }

    fn driver(&self) -> Driver {
        Driver { fault: self.0, outside_log: Arc::default() }
    }

    fn seeds(&self) -> u64 {
        5
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(10)
    }
}

/// A source of nondeterminism: this counter is not reset between runs.
static ENTROPY: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
pub(crate) struct Driver {
    fault: Fault,
    /// Entries stored outside the log, which survive every crash.
    outside_log: Arc<std::sync::Mutex<Vec<Entry>>>,
}

impl EngineDriver for Driver {
    const NAME: &'static str = "alone";
    const CAPABILITIES: Capabilities = Capabilities::new(Tolerance::SingleNode, &[]);
    type Config = ();

    fn open(&self, (): &(), opening: Opening, out: &mut Output) -> Result<Box<dyn Engine>, String> {
        let fault = self.fault;
        let mut last = opening.checkpoint.map_or(0, |checkpoint| checkpoint.index);
        let mut entries = opening.log.entries;
        if fault == Fault::RefusesItsLog && !entries.is_empty() {
            return Err("the log is not empty".into());
        }
        if fault == Fault::DeliversUndurableAtOpen {
            entries = self.outside_log.lock().unwrap().clone();
        }
        if fault != Fault::DeliversBelowTheCheckpoint {
            entries.retain(|entry| entry.index > last);
        }
        if fault == Fault::GapAfterRestart && entries.len() > 2 {
            entries.remove(1);
        }
        if fault == Fault::ForgetsTheLastAtOpen {
            entries.pop();
        }
        for entry in entries {
            last = entry.index;
            let after = u64::from(fault == Fault::WaitsAtOpen);
            out.deliveries.push(delivery(after, entry));
        }
        Ok(Box::new(Alone {
            fault,
            outside_log: Arc::clone(&self.outside_log),
            node: opening.node,
            last_placed: last,
            decided: last,
            in_flight: VecDeque::new(),
            proposals: 0,
            asleep_at: Duration::MAX,
            stopped: false,
            seqs: 0,
        }))
    }
}

const fn delivery(after: Seq, entry: Entry) -> Delivery {
    Delivery { after, what: Deliver::Batch { entry, mark: Bytes::new(), proof: Bytes::new() } }
}

#[derive(Debug)]
struct Alone {
    fault: Fault,
    outside_log: Arc<std::sync::Mutex<Vec<Entry>>>,
    node: NodeId,
    last_placed: Index,
    decided: Index,
    in_flight: VecDeque<(Seq, Index)>,
    proposals: u64,
    asleep_at: Now,
    stopped: bool,
    seqs: Seq,
}

const WINDOW: usize = 3;

impl Alone {
    fn write(&mut self, flush: bool, record: Record, out: &mut Output) -> Seq {
        if self.fault != Fault::ReusesSeqs {
            return out.write(flush, record);
        }
        self.seqs += u64::from(self.seqs == 0 || !self.proposals.is_multiple_of(4));
        out.writes.push(LogWrite { seq: self.seqs, flush, record });
        self.seqs
    }
}

impl Engine for Alone {
    fn step(&mut self, _: Now, input: Input, out: &mut Output) {
        match (input, self.fault) {
            (Input::Durable(seq), _) => {
                while let Some((put, index)) = self.in_flight.front().copied()
                    && put <= seq
                {
                    self.in_flight.pop_front();
                    self.decided = index;
                }
            }
            (Input::Read(_), Fault::NeverAnswersReads) => {}
            (Input::Read(id), Fault::ReadsTooLow) => {
                out.reads.push((id, ReadAnswer::At(self.decided.saturating_sub(3))));
            }
            (Input::Read(ReadId(id)), _) => {
                out.reads.push((ReadId(id), ReadAnswer::At(self.decided)));
            }
            (Input::Checkpointed { index, .. }, Fault::TrimsTooMuch) => {
                self.write(false, Record::Trim { below: index + 1 }, out);
            }
            (Input::Checkpointed { trim_below, .. }, _) => {
                self.write(false, Record::Trim { below: trim_below }, out);
            }
            (Input::Applied { index, .. }, Fault::TrimsUnasked) if index % 8 == 0 => {
                self.write(false, Record::Trim { below: index }, out);
            }
            (Input::Message { message, .. }, Fault::PanicsAtMessages) => {
                panic!("{:?} is no message", message.head);
            }
            (Input::Timer(id), Fault::FaultsAtTimers) => out.fault = Some(format!("no {id:?}")),
            (Input::Admin { .. }, Fault::IgnoresAdminRequests) => {}
            (Input::Admin { ticket, .. }, fault) => {
                self.stopped |= fault == Fault::StopsWhenAsked;
                let answer = || Err(AdminError::Unsupported { driver: "alone".into() });
                out.admin.push((ticket, answer()));
                if fault == Fault::AnswersAdminRequestsTwice {
                    out.admin.push((ticket, answer()));
                }
            }
            _ => {}
        }
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        self.proposals += 1;
        if self.fault == Fault::AltersRefusedBatch && self.proposals == 3 {
            return Err(Body::Empty);
        }
        self.asleep_at = now + Duration::from_secs(10);
        self.last_placed += 1;
        let (index, tag) = (self.last_placed, Tag::ZERO);
        let placed = Placed { index, tag };
        if self.fault == Fault::LosesAProposal && self.proposals == 7 {
            self.last_placed -= 1;
            return Ok(Placed { index: index + 1000, tag });
        }
        let head = match self.fault {
            Fault::DrawsRandomness => {
                Bytes::from(ENTROPY.fetch_add(1, Ordering::Relaxed).to_string())
            }
            _ => Bytes::new(),
        };
        let body = match self.fault {
            Fault::InventsABatch if self.proposals == 4 => Body::Frames("mine".into()),
            _ => batch,
        };
        let entry = Entry { index, tag, head, body };
        self.outside_log.lock().unwrap().push(entry.clone());
        let put = self.write(true, Record::Put(entry.clone()), out);
        let after = match self.fault {
            Fault::DeliversBeforeDurable => 0,
            Fault::WaitsForNoWrite => put + 1,
            _ => put,
        };
        if self.fault != Fault::SkipsAnIndex || index % 5 != 0 {
            out.deliveries.push(delivery(after, entry));
        }
        self.in_flight.push_back((put, index));
        if self.fault == Fault::ReleasesAnything {
            out.released.push(Placed { index: index + 1, tag });
        }
        Ok(placed)
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        if self.fault == Fault::DeliversOutOfOrder && out.deliveries.len() > 1 {
            out.deliveries.swap(0, 1);
        }
        if now > self.asleep_at && self.fault == Fault::FallsAsleep {
            self.stopped = true;
        }
    }

    fn demand(&self) -> Demand {
        let free = WINDOW.saturating_sub(self.in_flight.len());
        if self.stopped || free == 0 && self.fault != Fault::DemandsZeroBatches {
            return Demand::Nowhere;
        }
        Demand::here(u32::try_from(free).unwrap())
    }

    fn status(&self) -> EngineStatus {
        let decided = match self.fault {
            Fault::StatusTooLow => self.decided.saturating_sub(1),
            _ => self.decided,
        };
        EngineStatus {
            proposer: Some(self.node),
            decided,
            members: vec![self.node],
            ..EngineStatus::new(Role::Leader)
        }
    }
}
