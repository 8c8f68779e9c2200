//! The bounded queue in front of a log.
//!
//! ```text
//!   submit --> LogQueue --take--> LogFeed --feed--> Log
//!                  ^                 |
//!                  +------note-------+  pending bytes and remaining space
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_replicator::GroupId;

use super::format::record_bytes;
use super::{Log, LogError, Pending, has_trim, room_for};
use crate::{Index, Record, Seq};

/// Writes of a group that were submitted together.
type Batch = (GroupId, Vec<(Seq, bool, Record)>);

/// A FIFO queue of writes for a log, bounded in bytes.
///
/// Like the log, it is driven by its caller. Each [`LogThread`](super::LogThread) has one.
#[derive(Debug)]
pub struct LogQueue {
    bytes_max: usize,
    block_bytes_max: usize,
    record_bytes_max: usize,
    segment_bytes: u64,
    batches: VecDeque<Batch>,
    /// The total size of the queued batches, in bytes.
    queued: usize,
    /// Bytes taken by the feed and not yet durable. [`LogFeed::note`] deducts blocked groups.
    taken: usize,
    /// The space left in the segments, if the disk is full.
    room: Option<u64>,
    /// Groups with writes in the feed that wait for space.
    blocked: Vec<GroupId>,
    /// Whether the backlog caused a refusal. It must then be flushed even if no write requests it.
    is_overloaded: bool,
}

impl LogQueue {
    /// Creates an empty queue for `log`.
    pub fn new(log: &Log) -> Self {
        Self {
            bytes_max: log.config.queue_bytes_max,
            block_bytes_max: log.config.block_bytes_max,
            record_bytes_max: log.record_bytes_max(),
            segment_bytes: log.config.segment_bytes,
            batches: VecDeque::new(),
            queued: 0,
            taken: 0,
            room: None,
            blocked: Vec::new(),
            is_overloaded: false,
        }
    }

    /// Queues writes of a group, in order.
    ///
    /// # Errors
    ///
    /// On error, no write is queued.
    ///
    /// - [`LogError::Overloaded`] if too many bytes are waiting.
    /// - [`LogError::Full`] if the disk is full, and these or earlier writes of the group do not
    ///   fit. Submissions with a trim or a reset are exempt.
    /// - [`LogError::TooLarge`] if a record is too large for a segment.
    pub fn submit(
        &mut self,
        group: GroupId,
        writes: Vec<(Seq, bool, Record)>,
    ) -> Result<(), LogError> {
        let mut bytes = 0;
        for (_, _, record) in &writes {
            let more = record_bytes(record);
            if more > self.record_bytes_max {
                return Err(LogError::TooLarge { bytes: more, max: self.record_bytes_max });
            }
            bytes += more;
        }
        let waiting = self.queued + self.taken;
        let needed = || room_for(waiting + bytes, &writes, self.segment_bytes);
        let lacks_room = || self.room.is_some_and(|room| needed() > room);
        // New writes of a blocked group could only wait, unless they free space with a trim.
        let makes_room = has_trim(&writes) || writes.iter().any(is_reset);
        if !makes_room && (self.blocked.contains(&group) || lacks_room()) {
            return Err(LogError::Full);
        }
        // An empty queue accepts a submission of any size, so that a small limit blocks nothing
        // forever. On a full disk, a trim is always accepted, because the backlog may depend on it.
        let is_awaited = makes_room && self.room.is_some();
        if waiting > 0 && waiting + bytes > self.bytes_max && !is_awaited {
            self.is_overloaded = true;
            return Err(LogError::Overloaded { queued: waiting, max: self.bytes_max });
        }
        self.queued += bytes;
        self.batches.push_back((group, writes));
        Ok(())
    }

    /// Whether the feed has taken all writes.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns whether the writer has no work.
    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && !self.is_overloaded
    }

    /// Returns whether the log commits the waiting writes even if none of them requests a flush.
    pub(super) fn is_pressing(&self) -> bool {
        self.room.is_some() || self.queued + self.taken >= self.block_bytes_max
    }

    /// Drops the writes that the feed has not taken.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
        self.queued = 0;
    }

    /// Records that the disk is no longer full.
    pub(super) fn clear_full(&mut self) {
        self.room = None;
        self.blocked.clear();
    }
}

