//! Reads of this node's applied state.

use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{ReadError, ShardKey};

use crate::kv::budget::Budget;
use crate::kv::page::{
    Change, Changes, Entry, Got, Namespace, NamespacePage, OrgPage, OrgPart, OrgStart, Page,
    PageToken, Scan,
};
use crate::kv::{TABLE, past};
use crate::limits::{
    PAGE_BYTES_MAX, PAGE_CHANGES_EXAMINED_MAX, PAGE_KEYS_MAX, PAGE_LOADED_BYTES_MAX,
    PAGE_NAMESPACES_MAX,
};
use crate::shards::ShardsInternals as _;
use crate::{ShardView, Shards};

/// Reads this node's applied state, which may be stale, without waiting for other nodes.
///
/// [`Kv`](crate::Kv) offers the same reads after a barrier.
#[derive(Clone, Debug)]
pub struct Local {
    pub(super) shards: Shards,
}

impl Shards {
    /// Returns a handle for local KV reads.
    pub fn kv(&self) -> Local {
        Local { shards: self.clone() }
    }
}

impl Local {
    /// Like [`query`](Self::query), but delays neither the runtime nor consensus.
    pub(super) async fn slow_query(
        &self,
        shard: &ShardKey,
        query: Bytes,
        is_compared: bool,
    ) -> Result<Bytes, ReadError> {
        let gate = Arc::clone(&self.shards.world_of(shard)?.read_gate);
        let (this, shard) = (self.clone(), shard.clone());
        gate.run(Box::new(move || this.shards.answer(&shard, &query, is_compared))).await
    }

    /// Returns the namespace's revision, or 0 if it was never changed.
    ///
    /// # Errors
    ///
    /// As [`Shards::read`]. The other read methods fail in the same way.
    pub fn revision(&self, shard: &ShardKey) -> Result<u64, ReadError> {
        Ok(self.shards.read(shard, |view| view.revision())?.unwrap_or(0))
    }

    /// Returns whether this node has applied all changes of the namespace up to `revision`.
    pub(crate) fn has_reached(&self, shard: &ShardKey, revision: u64) -> Result<bool, ReadError> {
        // A namespace that does not exist will have no change at or below its floor.
        self.shards.read_or_empty(shard, |it| revision <= it.revision().max(it.revision_floor()))
    }

    /// Reads one key.
    pub fn get(&self, shard: &ShardKey, key: &[u8]) -> Result<Got, ReadError> {
        let got = self.shards.read(shard, |view| {
            let entry = view.get(TABLE, key).map(|row| Entry::of(Bytes::copy_from_slice(key), row));
            Got { revision: view.revision(), entry }
        })?;
        Ok(got.unwrap_or(Got { revision: 0, entry: None }))
    }

    /// Passes a query to the extension that owns its kind; see [`Shards::query`].
    pub fn query(&self, shard: &ShardKey, query: &[u8]) -> Result<Bytes, ReadError> {
        self.shards.query(shard, query)
    }

