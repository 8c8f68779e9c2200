//! Reads of one checkpoint, which stay the same while newer frames are applied.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{GroupId, Pinned, Position, ReadError, ShardKey};

use crate::kv::TABLE;
use crate::kv::budget::Budget;
use crate::kv::page::{
    Entry, Got, Namespace, NamespacePage, OrgPage, OrgPart, OrgStart, Page, PageToken, Scan,
};
use crate::kv::row::KvRow;
use crate::limits::{PAGE_KEYS_MAX, PAGE_NAMESPACES_MAX};
use crate::rows::row::{HEADER_BYTES, Row};
use crate::store::layout::{self, CheckpointKey, Part};
use crate::store::shard::Head;

/// A read-only view of the keys in one checkpoint. All pages, across all namespaces of the group,
/// see the same state.
///
/// The methods read from disk, so call them only where blocking is allowed.
#[derive(Clone)]
pub struct PinnedKv {
    pinned: Arc<dyn Pinned>,
}

impl PinnedKv {
    /// Creates a view of a pinned checkpoint.
    pub fn new(pinned: Arc<dyn Pinned>) -> Self {
        Self { pinned }
    }

    /// Returns the position of the last batch in the checkpoint.
    pub fn position(&self) -> Position {
        self.pinned.position()
    }

    /// Returns one key, and the namespace's revision in the checkpoint.
    ///
    /// # Errors
    ///
    /// The checkpoint cannot be read. The other read methods fail in the same way.
    pub fn get(&self, shard: &ShardKey, key: &[u8]) -> Result<Got, ReadError> {
        self.check_layout()?;
        let Some(head) = self.head(shard)? else {
            return Ok(Got { revision: 0, entry: None });
        };
        let seek_key = layout::row_key(shard, TABLE, key);
        let entry = match self.first(Bound::Included(&seek_key))? {
            Some((found, value)) if found == seek_key => {
                Some(entry(Bytes::copy_from_slice(key), &value)?)
            }
            _ => None,
        };
        Ok(Got { revision: head.revision, entry })
    }

    /// Returns a page of keys, like [`Local::scan`](crate::kv::Local::scan).
    pub fn scan(&self, shard: &ShardKey, scan: &Scan) -> Result<Page, ReadError> {
        self.check_layout()?;
        let Some(head) = self.head(shard)? else {
            return Ok(Page { revision: 0, entries: Vec::new(), next: None });
        };
        let last = scan.token().map(|token| &token.as_bytes()[..]);
        let mut budget = Budget::new(scan.keys_max());
        let entries = self.entries(shard, scan, last, &mut budget)?;
        Ok(Page { revision: head.revision, next: budget.token(&entries), entries })
    }

    /// Lists an organisation's namespaces, like
    /// [`Local::namespaces`](crate::kv::Local::namespaces).
    pub fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<NamespacePage, ReadError> {
        self.check_layout()?;
        let max = max.clamp(1, PAGE_KEYS_MAX);
        let mut namespaces: Vec<Namespace> = Vec::new();
        let mut seek_key = match after.map(|after| ShardKey::new(org, after)) {
            Some(Ok(after)) => layout::shard_end(&after),
            Some(Err(_)) => return Ok(NamespacePage { namespaces, next: None }),
            None => layout::org_start(org),
        };
        while let Some((shard, head)) = self.next_shard(org, &seek_key)? {
            if namespaces.len() == max {
                let next = namespaces.last().map(|last| last.shard.namespace().to_owned());
                return Ok(NamespacePage { namespaces, next });
            }
            seek_key = layout::shard_end(&shard);
            let Head { revision, bytes, .. } = head;
            namespaces.push(Namespace { shard, revision, keys: None, state_bytes: bytes });
        }
        Ok(NamespacePage { namespaces, next: None })
    }

    /// Returns a page of keys across an organisation's namespaces, like
    /// [`Local::scan_org`](crate::kv::Local::scan_org), but consistent across namespaces.
    pub fn scan_org(&self, org: &str, scan: &Scan) -> Result<OrgPage, ReadError> {
        self.check_layout()?;
        let resumed = match scan.org_start(org) {
            OrgStart::First => None,
            OrgStart::After(shard, key) => Some((shard, key)),
            OrgStart::Invalid => return Ok(OrgPage { parts: Vec::new(), next: None }),
        };
        // The scan resumes within the token's namespace, so start at that namespace's head.
        let mut seek_key = match &resumed {
            Some((shard, _)) => layout::head_key(shard),
            None => layout::org_start(org),
        };
        let mut budget = Budget::new(scan.keys_max());
        let mut parts = Vec::new();
        let mut visited = 0;
        while let Some((shard, head)) = self.next_shard(org, &seek_key)? {
            visited += 1;
            let last_key = resumed.as_ref().filter(|(resumed, _)| *resumed == shard);
            let entries = self.entries(&shard, scan, last_key.map(|(_, key)| *key), &mut budget)?;
            if budget.is_spent() || visited == PAGE_NAMESPACES_MAX {
                let key = entries.last().map_or(&[][..], |entry: &Entry| &entry.key);
                let next = Some(PageToken::in_org(&shard, key));
                if !entries.is_empty() {
                    parts.push(OrgPart { shard, revision: head.revision, entries });
                }
                return Ok(OrgPage { parts, next });
            }
            seek_key = layout::shard_end(&shard);
            if !entries.is_empty() {
                parts.push(OrgPart { shard, revision: head.revision, entries });
            }
        }
        Ok(OrgPage { parts, next: None })
    }

