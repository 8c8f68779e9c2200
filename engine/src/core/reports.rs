//! Reports from the shell: durable writes, fetched entries, checkpoints, snapshots and disk space.

use std::time::Duration;

use quorate_driver_api::{DecodedBatch, Input, Now};
use quorate_replicator::{Accepted, Event, RestoreError};
use quorate_storage::{Body, Entry, Index, Seq};

use super::HostCore;
use crate::compaction::Running;
use crate::effects::{Effects, FetchFor, Fetched};
use crate::local_metadata::LocalMetadata;
use crate::panics::catch_panic;
use crate::responders::Responders;
use crate::start::StoredCheckpoint;
use crate::subscriptions::{SubscriptionEndReason, SubscriptionId};

impl<C: Responders> HostCore<C> {
    /// Reports that every write up to `seq` is on stable storage.
    pub fn durable(&mut self, seq: Seq) {
        if self.stopped.is_none() && seq > self.durable {
            assert!(seq <= self.out.last_seq(), "only issued writes can become durable");
            self.made_durable(seq);
            self.inputs.push_back(Input::Durable(seq));
        }
    }

    /// Notes that every write up to `seq` is on stable storage.
    pub(super) fn made_durable(&mut self, seq: Seq) {
        self.durable = seq;
        while let Some((_, below)) = self.trims.pop_front_if(|(trim, _)| *trim <= seq) {
            self.state.trim(below);
        }
    }

    /// Queues an engine input, such as a message, a snapshot event or an admin request.
    pub fn input(&mut self, input: Input) {
        if self.stopped.is_none() {
            if let Input::SnapshotStaged { index, .. } = &input {
                self.staged = Some(*index);
            }
            self.inputs.push_back(input);
        }
    }

    /// Reports the result of a fetch.
    pub fn fetched(&mut self, reader: FetchFor, fetched: Fetched, effects: &mut Effects<C>) {
        if self.stopped.is_some() {
            return;
        }
        match (reader, fetched) {
            (FetchFor::Engine(ticket), Fetched::Entries(entries)) => {
                self.inputs.push_back(Input::Fetched { ticket, entries });
            }
            (FetchFor::Engine(ticket), Fetched::Trimmed(_)) => {
                self.inputs.push_back(Input::Fetched { ticket, entries: Vec::new() });
            }
            (FetchFor::Subscription(id), Fetched::Trimmed(_)) => self.end_as_compacted(id, effects),
            (FetchFor::Subscription(id), Fetched::Entries(entries)) => {
                // The skipped slots of an entry are forgotten once the entry is trimmed.
                if entries.first().is_some_and(|(entry, _)| entry.index < self.log_first) {
                    return self.end_as_compacted(id, effects);
                }
                let mut batches = Vec::with_capacity(entries.len());
                for (entry, _) in entries {
                    let entry = self.proved.entry(entry.index).unwrap_or(entry);
                    match self.accepted_of(&entry) {
                        Ok(accepted) => batches.push((entry.index, accepted)),
                        Err(cause) => return self.fault(cause, effects),
                    }
                }
                effects.chunks.extend(self.subscriptions.fetched(id, self.epoch(), &batches));
            }
        }
    }

    fn end_as_compacted(&mut self, id: SubscriptionId, effects: &mut Effects<C>) {
        self.subscriptions.remove(id);
        let (oldest, snapshot) = self.oldest_readable();
        effects.over.push((id, SubscriptionEndReason::Compacted { oldest, snapshot }));
    }

    /// Returns the frames that were accepted in a retained entry.
    pub(super) fn accepted_of(&self, entry: &Entry) -> Result<Vec<Accepted>, String> {
        let Body::Frames(bytes) = &entry.body else { return Ok(Vec::new()) };
        let batch = DecodedBatch::decode(bytes)
            .map_err(|error| format!("entry {} of the log cannot be read: {error}", entry.index))?;
        let skipped = self.state.skipped(entry.index);
        let frames =
            (0..).zip(batch.frames).filter(|(slot, _)| skipped.binary_search(slot).is_err());
        Ok(frames
            .map(|(slot, frame)| Accepted {
                position: self.state.position_of(entry.index, slot),
                frame,
            })
            .collect())
    }

    /// Reports that the checkpoint at `index` is stored.
    pub fn checkpointed(&mut self, now: Now, index: Index, effects: &mut Effects<C>) {
        if self.stopped.is_some() {
            return;
        }
        let (Running { mark, state, .. }, trim_below) = self.compaction.finish(index, now);
        self.inputs.push_back(Input::Checkpointed { index, mark, state, trim_below });
        if self.compaction.stores() {
            effects.events.push(Event::Checkpoint { group: self.config.group, index });
        }
    }

    /// Restores the state from the snapshot that [`Effects::install`] named, once it is installed
    /// on disk.
    ///
    /// # Errors
    ///
    /// The state cannot be restored. The caller must then stop the group with [`fail`](Self::fail).
    pub fn installed(
        &mut self,
        now: Now,
        stored: StoredCheckpoint<'_>,
    ) -> Result<(), RestoreError> {
        let (index, mark) = self.installing.take().expect("an install was requested");
        assert_eq!(index, stored.index, "the installed snapshot is the requested one");
        let sessions = self.config.sessions;
        let StoredCheckpoint { state, words, own, machine, host, .. } = stored;
        let own = LocalMetadata::decode(&own)?;
        let words = (&words[..], &own.state[..]);
        let restore = || self.state.restore(index, state, words, sessions, machine, host);
        // The simulator matches "panic", so that text must not change.
        catch_panic(restore).unwrap_or_else(|panic| {
            Err(RestoreError::new(format!("panic during restore: {panic}")))
        })?;
        self.reset_to = None;
        self.mark = mark;
        self.observe_log_time(now, true);
        self.compaction.installed(index, now);
        // The log was reset to start after the snapshot.
        self.log_first = self.log_first.max(index + 1);
        self.pool.skip_to(index);
        self.reads.release(|placed| placed.index <= index);
        self.subscriptions.gap();
        self.proved.gap();
        self.inputs.push_back(Input::Applied { index, state: self.state.history_hash().history });
        Ok(())
    }

    /// Reports whether the disk is too full to accept more frames.
    pub fn storage_full(&mut self, full: bool, effects: &mut Effects<C>) {
        if self.storage_full != full {
            self.storage_full = full;
            (self.leads_for, self.leads_until) = (Duration::ZERO, Now::ZERO);
            effects.events.push(Event::Storage { full });
        }
    }
}
