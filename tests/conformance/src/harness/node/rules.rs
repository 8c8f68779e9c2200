//! The rules that an engine's output must follow, as far as one node can observe them.

use quorate_driver_api::{Checkpointed, Deliver, Delivery, LogWrite, Outgoing, Output};
use quorate_storage::{Index, Record, Seq};

use super::{Node, Running};

impl Node {
    /// Checks that opening delivers the batches decided after the checkpoint again, and returns the
    /// last index that it delivers.
    pub(super) fn check_opening(&self, checkpoint: Index, out: &Output) -> Index {
        let log = &self.log.durable;
        let mut last = checkpoint;
        for Delivery { after, what } in &out.deliveries {
            let Deliver::Batch { entry, .. } = what else { continue };
            let (index, tag) = (entry.index, entry.tag);
            if *after != 0 {
                self.violation(format_args!(
                    "R7: an entry delivered again at open has after = 0, but index {index} has \
                     {after}"
                ));
            }
            if !log.entries.contains(entry) {
                self.violation(format_args!(
                    "R7: only entries in the log are delivered again, but index {index} {tag:?} is \
                     not in the log"
                ));
            }
            last = last.max(index);
        }
        let mut decided = checkpoint;
        while log.decided.iter().any(|(index, ..)| *index == decided + 1) {
            decided += 1;
        }
        self.check_delivered_again(last, decided);
        for LogWrite { record, .. } in &out.writes {
            if let Record::Note { index, note } = record
                && log.notes.iter().any(|(at, known)| at == index && known == note)
            {
                self.violation(format_args!(
                    "R7: notes are never written again at open, but one at index {index} was"
                ));
            }
        }
        last
    }

    /// Checks that the `last` index that opening delivered reaches an index known to be `decided`.
    pub(crate) fn check_delivered_again(&self, last: Index, decided: Index) {
        if last < decided {
            self.violation(format_args!(
                "R7: every decided entry after the checkpoint is delivered again at open, but the \
                 last is {last} of {decided}"
            ));
        }
    }

    pub(super) fn queue_write(&mut self, write: LogWrite) {
        let Running { written, trim_below, .. } = *self.running();
        match write.record {
            _ if write.seq != written + 1 => self.violation(format_args!(
                "R1: write sequence numbers increase by one, but {} follows {written}",
                write.seq
            )),
            Record::Trim { below }
                if below > trim_below && !self.staged.contains_key(&(below - 1)) =>
            {
                self.violation(format_args!(
                    "R6: an engine trims only what a checkpoint allows (below {trim_below}), but \
                     it trimmed below {below}"
                ))
            }
            Record::Reset { index } if !self.staged.contains_key(&index) => {
                self.violation(format_args!(
                    "R5: a reset follows a staged snapshot, but none at {index} is staged"
                ))
            }
            Record::Reset { index } if self.log.durable.notes.iter().any(|(at, _)| *at > index) => {
                self.violation(format_args!(
                    "R5: a snapshot drops no later vote, but the reset at {index} drops notes"
                ))
            }
            _ => self.running_mut().written = write.seq,
        }
        self.log.write(write);
    }

    pub(super) fn queue_send(&mut self, send: Outgoing) {
        self.check_awaited_write("a send", send.after);
        self.running_mut().sends.push(send);
    }

    pub(super) fn queue_delivery(&mut self, delivery: Delivery) {
        self.check_awaited_write("a delivery", delivery.after);
        match delivery.what {
            Deliver::Batch { .. } if self.running().awaits_snapshot => return,
            _ => self.running_mut().awaits_snapshot = false,
        }
        let last = self.running().last_emitted;
        self.running_mut().last_emitted = match &delivery.what {
            Deliver::Batch { entry, .. } if entry.index == last + 1 => entry.index,
            Deliver::Batch { entry, .. } => self.violation(format_args!(
                "R2: deliveries are in index order, without gaps, but {} follows {last}",
                entry.index
            )),
            Deliver::Install { index, .. } if *index > last && self.staged.contains_key(index) => {
                *index
            }
            Deliver::Install { index, .. } => self.violation(format_args!(
                "R5: an install needs a staged snapshot after index {last}; got index {index}"
            )),
        };
        self.running_mut().deliveries.push_back(delivery);
    }

    fn check_awaited_write(&self, what: &str, after: Seq) {
        let written = self.running().written;
        if after > written {
            self.violation(format_args!(
                "R2: {what} waits for an existing write, but this one waits for {after} and the \
                 last write is {written}"
            ));
        }
    }

    /// Turns the staged snapshot at `index` into a checkpoint.
    pub(super) fn install(&mut self, index: Index) -> &Checkpointed {
        let Some(staged) = self.staged.remove(&index) else {
            self.violation(format_args!("R5: the snapshot at {index} is installed once"));
        };
        if self.log.durable.first <= index {
            self.violation(format_args!(
                "R5: an install waits until the reset at {index} is durable"
            ));
        }
        self.checkpoints.entry(index).insert_entry(staged).into_mut()
    }

    /// Returns the checkpoint that the engine wants to send as a snapshot.
    pub fn snapshot(&self, index: Index) -> Checkpointed {
        self.checkpoints.get(&index).cloned().unwrap_or_else(|| {
            self.violation(format_args!(
                "R6: a snapshot is a checkpoint that was stored, but none was at {index}"
            ))
        })
    }
}
