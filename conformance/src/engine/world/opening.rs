//! Starting and restarting a node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_engine::engine::{
    Checkpointed, Deliver, Delivery, EngineDriver, LogWrite, Opening, Output,
};
use quorate_engine::panic_message;
use quorate_replicator::GroupId;
use quorate_storage::{Index, Record};

use super::World;
use super::node::Running;
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    /// Opens a node from its durable state, unless it is already running.
    pub(in crate::engine) fn start(&mut self, node: usize) {
        if self.nodes[node].running.is_some() {
            return;
        }
        let (seed, members) = (self.random.u64(..), self.members.clone());
        let at = &mut self.nodes[node];
        if let Some(reset) = at.log.recovered().reset
            && let Some(staged) = at.staged.remove(&reset)
        {
            // The node crashed between the durable reset and the install. Finish the install (R5).
            at.checkpoints.insert(reset, staged);
        }
        at.staged.clear();
        let checkpoint = at.checkpoints.last_key_value().map(|(_, newest)| newest.clone());
        let log = at.log.recovered().clone();
        let opening = Opening {
            group: GroupId::new(0),
            node: at.id,
            members,
            incarnation: at.incarnation,
            seed,
            checkpoint: checkpoint.clone(),
            log: log.clone(),
        };
        let mut out = Output::default();
        let config = self.factory.config();
        let driver = &self.driver;
        let opened = catch_unwind(AssertUnwindSafe(|| driver.open(&config, opening, &mut out)));
        let engine = match opened {
            Ok(Ok(engine)) => engine,
            Ok(Err(problem)) => self
                .violation(node, format_args!("R7: an engine reopens its own log; got: {problem}")),
            Err(panic) => self.violation(
                node,
                format_args!("no input makes an engine panic, at open: {}", panic_message(&*panic)),
            ),
        };
        let applied = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        // The checkpoint may be a snapshot that was staged before the restart.
        self.holds_up_to(node, applied);
        self.check_opening(node, applied, &log, &out);
        let (mark, history) = checkpoint.map_or((Bytes::new(), [0; 32]), |known| {
            let Checkpointed { mark, state, .. } = known;
            (mark, state)
        });
        self.nodes[node].running = Some(Running {
            engine,
            out,
            written: 0,
            durable: 0,
            syncing: false,
            sends: Vec::new(),
            deliveries: VecDeque::new(),
            last_emitted: applied,
            applied,
            applying: false,
            mark,
            history,
            timers: BTreeMap::new(),
            checks: Vec::new(),
            placed: BTreeMap::new(),
            ever_placed: BTreeSet::new(),
            trim_below: 0,
            decided: 0,
        });
        // The new engine has not received any liveness notifications.
        self.reported_down.retain(|(reported, _)| *reported != node);
        self.missed(node);
        self.turn(node);
    }

    /// Checks that opening redelivers the batches decided after the checkpoint (rule R7).
    pub(super) fn check_opening(
        &self,
        node: usize,
        checkpoint: Index,
        log: &quorate_storage::Recovered,
        out: &Output,
    ) {
        let mut last = checkpoint;
        for Delivery { after, what } in &out.deliveries {
            let Deliver::Batch { entry, .. } = what else { continue };
            if *after != 0 {
                self.violation(
                    node,
                    format_args!(
                        "R7: an entry delivered again at open has after = 0, but index {} has \
                         {after}",
                        entry.index
                    ),
                );
            }
            if !log.entries.contains(entry) {
                self.violation(
                    node,
                    format_args!(
                        "R7: only entries in the log are delivered again, but index {} {:?} is \
                         not in the log",
                        entry.index, entry.tag
                    ),
                );
            }
            last = last.max(entry.index);
        }
        let mut must = checkpoint;
        while log.decided.iter().any(|(index, ..)| *index == must + 1) {
            must += 1;
        }
        if self.nodes.len() == 1 {
            // A single node has no peers, so it must recover every delivered entry from its log.
            must = must.max(self.last_delivered());
        }
        if last < must {
            self.violation(
                node,
                format_args!(
                    "R7: every decided entry after the checkpoint is delivered again at open, but \
                     the last is {last} of {must}"
                ),
            );
        }
        for LogWrite { record, .. } in &out.writes {
            if let Record::Note { index, note } = record
                && log.notes.iter().any(|(at, known)| at == index && known == note)
            {
                self.violation(
                    node,
                    format_args!(
                        "R7: notes are never written again at open, but one at index {index} was"
                    ),
                );
            }
        }
    }
}
