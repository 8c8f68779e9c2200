//! Divides the memory for [retained changes](crate::store::changes::retained) among the groups of a
//! node.
//!
//! All groups together keep at most four times the limit of one. Half of that is divided evenly.
//! The other half is a pool, from which a busy group borrows up to its limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One group's part of the budget.
#[derive(Debug, Default)]
pub(crate) struct HistoryBudget {
    group_bytes_max: u64,
    node: Arc<NodeBudget>,
    borrowed: u64,
}

#[derive(Debug, Default)]
struct NodeBudget {
    groups: AtomicU64,
    lent: AtomicU64,
}

impl HistoryBudget {
    /// Returns the part of the first group.
    pub(crate) fn new(group_bytes_max: u64) -> Self {
        let node = NodeBudget { groups: 1.into(), lent: 0.into() };
        Self { group_bytes_max, node: Arc::new(node), borrowed: 0 }
    }

    /// Returns the part of a further group.
    pub(crate) fn sibling(&self) -> Self {
        self.node.groups.fetch_add(1, Ordering::Relaxed);
        self.successor()
    }

    /// Returns the part for a state that replaces this group's.
    pub(crate) fn successor(&self) -> Self {
        Self { group_bytes_max: self.group_bytes_max, node: Arc::clone(&self.node), borrowed: 0 }
    }

    pub(crate) fn group_bytes_max(&self) -> u64 {
        self.group_bytes_max
    }

    /// Returns how many of `bytes` the group may keep. Replaces its previous request.
    pub(crate) fn request(&mut self, bytes: u64) -> u64 {
        let half = self.group_bytes_max.saturating_mul(2);
        let wanted = bytes.min(self.group_bytes_max);
        let own = wanted.min(half / self.node.groups.load(Ordering::Relaxed).max(1));
        let before = self.borrowed;
        if wanted - own != before {
            self.node.lent.update(Ordering::Relaxed, Ordering::Relaxed, |lent| {
                let others = lent - before;
                self.borrowed = (wanted - own).min(half - others);
                others + self.borrowed
            });
        }
        own + self.borrowed
    }
}

impl Drop for HistoryBudget {
    fn drop(&mut self) {
        self.request(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_groups_borrow_until_the_node_has_four_times_the_limit() {
        let mut groups = vec![HistoryBudget::new(100)];
        for _ in 1..10 {
            groups.push(groups[0].sibling());
        }
        let kept: Vec<_> = groups.iter_mut().map(|group| group.request(500)).collect();
        assert_eq!(kept, [100, 100, 60, 20, 20, 20, 20, 20, 20, 20]);

        groups[0] = groups[0].successor();
        assert_eq!(groups[1].request(50), 50);
        assert_eq!([groups[9].request(500), groups[8].request(500)], [100, 70]);
    }
}
