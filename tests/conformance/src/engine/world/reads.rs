//! Issuing linearizable reads and checking their answers.

use quorate_driver_api::{Input, ReadAnswer, ReadId};

use super::World;
use super::node::{Read, Reading};
use crate::engine::factory::EngineFactory;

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
