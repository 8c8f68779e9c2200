//! Tracks which entries a node's log holds, and which of them are durable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_driver_api::LogWrite;
use quorate_storage::{Index, Record, Recovered, Seq, Tag};

/// A model of a node's log. All entries up to `floor` are decided and covered by its checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    floor: Index,
    /// The durable entries. An undecided index can have several candidates, newest last.
    durable: BTreeMap<Index, Vec<Tag>>,
    /// The journal notes of undecided indexes.
    notes: BTreeMap<Index, BTreeSet<Bytes>>,
    /// The last index that is durably decided.
    decided: Index,
    /// Written, not yet durable.
    pending: VecDeque<(Seq, Change)>,
}

#[derive(Clone, Debug)]
enum Change {
    Put(Index, Tag),
    Decide(Index, Tag),
    Note(Index, Bytes),
    Cut(Index),
    Reset(Index),
    Trim(Index),
}

impl Copies {
    /// Builds the model from a recovered log.
    pub(crate) fn recovered(floor: Index, log: &Recovered) -> Self {
        let mut durable: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for entry in &log.entries {
            durable.entry(entry.index).or_default().push(entry.tag);
        }
        let decided = log.decided.last().map_or(0, |(index, ..)| *index);
        let mut notes: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (index, note) in log.notes.iter().filter(|(index, _)| *index > decided) {
            notes.entry(*index).or_default().insert(note.clone());
        }
        let floor = floor.max(log.first.saturating_sub(1));
        let decided = decided.max(floor);
        Self { floor, durable, notes, decided, ..Self::default() }
    }

    pub(crate) fn written(&mut self, writes: &[LogWrite]) {
        for LogWrite { seq, record, .. } in writes {
            let change = match record {
                Record::Put(entry) => Change::Put(entry.index, entry.tag),
                Record::Decide { index, tag, .. } => Change::Decide(*index, *tag),
                Record::Note { index, note } => Change::Note(*index, note.clone()),
                Record::Cut { from } => Change::Cut(*from),
                Record::Reset { index } => Change::Reset(*index),
                Record::Trim { below } => Change::Trim(*below),
                Record::State(_) => continue,
            };
            self.pending.push_back((*seq, change));
        }
    }

    pub(crate) fn durable(&mut self, seq: Seq) {
        while let Some((_, change)) = self.pending.pop_front_if(|(at, _)| *at <= seq) {
            match change {
                Change::Put(index, tag) => {
                    let tags = self.durable.entry(index).or_default();
                    tags.retain(|known| *known != tag);
                    tags.push(tag);
                }
                Change::Decide(index, tag) => {
                    if let Some(tags) = self.durable.get_mut(&index) {
                        tags.retain(|known| *known == tag);
                    }
                    self.decided = self.decided.max(index);
                    self.notes = self.notes.split_off(&(index + 1));
                }
                Change::Note(index, note) => {
                    self.notes.entry(index).or_default().insert(note);
                }
                Change::Cut(from) => drop(self.durable.split_off(&from)),
                Change::Reset(index) => {
                    self.durable.clear();
                    self.notes.clear();
                    (self.floor, self.decided) = (index, index);
                }
                Change::Trim(below) => {
                    self.durable = self.durable.split_off(&below);
                    self.floor = self.floor.max(below.saturating_sub(1));
                }
            }
        }
    }

    /// Returns the first index whose durable data is missing from `found`, the log after a restart.
    /// Pending writes may have reached the disk, so the data that they invalidate may be missing.
    pub(crate) fn lost_in(&self, found: &Self) -> Option<Index> {
        let mut until = Index::MAX;
        // Indexes at which a pending decision may have discarded all candidates but one.
        let mut decided = BTreeSet::new();
        for (_, change) in &self.pending {
            match change {
                Change::Decide(index, _) => {
                    decided.insert(*index);
                }
                Change::Cut(from) => until = until.min(*from),
                Change::Reset(_) => return None,
                Change::Put(..) | Change::Trim(_) | Change::Note(..) => {}
            }
        }
        let is_gone = |(index, tags): (&Index, &Vec<Tag>)| {
            let has = |tag: &Tag| found.has(*index, *tag);
            let all = tags.iter().all(has);
            let is_decided = decided.contains(index) && found.decided >= *index;
            (!all && !is_decided).then_some(*index)
        };
        let is_forgotten = |(index, notes): (&Index, &BTreeSet<Bytes>)| {
            let known = found.notes.get(index);
            let all = known.is_some_and(|known| notes.is_subset(known));
            (*index > found.decided && !all).then_some(*index)
        };
        self.durable
            .range(..until)
            .find_map(is_gone)
            .or_else(|| self.notes.iter().find_map(is_forgotten))
    }

    /// Returns a copy in which all pending writes are durable.
    pub(crate) fn written_out(&self) -> Self {
        let mut copies = Self {
            floor: self.floor,
            durable: self.durable.clone(),
            notes: BTreeMap::new(),
            decided: self.decided,
            pending: self.pending.iter().cloned().collect(),
        };
        copies.durable(Seq::MAX);
        copies
    }

    /// Merges in the durable entries of a lost disk.
    pub(crate) fn absorb(&mut self, other: Self) {
        self.floor = self.floor.max(other.floor);
        for (index, tags) in other.durable {
            self.durable.entry(index).or_default().extend(tags);
        }
    }

    /// Returns whether the log holds no decided, durable or pending data.
    pub(crate) fn is_empty(&self) -> bool {
        self.floor == 0 && self.durable.is_empty() && self.pending.is_empty()
    }

    /// Returns the tag of the newest entry at `index`, durable or pending.
    pub(crate) fn tag(&self, index: Index) -> Option<Tag> {
        for (_, change) in self.pending.iter().rev() {
            match change {
                Change::Put(at, tag) | Change::Decide(at, tag) if *at == index => {
                    return Some(*tag);
                }
                Change::Cut(from) if *from <= index => return None,
                Change::Reset(_) => return None,
                _ => {}
            }
        }
        self.durable.get(&index)?.last().copied()
    }

    /// Returns the last index that is known to be decided but whose entry is not tracked.
    pub(crate) const fn floor(&self) -> Index {
        self.floor
    }

    /// Returns whether this entry is durable.
    pub(crate) fn has(&self, index: Index, tag: Tag) -> bool {
        index <= self.floor || self.durable.get(&index).is_some_and(|tags| tags.contains(&tag))
    }

    /// Returns whether the journal note is durable, or its index is already decided.
    pub(crate) fn has_note(&self, index: Index, note: &Bytes) -> bool {
        index <= self.decided || self.notes.get(&index).is_some_and(|notes| notes.contains(note))
    }

    /// Returns the last index that is durably decided.
    pub(crate) const fn decided(&self) -> Index {
        self.decided
    }
}
