//! The results of reads: entries, pages, namespaces and changes.

use std::ops::Bound;

use bytes::Bytes;
use quorate_replicator::{LogTime, ShardKey};
use serde::{Deserialize, Serialize};

use crate::kv::row::KvRow;
use crate::limits::{KEY_BYTES_MAX, PAGE_KEYS_MAX};
use crate::rows::key::prefix_end;
use crate::rows::row::RowView;

/// One key with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The revision that created it.
    pub created: u64,
    /// The revision that modified it last.
    pub modified: u64,
    /// The log time at which the key expires, if any.
    pub expires: Option<LogTime>,
}

impl Entry {
    pub(crate) fn of(key: Bytes, row: RowView<'_>) -> Self {
        let expires = row.deadline();
        let row = KvRow::of(row);
        let KvRow { created, modified, .. } = row;
        Self { key, value: row.to_value(), created, modified, expires }
    }
}

/// The answer to a get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Got {
    /// The namespace's revision at the moment of the read.
    pub revision: u64,
    /// The entry, if the key exists.
    pub entry: Option<Entry>,
}

/// A paginated range scan in key order.
///
/// ```
/// use quorate_shard::kv::Scan;
///
/// let scan = Scan::prefix(b"user/").limit(10);
/// let later = Scan::range(b"a", b"m");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    from: Bytes,
    /// The exclusive upper bound, or `None` if unbounded.
    to: Option<Bytes>,
    limit: usize,
    after: Option<PageToken>,
}

impl Scan {
    /// Scans all keys.
    pub fn all() -> Self {
        Self::prefix(b"")
    }

    /// Scans the keys that start with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Self {
        Self {
            from: Bytes::copy_from_slice(prefix),
            to: prefix_end(prefix).map(Bytes::from),
            limit: PAGE_KEYS_MAX,
            after: None,
        }
    }

    /// Scans the keys from `from` (inclusive) to `to` (exclusive). Empty if `to <= from`.
    pub fn range(from: &[u8], to: &[u8]) -> Self {
        Self {
            from: Bytes::copy_from_slice(from),
            to: Some(Bytes::copy_from_slice(to)),
            limit: PAGE_KEYS_MAX,
            after: None,
        }
    }

    /// Scans the keys from `from` (inclusive) to the end.
    pub fn from(from: &[u8]) -> Self {
        Self { from: Bytes::copy_from_slice(from), to: None, limit: PAGE_KEYS_MAX, after: None }
    }

    /// Sets the maximum number of keys per page, clamped between 1 and [`PAGE_KEYS_MAX`].
    #[must_use]
    pub fn limit(mut self, keys_max: usize) -> Self {
        self.limit = keys_max.clamp(1, PAGE_KEYS_MAX);
        self
    }

    /// Resumes after the page that returned `token`.
    #[must_use]
    pub fn after(mut self, token: PageToken) -> Self {
        self.after = Some(token);
        self
    }

    pub(crate) fn keys_max(&self) -> usize {
        // A scan received over the network may contain any limit.
        self.limit.clamp(1, PAGE_KEYS_MAX)
    }

    pub(crate) fn token(&self) -> Option<&PageToken> {
        self.after.as_ref()
    }

    /// Returns where a scan of `org` starts.
    pub(crate) fn org_start(&self, org: &str) -> OrgStart<'_> {
        let Some(token) = self.token().filter(|token| !token.0.is_empty()) else {
            return OrgStart::First;
        };
        token.split_org(org).map_or(OrgStart::Invalid, |(shard, key)| OrgStart::After(shard, key))
    }

    /// Returns the bounds of the remaining keys, given the last key of the previous page.
    pub(crate) fn bounds<'a>(
        &'a self,
        last: Option<&'a [u8]>,
    ) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        let from = match last {
            Some(last) if last >= &self.from[..] => Bound::Excluded(last),
            _ => Bound::Included(&self.from[..]),
        };
        let to = self.to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (from, to)
    }
}

/// Where a page of an organisation scan starts.
pub(crate) enum OrgStart<'a> {
    /// At the first key of the first namespace.
    First,
    /// After this key of this shard.
    After(ShardKey, &'a [u8]),
    /// The token is invalid and matches nothing. Starting over would repeat keys.
    Invalid,
}

/// Marks the end of a page. A token is valid for the same scan on any node, even after keys are
/// added or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageToken(Bytes);

impl PageToken {
    /// Creates a token from bytes returned by [`as_bytes`](Self::as_bytes).
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Returns the token's bytes, for passing to a client.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Creates a token that resumes an organisation scan after all keys of `shard`.
    pub fn after_namespace(shard: &ShardKey) -> Self {
        // This is the greatest possible key, so no key of the namespace follows it.
        Self::in_org(shard, &[u8::MAX; KEY_BYTES_MAX])
    }

    /// Creates a token that resumes an organisation scan after `key` in `shard`.
    pub(crate) fn in_org(shard: &ShardKey, key: &[u8]) -> Self {
        // A namespace's name contains no zero byte, so that byte can separate it from the key.
        Self([shard.namespace().as_bytes(), &[0], key].concat().into())
    }

    /// Returns the shard and key of a token created by [`in_org`](Self::in_org), or `None` for any
    /// other bytes.
    fn split_org(&self, org: &str) -> Option<(ShardKey, &[u8])> {
        let end = self.0.iter().position(|byte| *byte == 0)?;
        let shard = ShardKey::new(org, str::from_utf8(&self.0[..end]).ok()?).ok()?;
        Some((shard, &self.0[end + 1..]))
    }
}

/// A page of entries in key order, all read at the same revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The namespace's revision at the time of the read.
    pub revision: u64,
    /// The keys.
    pub entries: Vec<Entry>,
    /// The token for the next page, if there may be more keys.
    pub next: Option<PageToken>,
}

/// A page of entries from several namespaces, sorted by namespace and then by key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OrgPage {
    /// The namespaces in order. Each part is consistent, but parts may be read at different times.
    pub parts: Vec<OrgPart>,
    /// The token for the next page, if there may be more keys.
    pub next: Option<PageToken>,
}

/// The part of a page that is in one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OrgPart {
    /// The namespace.
    pub shard: ShardKey,
    /// Its revision at the moment of the read.
    pub revision: u64,
    /// Its keys; never empty.
    pub entries: Vec<Entry>,
}

/// A namespace of an organisation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Namespace {
    /// Its name.
    pub shard: ShardKey,
    /// Its revision.
    pub revision: u64,
    /// The number of keys. `None` in a pinned read, which would have to count them.
    pub keys: Option<u64>,
    /// Bytes charged for the namespace.
    pub state_bytes: u64,
}

/// Namespaces in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamespacePage {
    /// The namespaces.
    pub namespaces: Vec<Namespace>,
    /// The page's last namespace, if there may be more. Pass it as `after` in the next call.
    pub next: Option<String>,
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Change {
    /// The revision of the change. All changes of a transaction share a revision.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// The written entry, or `None` if the key was deleted or expired.
    pub entry: Option<Entry>,
}

/// Changes of a namespace since a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Changes {
    /// The requested changes, in order.
    Changes {
        /// The namespace's revision at the moment of the read.
        revision: u64,
        /// The changes. A revision is never split between responses.
        changes: Vec<Change>,
        /// The revision to request next. All requested changes before it have been returned.
        next: u64,
    },
    /// Some requested changes were dropped from the change list.
    ///
    /// Read the current state, then request changes from the following revision. If the state is
    /// read in pages, use the revision after that of the first page.
    Compacted {
        /// The oldest available revision.
        oldest: u64,
    },
}
