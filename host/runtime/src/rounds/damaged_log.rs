//! The step of a round that discards the entries that the log cannot read.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_host_core::{Fetch, FetchFor, Fetched};
use quorate_replicator::GroupId;
use quorate_storage::Index;

use super::Rounds;

/// How long a read of corrupt entries waits before it checks whether they are trimmed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Rounds {
    pub(super) fn drop_unreadable(&mut self, now: Duration, last: BTreeMap<GroupId, Index>) {
        for (group, index) in last {
            self.groups[group.number() as usize].core.drop_log_through(index);
            self.schedule.wake(group.number() as usize);
        }
        self.files.log.maintain(now);
    }

    pub(super) fn postpone_fetch(&mut self, now: Duration, group: usize, fetch: Fetch) {
        self.postponed.push_back((now + RETRY_INTERVAL, group, fetch));
    }

    pub(super) fn retry_fetches(&mut self, now: Duration) {
        while let Some((_, group, fetch)) = self.postponed.pop_front_if(|(at, ..)| *at <= now) {
            let slot = &mut self.groups[group];
            let covered = slot.core.status().checkpoint;
            // An engine may hold back the trim for the very peer that waits for these entries.
            if matches!(fetch.reader, FetchFor::Engine(_)) && fetch.range.start <= covered {
                slot.core.fetched(fetch.reader, Fetched::Trimmed(covered + 1), &mut slot.effects);
            } else {
                slot.effects.fetches.push(fetch);
            }
            self.schedule.wake(group);
        }
    }
}