    /// Like [`query`](Self::query), but first waits for a write to the rows that the query
    /// [awaits](crate::Extension::awaited), or for `timeout`.
    ///
    /// # Errors
    ///
    /// As [`next_changes`](Self::next_changes).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn waiting_query(
        &self,
        shard: &ShardKey,
        query: &[u8],
        timeout: impl Future<Output = ()>,
    ) -> Result<Bytes, ReadError> {
        self.shards.occupancy().until_free(Some(shard)).await;
        if let Some(rows) = self.shards.awaited(shard, query)? {
            let world = self.shards.world_of(shard)?;
            let waiter = world.waiters.register(shard, rows.table, &rows.prefix)?;
            // A write or a move before the registration has notified nobody.
            let is_unchanged = self.shards.awaited(shard, query)? == Some(rows);
            if is_unchanged && self.shards.is_world_of(shard, &world) {
                waiter.wait(timeout).await;
                self.shards.occupancy().until_free(Some(shard)).await;
                if waiter.changed_at().is_none() && self.shards.is_closed(shard, &world) {
                    return Err(ReadError::Closed);
                }
            }
        }
        self.query(shard, query)
    }

    /// Returns a page of at most [`PAGE_KEYS_MAX`] keys. The page ends early with the entry that
    /// reaches [`PAGE_BYTES_MAX`].
    pub fn scan(&self, shard: &ShardKey, scan: &Scan) -> Result<Page, ReadError> {
        let last = scan.token().map(|token| &token.as_bytes()[..]);
        let read = self.shards.read(shard, |view| {
            let mut budget = Budget::new(scan.keys_max());
            let entries = entries(view, scan, last, &mut budget);
            Page { revision: view.revision(), next: budget.token(&entries), entries }
        })?;
        Ok(read.unwrap_or(Page { revision: 0, entries: Vec::new(), next: None }))
    }

    /// Lists up to `max` organisations that follow `after`, in byte order; see [`Shards::orgs`].
    pub fn orgs(&self, after: Option<&str>, max: usize) -> Vec<String> {
        self.shards.orgs(after, max)
    }

    /// Returns the revision and size of a namespace, or `None` if it was never changed. This does
    /// not load a [cold](crate::ShardsBuilder::cold) namespace.
    pub fn namespace(&self, shard: &ShardKey) -> Result<Option<Namespace>, ReadError> {
        let world = self.shards.world_of(shard)?;
        let Some(found) = world.shard(shard) else { return Ok(None) };
        let state = world.lock(&found)?;
        // The namespace may have been removed since the lookup.
        Ok(state.exists().then(|| Namespace {
            shard: shard.clone(),
            revision: state.revision,
            keys: Some(state.keys()),
            state_bytes: state.bytes,
        }))
    }

    /// Lists up to `max` namespaces of `org` that follow `after`, in byte order. `max` is capped at
    /// [`PAGE_KEYS_MAX`]. The page is empty if `org` or `after` is not a valid name.
    pub fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<NamespacePage, ReadError> {
        let max = max.clamp(1, PAGE_KEYS_MAX);
        let names = self.shards.namespaces(org, after, max);
        let next = (names.len() == max)
            .then(|| names.last().map(|shard| shard.namespace().to_owned()))
            .flatten();
        let mut namespaces = Vec::with_capacity(names.len());
        for shard in names {
            namespaces.extend(self.namespace(&shard)?);
        }
        Ok(NamespacePage { namespaces, next })
    }

    /// Returns a page of keys across an organisation's namespaces, ordered by namespace and key.
    ///
    /// Each namespace's part is consistent and has its own revision. The page is empty if `org` or
    /// the token is invalid. [Cold](crate::ShardsBuilder::cold) namespaces stay cold.
    pub fn scan_org(&self, org: &str, scan: &Scan) -> Result<OrgPage, ReadError> {
        let resumed = match scan.org_start(org) {
            OrgStart::First => None,
            OrgStart::After(shard, key) => Some((shard, key)),
            OrgStart::Invalid => return Ok(OrgPage { parts: Vec::new(), next: None }),
        };
        let mut budget = Budget::new(scan.keys_max());
        let mut parts: Vec<OrgPart> = Vec::new();
        // Resume in the namespace where the previous page ended.
        let (first, mut last_key) = resumed.unzip();
        let mut names = Vec::from_iter(first);
        let mut after: Option<String> = None;
        let (mut visited, mut loaded_bytes) = (0, 0);
        loop {
            for shard in names {
                visited += 1;
                // Take the key even if this node lacks the namespace, so that the next namespace
                // starts at its first key.
                let last_key = last_key.take();
                let world = self.shards.world_of(&shard)?;
                let part = world.peek(&shard, &mut loaded_bytes, |view| OrgPart {
                    shard: shard.clone(),
                    revision: view.revision(),
                    entries: entries(view, scan, last_key, &mut budget),
                })?;
                parts.extend(part.filter(|part| !part.entries.is_empty()));
                // The next page starts in this namespace, so ending in the first makes no progress.
                let has_loaded_enough = visited > 1 && loaded_bytes >= PAGE_LOADED_BYTES_MAX;
                if budget.is_spent() || visited == PAGE_NAMESPACES_MAX || has_loaded_enough {
                    let read = parts.last().filter(|part| part.shard == shard);
                    let last = read.and_then(|part| part.entries.last());
                    let key = last.map_or(&[][..], |entry| &entry.key);
                    let next = Some(PageToken::in_org(&shard, key));
                    return Ok(OrgPage { parts, next });
                }
                after = Some(shard.namespace().to_owned());
            }
            names = self.shards.namespaces(org, after.as_deref(), PAGE_KEYS_MAX);
            if names.is_empty() {
                return Ok(OrgPage { parts, next: None });
            }
        }
    }

    /// Returns the changes to keys that start with `prefix`, from revision `from` on.
    ///
    /// Stops after `max` changes, capped at [`PAGE_KEYS_MAX`], after [`PAGE_BYTES_MAX`], or after
    /// [`PAGE_CHANGES_EXAMINED_MAX`], but never splits a revision.
    pub fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
    ) -> Result<Changes, ReadError> {
        // Revision 0 has no changes, so treat it as 1.
        let from = from.max(1);
        self.shards.read_or_empty(shard, |view| changes(view, from, prefix, max))
    }

    /// Like [`changes`](Self::changes), but if there are none yet, waits for one or for `timeout`.
    ///
    /// The result may be empty before the timeout, too. Writes to other keys do not wake the
    /// caller, and cannot make it fall behind the history while it waits.
    ///
    /// # Errors
    ///
    /// [`ReadError::Closed`] once the machine is dropped, and [`ReadError::Overloaded`] above
    /// [`WAITERS_MAX`](crate::limits::WAITERS_MAX).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn next_changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        timeout: impl Future<Output = ()>,
    ) -> Result<Changes, ReadError> {
        self.shards.occupancy().until_free(Some(shard)).await;
        let world = self.shards.world_of(shard)?;
        let waiter = world.waiters.register(shard, TABLE, prefix)?;
        let next = match self.changes(shard, from, prefix, PAGE_KEYS_MAX)? {
            // A move before the registration has notified nobody.
            Changes::Changes { revision, changes, next }
                if changes.is_empty()
                    && next > revision
                    && self.shards.is_world_of(shard, &world) =>
            {
                next
            }
            found => return Ok(found),
        };
        waiter.wait(timeout).await;
        self.shards.occupancy().until_free(Some(shard)).await;
        // Read the revision first: every write up to it has then notified the waiter.
        let revision = match world.read(shard, |view| view.revision()) {
            // The move has notified the waiter, too.
            Err(ReadError::Moving { .. }) => 0,
            read => read?.unwrap_or(0),
        };
        let changed_at = waiter.changed_at();
        if changed_at.is_none() && self.shards.is_closed(shard, &world) {
            return Err(ReadError::Closed);
        }
        let from = next.max(changed_at.unwrap_or(revision + 1));
        self.changes(shard, from, prefix, PAGE_KEYS_MAX)
    }

    /// Reads one key as it was at `revision`.
    ///
    /// Returns `None` if this node has not reached the revision, or no longer
    /// [retains](crate::ShardsBuilder::history_bytes) the changes since. The read examines these
    /// changes, and blocks the shard's frames meanwhile.
    pub fn get_at(
        &self,
        shard: &ShardKey,
        key: &[u8],
        revision: u64,
    ) -> Result<Option<Got>, ReadError> {
        let read = self.shards.read(shard, |view| {
            let earlier = past::undone(view, revision, |it| it == key)?.remove(key);
            let row = earlier.unwrap_or_else(|| view.get(TABLE, key));
            let entry = row.map(|row| Entry::of(Bytes::copy_from_slice(key), row));
            Some(Got { revision, entry })
        })?;
        Ok(read.unwrap_or_else(|| (revision == 0).then_some(Got { revision, entry: None })))
    }
}

