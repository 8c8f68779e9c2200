//! Taking over the state that another driver has decided.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_engine::engine::{
    Checkpointed, Deliver, Demand, Engine, EngineDriver, Inherited, Input, Now, Opening, Output,
    TimerId,
};
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{Entry, Index, Record, Recovered};

use super::batch::batch;
use super::factory::EngineFactory;

/// The last index that the previous driver decided.
const LAST: Index = 7;

const NODE: NodeId = NodeId::new(1);

/// The number of batches to decide after each start.
const BATCHES: Index = 5;

/// A driver that inherits a state founds a single-node group on it.
///
/// The engine delivers no earlier entries, decides from the next index on, and recovers its
/// decisions after a restart. It then reports that it knows all decided entries. A driver that does
/// not support inheriting must refuse with a reason.
pub fn inherited_state_continues_on_a_single_node<F: EngineFactory>(factory: &F) {
    for seed in 0..factory.seeds() {
        let context = format!("inherited_state_continues_on_a_single_node: (seed {seed})");
        let inherited = Inherited {
            group: GroupId::new(0),
            node: NODE,
            incarnation: [9; 16],
            index: LAST,
            state: [3; 32],
        };
        let (driver, config) = (factory.driver(), factory.config());
        let founding = match driver.inherit(&config, &inherited) {
            Ok(founding) => founding,
            Err(text) => {
                assert!(!text.is_empty(), "{context} a refusal must give a reason");
                return;
            }
        };
        let mut log = Recovered {
            first: LAST + 1,
            reset: Some(LAST),
            state: founding.state,
            ..Recovered::default()
        };
        let checkpoint = Checkpointed { index: LAST, mark: founding.mark, state: inherited.state };
        let mut delivered = LAST;
        for _ in 0..2 {
            let opening = Opening {
                group: GroupId::new(0),
                node: NODE,
                members: vec![NODE],
                incarnation: inherited.incarnation,
                seed,
                checkpoint: Some(checkpoint.clone()),
                log: log.clone(),
            };
            let mut out = Output::default();
            let engine = driver.open(&config, opening, &mut out);
            let engine =
                engine.unwrap_or_else(|text| panic!("{context} the engine must open: {text}"));
            let mut alone = Alone {
                engine,
                out,
                now: Now::ZERO,
                log,
                next: LAST + 1,
                context: &context,
                timers: BTreeMap::new(),
            };
            alone.decide(delivered, factory.patience());
            delivered += BATCHES;
            let status = alone.engine.status();
            assert_eq!(status.members, [NODE], "{context} the node must be the only voter");
            let knows = alone.engine.knows_all();
            assert!(knows.is_ok(), "{context} the engine must know all decided entries: {knows:?}");
            log = alone.log;
        }
    }
}

/// A shell for a single engine, whose writes become durable immediately.
struct Alone<'a> {
    engine: Box<dyn Engine>,
    out: Output,
    now: Now,
    log: Recovered,
    /// The next index that is to be delivered.
    next: Index,
    timers: BTreeMap<TimerId, Now>,
    context: &'a str,
}

impl Alone<'_> {
    /// Decides `BATCHES` more batches after `before`, the last index delivered before this start.
    fn decide(&mut self, before: Index, patience: Duration) {
        self.turn();
        assert!(self.next > before, "{} decided entries must be delivered again", self.context);
        let mut placed = Vec::new();
        let mut left = BATCHES;
        while left > 0 {
            if matches!(self.engine.demand(), Demand::Here { .. }) {
                let body = batch(format!("{before} {left}"));
                if let Ok(at) = self.engine.propose(self.now, body, &mut self.out) {
                    placed.push(at.index);
                    left -= 1;
                }
                self.turn();
                continue;
            }
            let next = self.timers.iter().min_by_key(|(_, at)| **at).map(|(id, at)| (*id, *at));
            let Some((timer, at)) = next.filter(|(_, at)| *at <= patience) else {
                panic!("{} the engine must demand a batch within {patience:?}", self.context);
            };
            self.timers.remove(&timer);
            self.now = at;
            self.engine.step(self.now, Input::Timer(timer), &mut self.out);
            self.turn();
        }
        let last = placed.last().copied().unwrap_or_default();
        assert!(self.next > last, "{} proposed batches must be delivered", self.context);
    }

    /// Runs the engine until it produces no more writes or deliveries.
    fn turn(&mut self) {
        loop {
            self.engine.settle(self.now, &mut self.out);
            let fault = self.out.fault.take();
            assert_eq!(fault, None, "{} the engine must not fault", self.context);
            for (timer, after) in self.out.timers.drain(..) {
                match after {
                    Some(after) => self.timers.insert(timer, self.now + after),
                    None => self.timers.remove(&timer),
                };
            }
            let (writes, deliveries) =
                (std::mem::take(&mut self.out.writes), std::mem::take(&mut self.out.deliveries));
            if writes.is_empty() && deliveries.is_empty() {
                return;
            }
            let durable = writes.last().map(|write| write.seq);
            for write in writes {
                self.write(write.record);
            }
            if let Some(seq) = durable {
                self.engine.step(self.now, Input::Durable(seq), &mut self.out);
            }
            for delivery in deliveries {
                let Deliver::Batch { entry: Entry { index, .. }, .. } = delivery.what else {
                    panic!(
                        "{} the engine installed a snapshot that it never received",
                        self.context
                    );
                };
                assert_eq!(index, self.next, "{} deliveries must be consecutive", self.context);
                self.next += 1;
                let applied = Input::Applied { index, state: [0; 32] };
                self.engine.step(self.now, applied, &mut self.out);
            }
        }
    }

    fn write(&mut self, record: Record) {
        match record {
            Record::Put(entry) => self.log.entries.push(entry),
            Record::Decide { index, tag, proof } => self.log.decided.push((index, tag, proof)),
            Record::State(state) => self.log.state = Some(state),
            Record::Note { index, note } => self.log.notes.push((index, note)),
            Record::Cut { from } => self.log.entries.retain(|entry| entry.index < from),
            other => {
                panic!("{} unexpected record without a new checkpoint: {other:?}", self.context)
            }
        }
    }
}
