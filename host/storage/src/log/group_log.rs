//! The in-memory index of one group: record locations, and copies of the small records.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::SegmentShare;
use super::format::{Item, Loc, record_bytes};
use crate::{Index, Record, Tag};

/// How far a record's index may be above its group's last entry. A larger gap is an engine bug.
pub(super) const GAP_MAX: u64 = 4096;

/// Records of one group, folded in order. The same fold runs at a commit and at recovery.
///
/// # Invariants
///
/// 1. Slot `i` belongs to index `first + i`. Nothing below `first` is retained.
/// 2. A decided slot has at most one candidate, the decided one.
/// 3. `live` counts, per segment, the puts, decisions and notes that are still needed. `live_bytes`
///    is their approximate total size.
/// 4. A decided index has no notes, because they serve only to reach the decision.
#[derive(Clone, Debug)]
pub(super) struct GroupLog {
    first: Index,
    slots: VecDeque<Slot>,
    reset: Option<Index>,
    state: Option<Bytes>,
    notes: BTreeMap<Index, Vec<(u32, Bytes)>>,
    live: VecDeque<Live>,
    live_bytes: u64,
}

/// The records of a group in one segment that are still needed.
#[derive(Clone, Copy, Debug)]
struct Live {
    segment: u32,
    records: u64,
    /// No record has a higher index.
    last: Index,
    /// An estimate: dropping a record subtracts the mean size. Exact sizes are not worth storing.
    bytes: u64,
}

/// The locations of an index's records. Every entry has a slot, so rare fields are boxed.
#[derive(Clone, Debug)]
struct Slot {
    /// Where the decided candidate is, or the first one.
    put: Loc,
    /// The first eight bytes of that candidate's tag, which suffice for a Raft term.
    tag: [u8; 8],
    extra: Option<Box<Extra>>,
}

/// The rarely used fields of a slot.
#[derive(Clone, Debug, Default)]
struct Extra {
    /// The remaining bytes of the tag.
    tag: [u8; 24],
    /// The location of the decision record.
    decide: Loc,
    /// Whether the decision has a proof.
    proof: bool,
    /// The other candidates, in the order in which they were put last.
    more: Vec<(Tag, Loc)>,
}

/// The result of looking up an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) put: Loc,
    pub(super) tag: Tag,
    /// The location of the entry's proof, if its decision has one.
    pub(super) proof: Option<Loc>,
}

impl Slot {
    const EMPTY: Self = Self { put: Loc::NONE, tag: [0; 8], extra: None };

    fn is_empty(&self) -> bool {
        self.put.is_none() && self.decide().is_none()
    }

    fn tag(&self) -> Tag {
        let mut tag = [0; 32];
        tag[..8].copy_from_slice(&self.tag);
        if let Some(extra) = &self.extra {
            tag[8..].copy_from_slice(&extra.tag);
        }
        Tag(tag)
    }

    fn set_tag(&mut self, tag: &Tag) {
        let (short, long) = tag.0.split_at(8);
        self.tag.copy_from_slice(short);
        if self.extra.is_some() || long != [0; 24] {
            self.extra.get_or_insert_default().tag.copy_from_slice(long);
        }
    }

    fn decide(&self) -> Loc {
        self.extra.as_ref().map_or(Loc::NONE, |extra| extra.decide)
    }

    fn proof(&self) -> Option<Loc> {
        self.extra.as_ref().filter(|extra| extra.proof).map(|extra| extra.decide)
    }

    fn more(&self) -> &[(Tag, Loc)] {
        self.extra.as_ref().map_or(&[], |extra| &extra.more)
    }

    fn candidates(&self) -> impl Iterator<Item = (Tag, Loc)> {
        let one = (!self.put.is_none()).then(|| (self.tag(), self.put));
        one.into_iter().chain(self.more().iter().copied())
    }

    fn locs(&self) -> impl Iterator<Item = Loc> {
        let one = (!self.put.is_none()).then_some(self.put);
        one.into_iter().chain(self.more().iter().map(|&(_, loc)| loc))
    }
}

