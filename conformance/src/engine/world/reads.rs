//! Issuing linearizable reads and checking their answers.

use quorate_engine::engine::{Input, ReadAnswer, ReadId};
use quorate_storage::Body;

use super::World;
use super::node::{Offered, Read, Reading};
use crate::engine::factory::EngineFactory;
use crate::harness::batch;

/// The ids of a host do not fit in 32 bits, so those of the suite do not either.
const READ_ID_BASE: u64 = 1 << 61;

impl<F: EngineFactory> World<'_, F> {
    pub(super) fn request_read(&mut self, read: usize) {
        let Read { node, generation, .. } = self.reads[read];
        if !self.is_current(node, generation) {
            self.reads[read].stage = Reading::Over;
            return;
        }
        self.read_requests += 1;
        let id = ReadId(READ_ID_BASE + self.read_requests);
        self.reads[read].asked = Some((id, self.now));
        self.inject(node, Input::Read(id));
    }

    pub(super) fn answered(&mut self, node: usize, id: ReadId, answer: ReadAnswer) {
        if id.0 <= READ_ID_BASE || id.0 > READ_ID_BASE + self.read_requests {
            self.violation(
                node,
                format_args!("a read answer must match a request, but {id:?} was never requested"),
            );
        }
        // Ignore late answers to earlier attempts of a read.
        let asked = |read: &Read| read.node == node && read.asked.is_some_and(|(at, _)| at == id);
        let Some(read_index) = self.reads.iter().position(asked) else { return };
        let Read { floor, stage, .. } = self.reads[read_index];
        if stage != Reading::Asked {
            return;
        }
        match answer {
            ReadAnswer::At(index) if index < floor => self.violation(
                node,
                format_args!(
                    "a read sees all entries delivered anywhere before it began (up to {floor}), \
                     but it was answered at {index}"
                ),
            ),
            ReadAnswer::At(index) => self.reads[read_index].stage = Reading::Waits(index),
            #[expect(deprecated, reason = "engines may still give this answer")]
            ReadAnswer::ThroughLog => {
                let number = self.payloads.len();
                let text = format!("{}, seed {}, marker {number}", self.case, self.seed);
                let body = Body::Frames(batch(text));
                let idle_since = Some(self.now);
                self.payloads.push(Offered { home: node, body, idle_since, done: false });
                self.reads[read_index].stage = Reading::Through(number);
            }
            ReadAnswer::Retry => {}
        }
    }

    pub(super) fn serve_reads(&mut self, node: usize) {
        let applied = self.nodes[node].running().applied.index;
        for read in self.reads.iter_mut().filter(|read| read.node == node) {
            if matches!(read.stage, Reading::Waits(index) if index <= applied) {
                read.stage = Reading::Over;
            }
        }
    }
}
