//! Reads of old log entries, which the leader needs for followers that lag behind its cache.

use std::collections::BTreeMap;

use quorate_driver_api::{Index, Output};
use raft::storage::GetEntriesContext;

use super::store::FetchRequest;

/// Maximum number of followers that share one fetch. `raft` asks again for any further ones.
const FOLLOWERS_MAX: usize = 16;

/// The fetches that the host has not answered yet.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    by_ticket: BTreeMap<u64, Fetch>,
    last_ticket: u64,
}

#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) from: Index,
    /// The appends that wait for the entries, as `raft` identifies them.
    pub(super) contexts: Vec<GetEntriesContext>,
}

impl Fetches {
    pub(super) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// Asks the host for about `bytes` of entries. Requests for the same index share one fetch.
    pub(super) fn start(&mut self, request: FetchRequest, bytes: usize, out: &mut Output) {
        let FetchRequest { from, to, context } = request;
        if let Some(fetch) = self.by_ticket.values_mut().find(|fetch| fetch.from == from) {
            if fetch.contexts.len() < FOLLOWERS_MAX {
                fetch.contexts.push(context);
            }
            return;
        }
        self.last_ticket += 1;
        self.by_ticket.insert(self.last_ticket, Fetch { from, contexts: vec![context] });
        out.fetches.push((self.last_ticket, from..to, bytes));
    }

    /// Returns the fetch with this ticket, unless it was cancelled.
    pub(super) fn finish(&mut self, ticket: u64) -> Option<Fetch> {
        self.by_ticket.remove(&ticket)
    }

    pub(super) fn cancel_all(&mut self) {
        self.by_ticket.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_the_same_index_share_a_fetch() {
        let (mut fetches, mut out) = (Fetches::default(), Output::default());
        for from in [5, 7, 5] {
            let context = GetEntriesContext::empty(true);
            fetches.start(FetchRequest { from, to: 9, context }, 100, &mut out);
        }
        assert_eq!(out.fetches, [(1, 5..9, 100), (2, 7..9, 100)]);
        assert_eq!(fetches.finish(1).unwrap().contexts.len(), 2);
        fetches.cancel_all();
        assert!(fetches.finish(2).is_none());
    }
}