impl GroupLog {
    pub(super) fn new() -> Self {
        Self {
            first: 1,
            slots: VecDeque::new(),
            reset: None,
            state: None,
            notes: BTreeMap::new(),
            live: VecDeque::new(),
            live_bytes: 0,
        }
    }

    /// The first index that is kept.
    pub(super) fn first(&self) -> Index {
        self.first
    }

    /// The last index that has a candidate; one below `first` if none has.
    pub(super) fn last(&self) -> Index {
        let after = self.slots.iter().rposition(|slot| !slot.put.is_none());
        self.first + after.map_or(0, |at| at as u64 + 1) - 1
    }

    /// Returns one past the last index that has a slot. Notes need no slot.
    pub(super) fn end(&self) -> Index {
        self.first + self.slots.len() as u64
    }

    pub(super) fn reset(&self) -> Option<Index> {
        self.reset
    }

    pub(super) fn state(&self) -> Option<&Bytes> {
        self.state.as_ref()
    }

    /// Returns the oldest segment with live records of this group.
    pub(super) fn oldest(&self) -> Option<u32> {
        self.live.front().map(|live| live.segment)
    }

    /// Returns the oldest segment with live records at or above `from`.
    pub(super) fn oldest_from(&self, from: Index) -> Option<u32> {
        let trimmed = usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let slots = self.slots.iter().skip(trimmed);
        let locs = slots.flat_map(|slot| slot.locs().chain([slot.decide()]));
        let locs = locs.filter(|loc| !loc.is_none()).map(|loc| loc.segment);
        let notes = self.notes.range(from..).flat_map(|(_, notes)| notes);
        locs.chain(notes.map(|&(segment, _)| segment)).min()
    }

    /// Returns the oldest segment that is still needed once a new head repeats the notes.
    pub(super) fn oldest_after_head(&self) -> Option<u32> {
        let mut after = self.clone_counts();
        for (segment, _) in self.notes.values().flatten() {
            *after.get_mut(segment).expect("a note has been counted") -= 1;
        }
        after.into_iter().find(|&(_, count)| count > 0).map(|(segment, _)| segment)
    }

    fn clone_counts(&self) -> BTreeMap<u32, u64> {
        self.live.iter().map(|live| (live.segment, live.records)).collect()
    }

    /// How many puts, decisions and notes are needed.
    pub(super) fn live(&self) -> u64 {
        self.live.iter().map(|live| live.records).sum()
    }

    /// Returns the approximate size of the live records.
    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns the approximate size of the live records in `segment`.
    pub(super) fn live_bytes_in(&self, segment: u32) -> u64 {
        self.live_in(segment).map_or(0, |live| live.bytes)
    }

    /// Returns the live records in each segment, given the number of the `active` one.
    pub(super) fn shares(&self, active: u32) -> Vec<SegmentShare> {
        let share = |&Live { segment, last, bytes, .. }: &Live| SegmentShare {
            age: active.saturating_sub(segment).into(),
            last,
            bytes,
        };
        self.live.iter().map(share).collect()
    }

    fn live_in(&self, segment: u32) -> Option<&Live> {
        let at = self.live.binary_search_by_key(&segment, |live| live.segment).ok()?;
        Some(&self.live[at])
    }

    /// The decided candidate at an index or, if none is decided, the last one.
    pub(super) fn find(&self, index: Index) -> Option<Found> {
        let slot = self.slot(index)?;
        let (tag, put) = slot.candidates().last()?;
        Some(Found { put, tag, proof: slot.proof() })
    }

    /// Whether `loc` holds a candidate for `index`.
    pub(super) fn has(&self, index: Index, loc: Loc) -> bool {
        self.slot(index).is_some_and(|slot| slot.locs().any(|put| put == loc))
    }

    /// Returns the position of a candidate among those at its index.
    pub(super) fn ordinal(&self, index: Index, loc: Loc) -> usize {
        let slot = self.slot(index);
        slot.and_then(|slot| slot.locs().position(|put| put == loc)).unwrap_or(0)
    }