/// The writer's end of a [`LogQueue`]. Holds dequeued writes until the log has space for them.
#[derive(Debug, Default)]
pub struct LogFeed {
    batches: VecDeque<Batch>,
    /// Whether the backlog caused a refusal.
    is_overloaded: bool,
}

impl LogFeed {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Takes all queued writes.
    pub fn take(&mut self, queue: &mut LogQueue) {
        queue.taken += std::mem::take(&mut queue.queued);
        self.batches.append(&mut queue.batches);
        self.is_overloaded |= std::mem::take(&mut queue.is_overloaded);
    }

    /// Passes the dequeued writes to the log. Returns `false` if some do not fit.
    ///
    /// Other groups overtake a group whose writes do not fit. Those writes wait in order, but a
    /// trim among them frees space immediately.
    ///
    /// # Errors
    ///
    /// [`LogError::Faulted`] if the log has stopped, or stops now because an engine left an index
    /// gap. Never [`LogError::Full`].
    pub fn feed(&mut self, log: &mut Log) -> Result<bool, LogError> {
        log.check()?;
        // Write trims first: their submissions may not fit until segments are released.
        if log.spares.ready().1 && log.in_flight.is_none() {
            self.advance_resets(log);
            log.release_segments(self.trims(log))?;
        }
        let mut blocked: Vec<Batch> = Vec::new();
        while let Some((group, mut writes)) = self.batches.pop_front() {
            if let Some(at) = blocked.iter().position(|(other, _)| *other == group) {
                let makes_room = has_trim(&writes);
                blocked[at].1.append(&mut writes);
                if !makes_room {
                    continue;
                }
                (_, writes) = blocked.remove(at);
            }
            match log.admit(group, &writes) {
                Ok(admitted) => log.enter(group, writes, admitted),
                Err(LogError::Full) => blocked.push((group, writes)),
                Err(error) => return Err(log.shared.fault(&error.to_string())),
            }
        }
        self.batches.extend(blocked);
        log.wants_flush |= std::mem::take(&mut self.is_overloaded) && log.has_pending();
        Ok(self.batches.is_empty())
    }

    /// Moves each waiting reset to the front of the log, and drops the records that it replaces.
    ///
    /// Those may never fit: an engine neither applies nor trims the log that it has discarded. The
    /// reset shares its block with the group's last state, so a crash keeps both or neither.
    fn advance_resets(&mut self, log: &mut Log) {
        let pending = log.pending.iter().map(|pending| (pending.group, pending.rest()));
        let taken = self.batches.iter().map(|(group, writes)| (*group, &writes[..]));
        let with_reset = pending.chain(taken).filter(|(_, writes)| writes.iter().any(is_reset));
        let groups = BTreeSet::from_iter(with_reset.map(|(group, _)| group));
        log.spares.lend(!groups.is_empty());
        let mut room = log.config.block_bytes_max.min(log.record_bytes_max());
        for group in groups {
            let pending = log.pending.iter().filter(|it| it.group == group).map(Pending::rest);
            let taken = self.batches.iter().filter(|it| it.0 == group).map(|it| &it.1[..]);
            let (pending_bytes, mut writes) =
                (pending.clone().map(bytes_of).sum::<usize>(), Vec::new());
            pending.chain(taken).for_each(|more| writes.extend_from_slice(more));
            let later = writes.split_off(writes.iter().rposition(is_reset).map_or(0, |at| at + 1));
            let Some(reset @ (.., Record::Reset { index })) = writes.pop() else { continue };
            let state = writes.into_iter().rfind(|it| matches!(it.2, Record::State(_)));
            let writes = Vec::from_iter(state.into_iter().chain([reset]));
            let Some(left) = room.checked_sub(bytes_of(&writes)) else { break };
            room = left;
            log.pending.retain(|pending| pending.group != group);
            log.pending_bytes = log.pending_bytes - pending_bytes + bytes_of(&writes);
            log.pending.push_front(Pending { group, writes, done: 0 });
            log.ends.insert(group, index + 1);
            self.batches.retain(|(other, _)| *other != group);
            self.batches.extend((!later.is_empty()).then_some((group, later)));
        }
    }

