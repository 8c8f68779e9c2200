//! Pending log writes of all groups of a node.
//!
//! The log accepts all writes of a submission or none. It refuses them while its queue or the disk
//! is full. Refused writes are resubmitted before any newer write of the same group.

use std::collections::VecDeque;

use quorate_driver_api::LogWrite;
use quorate_replicator::GroupId;
use quorate_storage::{LogError, Record, Seq};

/// Pending log writes of all groups of a node, bounded by the engines' windows.
#[derive(Debug)]
pub struct Backlog {
    groups: Vec<VecDeque<LogWrite>>,
    /// Groups with pending writes, longest-waiting first.
    waiting: VecDeque<usize>,
    disk_full: bool,
}

impl Backlog {
    /// Creates an empty backlog for `groups` groups.
    pub fn new(groups: usize) -> Self {
        let groups = (0..groups).map(|_| VecDeque::new()).collect();
        Self { groups, waiting: VecDeque::new(), disk_full: false }
    }

    /// Appends writes to a group's queue.
    pub fn push(&mut self, group: usize, writes: impl IntoIterator<Item = LogWrite>) {
        let backlog = &mut self.groups[group];
        let had_none = backlog.is_empty();
        backlog.extend(writes);
        if had_none && !backlog.is_empty() {
            self.waiting.push_back(group);
        }
    }

    /// Submits as many pending writes as the log accepts.
    ///
    /// While the log is overloaded, no group overtakes the longest-waiting one. Otherwise a group
    /// with large writes would starve. When the disk is full, other groups may go first, because
    /// their writes may free space.
    ///
    /// # Errors
    ///
    /// The log has failed.
    pub fn give(
        &mut self,
        mut submit: impl FnMut(GroupId, Vec<(Seq, bool, Record)>) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        self.disk_full = false;
        let mut next = 0;
        while let Some(group) = self.waiting.get(next).copied() {
            let backlog = &mut self.groups[group];
            let writes = backlog.iter().map(|it| (it.seq, it.flush, it.record.clone())).collect();
            let number = u32::try_from(group).expect("group numbers fit in 32 bits");
            match submit(GroupId::new(number), writes) {
                Ok(()) => {
                    backlog.clear();
                    self.waiting.remove(next);
                }
                Err(LogError::Full) => (self.disk_full, next) = (true, next + 1),
                // The log accepts these writes once its queued ones are durable.
                Err(LogError::Overloaded { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns whether no writes are pending.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns whether the last attempt to submit writes found the disk full.
    pub const fn is_disk_full(&self) -> bool {
        self.disk_full
    }

    /// Releases the spare memory of an idle group.
    pub fn rest(&mut self, group: usize) {
        self.groups[group].shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVERLOADED: LogError = LogError::Overloaded { queued: 1, max: 1 };

    fn write(seq: Seq) -> LogWrite {
        LogWrite { seq, flush: true, record: Record::State(bytes::Bytes::new()) }
    }

    /// Returns the writes accepted by a log that gives `answers`, one per submitted group.
    fn taken(backlog: &mut Backlog, answers: &[Result<(), LogError>]) -> Vec<(u32, Vec<Seq>)> {
        let (mut taken, mut answers) = (Vec::new(), answers.iter());
        let result = backlog.give(|group, writes| {
            let answer = answers.next().expect("too many submissions").clone();
            if answer.is_ok() {
                taken.push((group.number(), writes.iter().map(|(seq, ..)| *seq).collect()));
            }
            answer
        });
        result.unwrap();
        assert!(answers.next().is_none(), "too few submissions");
        taken
    }

    #[test]
    fn longest_waiting_group_is_never_overtaken() {
        let mut backlog = Backlog::new(2);
        backlog.push(1, [write(1)]);
        assert_eq!(taken(&mut backlog, &[Err(OVERLOADED)]), []);
        backlog.push(0, [write(1)]);
        backlog.push(1, [write(2)]);
        assert_eq!(taken(&mut backlog, &[Err(OVERLOADED)]), []);
        assert_eq!(taken(&mut backlog, &[Ok(()), Ok(())]), [(1, vec![1, 2]), (0, vec![1])]);
        assert!(backlog.is_empty());
    }

    #[test]
    fn other_groups_go_first_when_the_disk_is_full() {
        let mut backlog = Backlog::new(2);
        backlog.push(0, [write(1)]);
        backlog.push(1, [write(1)]);
        assert_eq!(taken(&mut backlog, &[Err(LogError::Full), Ok(())]), [(1, vec![1])]);
        assert!(backlog.is_disk_full() && !backlog.is_empty());
        assert_eq!(taken(&mut backlog, &[Ok(())]), [(0, vec![1])]);
        assert!(!backlog.is_disk_full() && backlog.is_empty());
    }
}