    /// Candidates at an index, in the order in which they were put, and where its decision is.
    pub(super) fn records(&self, index: Index) -> (Vec<Loc>, Option<Loc>) {
        let Some(slot) = self.slot(index) else { return (Vec::new(), None) };
        let decide = Some(slot.decide()).filter(|decide| !decide.is_none());
        (slot.locs().collect(), decide)
    }

    /// Whether `loc` holds the decision for `index`.
    pub(super) fn decides(&self, index: Index, loc: Loc) -> bool {
        self.slot(index).is_some_and(|slot| slot.decide() == loc)
    }

    /// Notes by index and then in their order.
    pub(super) fn notes(&self) -> impl Iterator<Item = (Index, &Bytes)> {
        self.notes.iter().flat_map(|(&index, notes)| notes.iter().map(move |(_, n)| (index, n)))
    }

    pub(super) fn notes_at(&self, index: Index) -> impl Iterator<Item = &Bytes> {
        self.notes.get(&index).into_iter().flatten().map(|(_, note)| note)
    }

    /// Returns up to `max` indexes with live records in `segment`.
    pub(super) fn indexes_in(&self, segment: u32, max: usize) -> Vec<Index> {
        if self.live_in(segment).is_none() {
            return Vec::new();
        }
        let in_slot = |slot: &Slot| {
            slot.decide().segment == segment || slot.locs().any(|loc| loc.segment == segment)
        };
        let slots = (self.first..).zip(&self.slots).filter(|(_, slot)| in_slot(slot));
        let mut indexes: Vec<Index> = slots.map(|(index, _)| index).take(max).collect();
        let notes = self.notes.iter().filter(|(_, notes)| notes.iter().any(|n| n.0 == segment));
        indexes.extend(notes.map(|(&index, _)| index).take(max));
        indexes.sort_unstable();
        indexes.dedup();
        indexes.truncate(max);
        indexes
    }

    /// Returns a hash of the records above `floor`: their locations, and the notes themselves.
    pub(super) fn digest_above(&self, floor: Index) -> [u8; 32] {
        let (mut hasher, mut bytes) = (blake3::Hasher::new(), Vec::new());
        for index in self.first.max(floor + 1)..self.end() {
            let slot = self.slot(index).expect("the index is in the range");
            for loc in slot.locs().chain([slot.decide()]).filter(|loc| !loc.is_none()) {
                bytes.extend(index.to_le_bytes());
                bytes.extend([loc.segment, loc.run, loc.at].map(u32::to_le_bytes).as_flattened());
            }
        }
        hasher.update(&bytes);
        for (index, note) in self.notes().filter(|(index, _)| *index > floor) {
            hasher.update(&index.to_le_bytes()).update(blake3::hash(note).as_bytes());
        }
        hasher.finalize().into()
    }

    /// Returns the last index up to `floor` that may have had a record in the blocks before `gap`.
    pub(super) fn last_before(&self, gap: Loc, floor: Index) -> Option<Index> {
        let has_decisions = self.slots.iter().any(|slot| !slot.decide().is_none());
        let is_after = |slot: &Slot| {
            !slot.put.is_none()
                && slot.locs().all(|loc| loc > gap)
                && (!has_decisions || slot.decide() > gap)
        };
        (self.first..=floor).rfind(|index| !self.slot(*index).is_some_and(is_after))
    }

    /// Returns this group's items for a segment head.
    pub(super) fn head(&self) -> Vec<Item> {
        let Self { first, reset, ref state, .. } = *self;
        let mut items = vec![Item::Head { first, reset, state: state.clone() }];
        let note = |(index, note): (Index, &Bytes)| {
            Item::Record(Record::Note { index, note: note.clone() })
        };
        items.extend(self.notes().map(note));
        items
    }

    /// Records that all notes have moved to the head of `segment`.
    pub(super) fn head_written(&mut self, segment: u32) {
        let mut notes = std::mem::take(&mut self.notes);
        for (index, notes) in &mut notes {
            for (at, note) in notes {
                self.drop_live(*at);
                *at = segment;
                self.add_live(segment, *index, note.len());
            }
        }
        self.notes = notes;
    }