    /// Fails if the pairs are not under the store's own keys. All keys would then seem absent.
    fn check_layout(&self) -> Result<(), ReadError> {
        match self.first(Bound::Included(&layout::FORMAT_KEY))? {
            Some((key, _)) if key != layout::FORMAT_KEY[..] => Err(ReadError::Faulted {
                cause: "a wrapper has changed the keys of the checkpoint; read the live state"
                    .into(),
            }),
            _ => Ok(()),
        }
    }

    fn entries(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        last: Option<&[u8]>,
        budget: &mut Budget,
    ) -> Result<Vec<Entry>, ReadError> {
        let in_table = |key: &[u8]| layout::row_key(shard, TABLE, key);
        let (from, to) = scan.bounds(last);
        let mut from = from.map(in_table);
        let to = match to {
            Bound::Unbounded => layout::table_end(shard, TABLE),
            Bound::Included(to) | Bound::Excluded(to) => in_table(to),
        };
        let head_bytes = in_table(&[]).len();
        let mut entries = Vec::new();
        while !budget.is_spent() {
            let from_slice = from.as_ref().map(|from| &from[..]);
            let pairs = self.pinned.read(from_slice, budget.keys(), budget.bytes())?;
            let Some((last, _)) = pairs.last() else {
                break;
            };
            from = Bound::Excluded(last.to_vec());
            for (key, value) in pairs {
                if key[..] >= to[..] {
                    return Ok(entries);
                }
                if budget.is_spent() {
                    break;
                }
                let entry = entry(key.slice(head_bytes..), &value)?;
                budget.take(&entry);
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn head(&self, shard: &ShardKey) -> Result<Option<Head>, ReadError> {
        let seek_key = layout::head_key(shard);
        match self.first(Bound::Included(&seek_key))? {
            Some((key, value)) if key == seek_key => {
                let head = decode_head(&value)?;
                match elsewhere(&head) {
                    Some(group) => Err(ReadError::Checkpoint {
                        problem: format!("{shard} is not in it; pin the checkpoint of {group}"),
                    }),
                    None => Ok(Some(head)),
                }
            }
            _ => Ok(None),
        }
    }

    /// Returns the organisation's first shard whose head is at or after `seek_key`.
    fn next_shard(
        &self,
        org: &str,
        seek_key: &[u8],
    ) -> Result<Option<(ShardKey, Head)>, ReadError> {
        let mut seek_key = seek_key.to_vec();
        while let Some((key, value)) = self.first(Bound::Included(&seek_key))?
            && layout::is_in_org(&key, org)
        {
            let Ok(CheckpointKey::Shard { shard, part: Part::Head }) = layout::read_key(&key)
            else {
                return Err(damaged());
            };
            let head = decode_head(&value)?;
            if elsewhere(&head).is_none() {
                return Ok(Some((shard, head)));
            }
            seek_key = layout::shard_end(&shard);
        }
        Ok(None)
    }

    fn first(&self, from: Bound<&[u8]>) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        Ok(self.pinned.read(from, 1, 1)?.into_iter().next())
    }
}

impl fmt::Debug for PinnedKv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PinnedKv").field("position", &self.position()).finish()
    }
}

fn entry(key: Bytes, value: &[u8]) -> Result<Entry, ReadError> {
    if !value.get(HEADER_BYTES..).is_some_and(KvRow::fits) {
        return Err(damaged());
    }
    Ok(Entry::of(key, Row::new(&[], value).view()))
}

/// Returns the group to look in, if a namespace has moved away or has not completely arrived.
fn elsewhere(head: &Head) -> Option<GroupId> {
    let role = head.placement.as_ref()?.role;
    (!role.phase.is_readable()).then_some(role.peer)
}

fn decode_head(value: &[u8]) -> Result<Head, ReadError> {
    layout::decode_head(value).ok_or_else(damaged)
}

fn damaged() -> ReadError {
    ReadError::Checkpoint {
        problem: "it contains invalid shard data; check it with `quorate verify`".into(),
    }
}
