//! Converts log entries to and from the types of `raft`, and recovers the commit index.
//!
//! The log stores an opaque *tag* with each entry, in which this driver encodes the Raft term.

use bytes::Bytes;
use quorate_driver_api::{Body, Entry, Index, Tag};
use raft::eraftpb::{Entry as CoreEntry, EntryType};

use super::error::CoreError;
use crate::membership::{ChangeEntry, Members, RaftId};
use crate::state_record::StateRecord;

/// Marks an entry of frames, to distinguish an empty batch from an empty entry. Must not change.
const FRAMES: &[u8] = b"f";

/// Returns the tag for the entries of a term. The log has no field for the term itself.
pub(super) fn tag(term: u64) -> Tag {
    let mut tag = Tag::ZERO;
    tag.0[..8].copy_from_slice(&term.to_be_bytes());
    tag
}

pub(super) fn term_of_tag(found: Tag) -> Option<u64> {
    let (term, _) = found.0.split_first_chunk().expect("a tag has 32 bytes");
    let term = u64::from_be_bytes(*term);
    (tag(term) == found && term > 0).then_some(term)
}

/// Creates an entry without index or term.
pub(super) fn core_entry_with(body: Body) -> CoreEntry {
    let mut entry = CoreEntry::default();
    match body {
        Body::Empty => {}
        Body::Frames(frames) => {
            entry.data = frames;
            entry.context = Bytes::from_static(FRAMES);
        }
        Body::Members(members) => {
            entry.data = members;
            entry.set_entry_type(EntryType::EntryConfChangeV2);
        }
    }
    entry
}

pub(super) fn body_of(entry: &CoreEntry) -> Body {
    match entry.get_entry_type() {
        EntryType::EntryNormal if entry.context.is_empty() => Body::Empty,
        EntryType::EntryNormal => Body::Frames(entry.data.clone()),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            Body::Members(entry.data.clone())
        }
    }
}

pub(super) fn public_entry(entry: &CoreEntry) -> Entry {
    Entry { index: entry.index, tag: tag(entry.term), head: Bytes::new(), body: body_of(entry) }
}

pub(super) fn core_entry(entry: Entry, term: u64) -> CoreEntry {
    let mut core = core_entry_with(entry.body);
    (core.index, core.term) = (entry.index, term);
    core
}

/// Converts the stored entries after `base` to the entries of `raft`. `base` and `base_term` are
/// the index and term of the checkpoint.
///
/// Fails if the indexes have a gap, if a tag encodes no term, or if the terms decrease.
pub(super) fn core_entries(
    base: Index,
    base_term: u64,
    stored: Vec<Entry>,
) -> Result<Vec<CoreEntry>, CoreError> {
    let mut entries: Vec<CoreEntry> = Vec::with_capacity(stored.len());
    for entry in stored.into_iter().filter(|entry| entry.index > base) {
        let previous_term = entries.last().map_or(base_term, |previous| previous.term);
        let next = base + entries.len() as u64 + 1;
        let term =
            term_of_tag(entry.tag).filter(|term| *term >= previous_term && entry.index == next);
        let Some(term) = term else {
            return Err(CoreError::UnexpectedEntry {
                after: next - 1,
                index: entry.index,
                tag: Box::new(entry.tag),
            });
        };
        entries.push(core_entry(entry, term));
    }
    Ok(entries)
}

/// Converts the entries up to the checkpoint, or returns none unless they lead up to it.
///
/// A database resumes at its last batch. Without these entries, its node would have to send a
/// snapshot to a follower that lacks only that batch.
pub(super) fn covered_entries(checkpoint: (Index, u64), stored: Vec<Entry>) -> Vec<CoreEntry> {
    let before = stored.first().map_or(0, |first| first.index.saturating_sub(1));
    let leads_up =
        |all: &Vec<CoreEntry>| all.last().is_some_and(|it| (it.index, it.term) == checkpoint);
    core_entries(before, 0, stored).ok().filter(leads_up).unwrap_or_default()
}

/// Returns whether the entry is a membership change.
pub(super) fn is_change(entry: &CoreEntry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

/// Returns the highest index that the local disk alone proves to be committed.
pub(super) fn committed_on_disk(
    id: RaftId,
    record: &StateRecord,
    base: Index,
    members: &Members,
    entries: &[CoreEntry],
) -> Index {
    let decode_change = |entry: &CoreEntry| {
        if is_change(entry) { ChangeEntry::decode(&entry.data).ok() } else { None }
    };
    let mut committed = record.commit.max(base);
    for entry in entries {
        // A change is proposed only after the previous one is applied, and therefore committed.
        if let Some(decoded) = decode_change(entry)
            && decoded.previous < entry.index
        {
            committed = committed.max(decoded.previous);
        }
    }
    let mut members = members.clone();
    for entry in entries {
        // A sole voter that led in its latest term has committed every entry that it wrote.
        let is_sole_leader = record.vote == id && id != 0 && members.is_sole_voter(id);
        if entry.index > committed && !is_sole_leader {
            break;
        }
        committed = committed.max(entry.index);
        if let Some(decoded) = decode_change(entry) {
            members.apply(entry.index, &decoded.change);
        }
    }
    committed
}