    pub(super) fn clear_all_notes(&mut self) {
        for (segment, _) in std::mem::take(&mut self.notes).into_values().flatten() {
            self.drop_live(segment);
        }
    }

    pub(super) fn apply_item(&mut self, item: &Item, loc: Loc) {
        match item {
            Item::Record(record) => self.apply(record, loc),
            Item::Head { first, reset, state } => {
                self.first = *first;
                self.reset = *reset;
                self.state = state.as_ref().map(copy);
            }
            Item::Renew { index } => {
                self.clear_slot(*index);
                self.clear_notes(*index);
            }
        }
    }

    pub(super) fn apply(&mut self, record: &Record, loc: Loc) {
        let bytes = record_bytes(record);
        match record {
            Record::Put(entry) => self.put(entry.index, &entry.tag, loc, bytes),
            Record::Cut { from } => self.cut(*from),
            Record::Decide { index, tag, proof } => {
                self.decide(*index, tag, !proof.is_empty(), loc, bytes);
            }
            Record::State(state) => self.state = Some(copy(state)),
            Record::Note { index, note } => {
                if *index >= self.first && !self.is_decided(*index) {
                    self.add_live(loc.segment, *index, bytes);
                    self.notes.entry(*index).or_default().push((loc.segment, copy(note)));
                }
            }
            Record::Reset { index } => {
                self.slots.clear();
                self.notes.clear();
                self.live.clear();
                self.live_bytes = 0;
                self.first = index + 1;
                self.reset = Some(*index);
            }
            Record::Trim { below } => self.trim(*below),
        }
    }

    /// Records the location and size of a candidate.
    pub(super) fn put(&mut self, index: Index, tag: &Tag, loc: Loc, bytes: usize) {
        if index == self.end() {
            let mut slot = Slot { put: loc, ..Slot::EMPTY };
            slot.set_tag(tag);
            self.slots.push_back(slot);
            self.add_live(loc.segment, index, bytes);
            return;
        }
        let Some(slot) = self.slot_mut(index) else { return };
        let same = slot.tag() == *tag;
        if !slot.decide().is_none() && !same {
            // Another candidate is decided: this one is void already.
            return;
        }
        // A repeated candidate moves to the end. Recovery must find the same order even if the
        // segment with the first copy has been released.
        let old = if slot.put.is_none() {
            slot.set_tag(tag);
            std::mem::replace(&mut slot.put, loc)
        } else if same && slot.more().is_empty() {
            std::mem::replace(&mut slot.put, loc)
        } else {
            let more = &mut slot.extra.get_or_insert_default().more;
            more.push((*tag, loc));
            if same {
                let (next, first_loc) = more.remove(0);
                slot.set_tag(&next);
                std::mem::replace(&mut slot.put, first_loc)
            } else {
                let at = more.iter().position(|(other, _)| other == tag).expect("just pushed");
                match at + 1 < more.len() {
                    true => more.remove(at).1,
                    false => Loc::NONE,
                }
            }
        };
        self.add_live(loc.segment, index, bytes);
        self.drop_live(old.segment);
    }

    /// Whether a candidate with this tag is the only one at an index.
    pub(super) fn is_only(&self, index: Index, tag: &Tag) -> bool {
        let slot = self.slot(index).filter(|slot| !slot.put.is_none());
        slot.is_some_and(|slot| slot.more().is_empty() && slot.tag() == *tag)
    }

    /// Where the first candidate at an index is.
    pub(super) fn first_loc(&self, index: Index) -> Option<Loc> {
        self.slot(index)?.locs().next()
    }