    /// Returns the waiting trim of each group. A trim may overtake any record except a reset: after
    /// a crash, the group would have neither its entries nor the snapshot that replaces them.
    fn trims(&self, log: &Log) -> BTreeMap<GroupId, Index> {
        let pending = log.pending.iter().map(|pending| (pending.group, pending.rest()));
        let taken = self.batches.iter().map(|(group, writes)| (*group, &writes[..]));
        let (mut trims, mut resets) = (BTreeMap::new(), BTreeSet::new());
        for (group, writes) in pending.chain(taken) {
            for (_, _, record) in writes {
                match *record {
                    Record::Trim { below } if !resets.contains(&group) => {
                        trims.insert(group, below);
                    }
                    Record::Reset { .. } => {
                        resets.insert(group);
                    }
                    _ => {}
                }
            }
        }
        let state = log.shared.state();
        trims.retain(|group, below| state.groups.get(group).is_some_and(|it| it.first() < *below));
        trims
    }

    /// Updates the queue with the log's pending bytes and remaining space.
    pub fn note(&self, log: &Log, queue: &mut LogQueue) {
        let (ready, full) = log.spares.ready();
        queue.taken = log.pending_bytes;
        queue.room = full.then(|| log.room(ready));
        queue.blocked = self.batches.iter().map(|(group, _)| *group).collect();
    }
}

const fn is_reset((.., record): &(Seq, bool, Record)) -> bool {
    matches!(record, Record::Reset { .. })
}

