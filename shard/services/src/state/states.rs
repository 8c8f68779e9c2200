//! The values of one type in all namespaces.
//!
//! A namespace holds at most one *value* of each replicated type. Each consensus group lists only
//! its own namespaces, so the iterator asks the groups one after the other.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;

use quorate_replicator::{BackendExt as _, Error, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::{Replicated, wire};

use crate::state::State;
use crate::state::retries::retry_read;

/// Iterates over the namespaces that have a value of `T`, on a node or through a client.
///
/// A namespace has a value from its first command until it is [removed](State::remove). A value
/// that exists during the whole iteration appears exactly once. The order is unspecified. The
/// iterator holds one page of names at a time, and reads no value.
pub struct States<T> {
    kv: Kv,
    /// The groups that are not fully listed yet, each as a namespace that routes a query to it.
    /// `None` before the first page.
    groups: Option<VecDeque<ShardKey>>,
    /// The last namespace fetched from the first of `groups`. The next page starts after it.
    after: Option<ShardKey>,
    /// The namespaces that were fetched, but not returned yet.
    page: VecDeque<ShardKey>,
    of: PhantomData<fn() -> T>,
}

impl<T: Replicated> States<T> {
    /// Creates an iterator whose handles use the session and the rights of `kv`.
    pub const fn new(kv: Kv) -> Self {
        Self { kv, groups: None, after: None, page: VecDeque::new(), of: PhantomData }
    }

    /// Returns the handle of the next value, or `None` after the last.
    ///
    /// # Errors
    ///
    /// A group is unavailable for ten seconds, the node has no such type, or the right to read all
    /// namespaces is missing. Another call continues at the same place.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the next call continues where this one stopped.
    pub async fn next(&mut self) -> Result<Option<State<T>>, Error> {
        let kv = &self.kv;
        let all = || kv.session().backend().shard_of_each_active_group().into();
        let groups = self.groups.get_or_insert_with(all);
        while self.page.is_empty()
            && let Some(group) = groups.front()
        {
            let body = (T::NAME, &self.after);
            let ask = |options| kv.ask(group, wire::NAMESPACES, &body, options);
            self.page = retry_read(ReadOptions::default(), ask).await?;
            // A page that is not full is the last of its group.
            self.after = self.page.back().filter(|_| self.page.len() == wire::PAGE_MAX).cloned();
            if self.after.is_none() {
                groups.pop_front();
            }
        }
        Ok(self.page.pop_front().map(|namespace| State::new(kv.clone(), &namespace)))
    }
}

impl<T: Replicated> fmt::Debug for States<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("States").field(&T::NAME).finish()
    }
}