    fn decide(&mut self, index: Index, tag: &Tag, proof: bool, loc: Loc, bytes: usize) {
        let Some(slot) = self.slot_mut(index) else { return };
        let same = slot.tag() == *tag;
        if !slot.decide().is_none() && !same {
            // A decision is final. Reporting an engine that contradicts one is not the log's job.
            return;
        }
        let mut void = Vec::new();
        if !same || !slot.more().is_empty() {
            let kept = slot.candidates().find(|(other, _)| other == tag);
            void.extend(slot.candidates().filter(|(other, _)| other != tag).map(|(_, l)| l));
            slot.set_tag(tag);
            slot.put = kept.map_or(Loc::NONE, |(_, put)| put);
        }
        let extra = slot.extra.get_or_insert_default();
        extra.more = Vec::new();
        extra.proof = proof;
        let old = std::mem::replace(&mut extra.decide, loc).segment;
        self.add_live(loc.segment, index, bytes);
        self.drop_live(old);
        for loc in void {
            self.drop_live(loc.segment);
        }
        self.clear_notes(index);
    }

    fn cut(&mut self, from: Index) {
        for index in from.max(self.first)..self.end() {
            if !self.is_decided(index) {
                self.clear_slot(index);
            }
        }
        while self.slots.back().is_some_and(Slot::is_empty) {
            self.slots.pop_back();
        }
    }

    fn trim(&mut self, below: Index) {
        while self.first < below {
            if self.slots.is_empty() {
                self.first = below;
                break;
            }
            self.clear_slot(self.first);
            self.slots.pop_front();
            self.first += 1;
        }
        while let Some((&index, _)) = self.notes.first_key_value()
            && index < below
        {
            self.clear_notes(index);
        }
    }

    fn clear_slot(&mut self, index: Index) {
        if index < self.first || index >= self.end() {
            return;
        }
        let at = (index - self.first) as usize;
        let slot = std::mem::replace(&mut self.slots[at], Slot::EMPTY);
        for loc in slot.locs() {
            self.drop_live(loc.segment);
        }
        self.drop_live(slot.decide().segment);
    }

    fn clear_notes(&mut self, index: Index) {
        for (segment, _) in self.notes.remove(&index).unwrap_or_default() {
            self.drop_live(segment);
        }
    }

    pub(super) fn is_decided(&self, index: Index) -> bool {
        self.slot(index).is_some_and(|slot| !slot.decide().is_none())
    }

    fn slot(&self, index: Index) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Returns or creates the slot of an index; `None` below `first`. The caller bounds the index.
    fn slot_mut(&mut self, index: Index) -> Option<&mut Slot> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        if at == self.slots.len() {
            self.slots.push_back(Slot::EMPTY);
        } else if at > self.slots.len() {
            self.slots.resize_with(at + 1, || Slot::EMPTY);
        }
        self.slots.get_mut(at)
    }

    fn add_live(&mut self, segment: u32, index: Index, bytes: usize) {
        let bytes = bytes as u64;
        let new = Live { segment, records: 0, last: 0, bytes: 0 };
        let at = match self.live.back() {
            Some(last) if last.segment == segment => self.live.len() - 1,
            Some(last) if last.segment > segment => {
                let found = self.live.binary_search_by_key(&segment, |live| live.segment);
                found.unwrap_or_else(|at| {
                    self.live.insert(at, new);
                    at
                })
            }
            _ => {
                self.live.push_back(new);
                self.live.len() - 1
            }
        };
        let live = &mut self.live[at];
        (live.records, live.last) = (live.records + 1, live.last.max(index));
        live.bytes += bytes;
        self.live_bytes += bytes;
    }

    fn drop_live(&mut self, segment: u32) {
        if segment == 0 {
            return;
        }
        // Fast path: trims drop the oldest records.
        let at = match self.live.front() {
            Some(first) if first.segment == segment => Ok(0),
            _ => self.live.binary_search_by_key(&segment, |live| live.segment),
        };
        let at = at.expect("a dropped record was counted as live");
        let live = &mut self.live[at];
        let mean = live.bytes / live.records;
        live.records -= 1;
        live.bytes -= mean;
        self.live_bytes -= mean;
        if live.records == 0 {
            self.live.remove(at);
        }
    }
}

/// Copies a small value, so that it does not keep its whole block in memory.
fn copy(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