fn bytes_of(writes: &[(Seq, bool, Record)]) -> usize {
    writes.iter().map(|(.., record)| record_bytes(record)).sum()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::log::Item;
    use crate::{
        Body, Entry, Health, LogConfig, LogLimit, LogMode, MemoryDisk, Opening, SimDisk, Tag,
    };

    /// Returns `count` writes of `bytes` bytes each that request no flush.
    fn writes(count: u64, bytes: usize) -> Vec<(Seq, bool, Record)> {
        (1..=count).map(|seq| (seq, false, Record::State(vec![0; bytes].into()))).collect()
    }

    #[test]
    fn overload_flushes_the_backlog() {
        let floors = Default::default();
        let opening = Opening { store: [7; 16], durable_lsn: 0, floors, mode: LogMode::Create };
        let config = LogConfig::small();
        let (mut log, _) = Log::open(Arc::new(MemoryDisk::new()), config, &opening).unwrap();
        let (mut queue, mut feed) = (LogQueue::new(&log), LogFeed::default());
        queue.submit(GroupId::new(0), writes(1, 1)).unwrap();
        feed.take(&mut queue);
        assert!(feed.feed(&mut log).unwrap() && !log.wants_commit());
        feed.note(&log, &mut queue);

        // This exceeds the queue limit, so only an empty queue accepts it.
        let many = writes(40, 10 << 10);
        let refused = queue.submit(GroupId::new(1), many.clone());
        assert!(matches!(refused, Err(LogError::Overloaded { .. })));
        feed.take(&mut queue);
        assert!(feed.feed(&mut log).unwrap() && log.wants_commit());
        log.commit().unwrap();
        feed.note(&log, &mut queue);
        queue.submit(GroupId::new(1), many).unwrap();
    }

    fn put(index: u64, bytes: usize) -> Record {
        let body = Body::Frames(vec![0; bytes].into());
        Record::Put(Entry { index, tag: Tag::ZERO, head: Bytes::new(), body })
    }

    /// A log with eight entries on a full disk. The queue learns of the disk at the first step.
    struct Full {
        disk: SimDisk,
        log: Log,
        queue: LogQueue,
        feed: LogFeed,
    }

    impl Full {
        fn new(group: GroupId) -> Self {
            let disk = SimDisk::new(1);
            let floors = Default::default();
            let opening = Opening { store: [7; 16], durable_lsn: 0, floors, mode: LogMode::Create };
            let opened = Log::open(Arc::new(disk.clone()), LogConfig::small(), &opening);
            let (mut log, _) = opened.unwrap();
            for index in 1..=8 {
                log.submit(group, vec![(index, true, put(index, 9000))]).unwrap();
                log.commit().unwrap();
            }
            disk.set_capacity(Some(disk.used()));
            assert!(!log.maintain().unwrap() && log.health() == Health::Full);
            let queue = LogQueue::new(&log);
            Self { disk, log, queue, feed: LogFeed::default() }
        }

        /// Returns whether the log accepted all writes, and the sequence numbers now durable.
        fn step(&mut self) -> (bool, Vec<(GroupId, Seq)>) {
            self.feed.take(&mut self.queue);
            let fed = self.feed.feed(&mut self.log).unwrap();
            let mut durable = Vec::new();
            while self.log.has_pending() {
                match self.log.commit() {
                    Ok(mut now) => durable.append(&mut now),
                    Err(error) => {
                        assert!(matches!(error, LogError::Full), "{error}");
                        break;
                    }
                }
            }
            self.feed.note(&self.log, &mut self.queue);
            (fed, durable)
        }
    }

    #[test]
    fn blocked_group_is_overtaken_and_resumes_after_its_trim() {
        let (stuck, other) = (GroupId::new(1), GroupId::new(2));
        let mut full = Full::new(stuck);
        let bytes = full.log.room(0) as usize - 3500;
        full.queue.submit(stuck, vec![(9, true, put(9, bytes))]).unwrap();
        assert_eq!(full.step(), (false, vec![]));
        full.queue.submit(other, writes(1, 10)).unwrap();
        assert_eq!(full.step(), (false, vec![(other, 1)]));
        let more = full.queue.submit(stuck, vec![(10, true, put(10, 10))]);
        assert!(matches!(more, Err(LogError::Full)), "it would wait for the one before");
        full.queue.submit(stuck, vec![(10, false, Record::Trim { below: 9 })]).unwrap();
        assert_eq!(full.step(), (true, vec![(stuck, 9), (stuck, 10)]));
    }

    #[test]
    fn trim_frees_space_for_earlier_writes() {
        let group = GroupId::new(1);
        let trim = (10, false, Record::Trim { below: 9 });
        for is_known in [false, true] {
            let mut full = Full::new(group);
            let large = (9, true, put(9, full.log.room(0) as usize - 1000));
            if is_known {
                assert_eq!(full.step(), (true, vec![]));
                let refused = full.queue.submit(group, vec![large.clone()]);
                assert!(matches!(refused, Err(LogError::Full)));
                full.queue.submit(group, vec![large, trim.clone()]).unwrap();
            } else {
                full.queue.submit(group, vec![large]).unwrap();
                assert_eq!(full.step(), (false, vec![]));
                full.queue.submit(group, vec![trim.clone()]).unwrap();
            }
            assert_eq!(full.step(), (false, vec![]), "no segment has gone yet");
            while full.log.maintain().unwrap() {}
            let (fed, durable) = full.step();
            assert!(fed && durable.last() == Some(&(group, 10)), "{durable:?}");
        }
    }

    #[test]
    fn trim_frees_space_for_writes_admitted_before_the_disk_filled() {
        let group = GroupId::new(1);
        let mut full = Full::new(group);
        // A writer that outpaces the filler notices the full disk only after the last spare.
        full.disk.set_capacity(None);
        while full.log.maintain().unwrap() {}
        full.disk.set_capacity(Some(full.disk.used()));
        let mut last = 8;
        while !full.log.has_pending() {
            last += 1;
            full.log.submit(group, vec![(last, true, put(last, 9000))]).unwrap();
            assert!(full.log.commit().is_ok() || full.log.health() == Health::Full);
        }
        let trim = vec![(last + 1, false, Record::Trim { below: last })];
        full.queue.submit(group, trim).unwrap();
        let mut durable = Vec::new();
        for _ in 0..4 {
            durable.append(&mut full.step().1);
            while full.log.maintain().unwrap() {}
        }
        assert_eq!(durable.last(), Some(&(group, last + 1)));
    }

    /// The backlog exceeds the queue limit, because it was submitted to an empty queue.
    #[test]
    fn trim_bypasses_the_queue_limit_on_a_full_disk() {
        let group = GroupId::new(1);
        let mut full = Full::new(group);
        let many = (9..=48).map(|index| (index, true, put(index, 10_000))).collect();
        full.disk.set_capacity(None);
        while full.log.maintain().unwrap() {}
        full.disk.set_capacity(Some(full.disk.used()));
        full.queue.submit(group, many).unwrap();
        full.step();
        let crowded = full.queue.submit(GroupId::new(2), writes(1, 10));
        assert!(crowded.is_err() && full.queue.room.is_some(), "{crowded:?}");
        full.queue.submit(group, vec![(49, false, Record::Trim { below: 9 })]).unwrap();
    }

    /// Only the trims of groups that pin the segment are written. All trims might not fit.
    #[test]
    fn only_trims_that_release_segments_use_the_reserve() {
        let group = GroupId::new(1);
        let mut full = Full::new(group);
        for other in 2..=40 {
            full.log.submit(GroupId::new(other), vec![(1, true, put(1, 0))]).unwrap();
        }
        full.log.commit().unwrap();
        let mut trims: BTreeMap<_, _> = (2..=40).map(|other| (GroupId::new(other), 2)).collect();
        trims.insert(group, 9);
        let end = full.log.active.end;
        full.log.release_segments(trims).unwrap();
        assert_eq!(full.log.active.end, end + 512);
    }

    /// The close block still fits, and must not release the segments of the unwritten trims.
    #[test]
    fn unwritten_trims_release_no_segments() {
        let group = GroupId::new(1);
        let mut full = Full::new(group);
        while full.log.commit_items(&[]).unwrap() {}
        full.log.release_segments(BTreeMap::from([(group, 9)])).unwrap();
        full.log.close().unwrap();
        let opening = Opening {
            store: [7; 16],
            durable_lsn: 0,
            floors: Default::default(),
            mode: LogMode::Existing,
        };
        let (mut log, _) = Log::open(Arc::new(full.disk), LogConfig::small(), &opening).unwrap();
        while log.maintain().unwrap() {}
        let read = log.reader().read(group, 1..9, 1 << 20).unwrap();
        assert_eq!(read.len(), 8);
    }

    #[test]
    fn trim_does_not_overtake_a_reset() {
        // After a crash, the group would have neither its entries nor the snapshot.
        let group = GroupId::new(1);
        let mut full = Full::new(group);
        while full.log.commit_items(&[(group, Item::Renew { index: 9 })]).unwrap() {}
        let records = [Record::Reset { index: 20 }, Record::Trim { below: 21 }];
        let writes = (9..).zip(records).map(|(seq, record)| (seq, true, record)).collect();
        full.queue.submit(group, writes).unwrap();
        assert_eq!(full.step().1, []);
        assert_eq!(full.log.reader().first(group), 1);
    }

    #[test]
    fn reset_replaces_the_entries_that_the_limit_has_no_room_for() {
        for is_admitted in [false, true] {
            let group = GroupId::new(1);
            let mut full = Full::new(group);
            full.disk.set_capacity(None);
            while is_admitted && full.log.maintain().unwrap() {}
            let files_max = full.log.space().usage().bytes / full.log.config.segment_bytes;
            full.log.space().set_limit(LogLimit { files_max, ..LogLimit::default() });
            let state = |byte| Record::State(vec![byte].into());
            let entries = (9..60).map(|index| put(index, 9000));
            let records = [state(1)].into_iter().chain(entries).chain([state(2)]);
            full.queue
                .submit(group, (9..).zip(records).map(|(seq, it)| (seq, true, it)).collect())
                .unwrap();
            full.step();
            while full.log.maintain().unwrap() {}
            assert!(full.step().1.is_empty() && full.log.health() == Health::Full);
            while full.log.commit_items(&[(group, Item::Renew { index: 99 })]).unwrap() {}

            let reset = (70, true, Record::Reset { index: 100 });
            full.queue.submit(group, vec![reset, (71, true, put(101, 9000))]).unwrap();
            let mut durable = Vec::new();
            for _ in 0..4 {
                durable.append(&mut full.step().1);
                while full.log.maintain().unwrap() {}
            }
            assert_eq!((durable.last(), full.log.health()), (Some(&(group, 71)), Health::Ok));
            assert_eq!(full.log.shared.state().groups[&group].state().unwrap()[..], [2]);
        }
    }
}