fn changes(view: ShardView<'_>, from: u64, prefix: &[u8], max: usize) -> Changes {
    let Some(history) = view.history(from) else {
        return Changes::Compacted { oldest: view.history_oldest() };
    };
    let (revision, max) = (view.revision(), max.clamp(1, PAGE_KEYS_MAX));
    let mut changes = Vec::new();
    // The revisions of the last change that was taken, and of the last that was examined.
    let (mut last_taken, mut last_examined) = (0, 0);
    let mut bytes = 0;
    for (examined, (table, change)) in history.enumerate() {
        let is_wanted = table == TABLE && change.key.starts_with(prefix);
        let is_full = is_wanted && (changes.len() >= max || bytes >= PAGE_BYTES_MAX);
        if is_full && last_taken < change.revision
            || examined >= PAGE_CHANGES_EXAMINED_MAX && last_examined < change.revision
        {
            return Changes::Changes { revision, changes, next: change.revision };
        }
        last_examined = change.revision;
        if is_wanted {
            bytes += change.key.len() + change.row.map_or(0, |row| row.bytes().len());
            let key = Bytes::copy_from_slice(change.key);
            let entry = change.row.map(|row| Entry::of(key.clone(), row));
            changes.push(Change { revision: change.revision, key, entry });
            last_taken = change.revision;
        }
    }
    Changes::Changes { revision, changes, next: from.max(revision + 1) }
}

fn entries(
    view: ShardView<'_>,
    scan: &Scan,
    last: Option<&[u8]>,
    budget: &mut Budget,
) -> Vec<Entry> {
    let (from, to) = scan.bounds(last);
    let mut entries = Vec::new();
    for (key, row) in view.range(TABLE, from, to) {
        if budget.is_spent() {
            break;
        }
        let entry = Entry::of(Bytes::copy_from_slice(key), row);
        budget.take(&entry);
        entries.push(entry);
    }
    entries
}
