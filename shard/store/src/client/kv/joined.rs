//! Detects a node that has not joined or received its state yet, so that a reader does not mistake
//! its empty state for the cluster's data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_replicator::{Backend, GroupStatus, ReadError, ShardKey};

/// Remembers that the node has joined all groups, since a status is too costly for every read.
#[derive(Clone, Debug, Default)]
pub(super) struct Joined(Arc<AtomicBool>);

impl Joined {
    /// Fails unless the node has joined the group of `shard`, or every group if there is none.
    pub(super) fn check(
        &self,
        backend: &dyn Backend,
        shard: Option<&ShardKey>,
    ) -> Result<(), ReadError> {
        if self.0.load(Ordering::Acquire) {
            return Ok(());
        }
        let status = backend.status();
        let lacks_data =
            |it: &&GroupStatus| !it.has_joined() || it.applied == 0 && it.log_first > 1;
        // A read of a moved namespace notices by itself that its group has no data.
        let mut outside = status.home_groups().iter().filter(lacks_data).peekable();
        if outside.peek().is_none() {
            self.0.store(true, Ordering::Release);
        }
        let wanted = shard.map(|shard| backend.group(shard));
        let Some(group) = outside.find(|it| wanted.is_none_or(|wanted| it.group == wanted)) else {
            return Ok(());
        };
        let reason = group.reason.as_deref().unwrap_or("it is catching up; try again");
        Err(ReadError::NotJoined { problem: format!("{} has no data yet: {reason}", status.node) })
    }
}
