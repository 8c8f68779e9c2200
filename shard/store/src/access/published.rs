//! The policies of a node's groups, for readers on other threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_replicator::GroupId;
use quorate_replicator::support::key_file::REVOKED_CLIENT;

use super::default_rules::DefaultRules;
use super::policy::Policy;
use super::wire::READ_DEFAULT_RULES;
use crate::envelope;

/// Each group's copy of the policy, as applied on this node.
#[derive(Debug, Default)]
pub(crate) struct Published {
    /// Whether any group has ever had a policy. Requests need no lookup until then.
    exists: AtomicBool,
    /// Whether the log had a change of the policy at the start, which may not be applied yet.
    pub(crate) is_expected: AtomicBool,
    by_group: RwLock<Vec<Arc<Policy>>>,
    pub(crate) default_rules: OnceLock<DefaultRules>,
    pub(crate) observer: OnceLock<Arc<dyn PolicyObserver>>,
}

/// Is notified of each access policy that a node applies, before the node applies any later frame.
pub trait PolicyObserver: std::fmt::Debug + Send + Sync {
    /// Runs on the thread that applies the policy.
    fn observe(&self, policy: &Policy);
}

impl Published {
    /// Sets the policy of an existing group, or of the next one.
    pub(crate) fn set(&self, group: usize, policy: &Arc<Policy>) {
        if policy.version() > 0 {
            self.observer.get().into_iter().for_each(|observer| observer.observe(policy));
            self.exists.store(true, Ordering::Release);
        }
        let mut by_group = self.by_group.write();
        match by_group.get_mut(group) {
            Some(known) => *known = Arc::clone(policy),
            None => by_group.push(Arc::clone(policy)),
        }
    }

    #[inline]
    pub(crate) fn exists(&self) -> bool {
        self.exists.load(Ordering::Acquire)
    }

    /// Returns the policy of a group. An address may name one that does not exist, and has none.
    pub(crate) fn of(&self, group: GroupId) -> Arc<Policy> {
        let by_group = self.by_group.read();
        by_group.get(group.number() as usize).cloned().unwrap_or_default()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Policy>> {
        self.by_group.read().clone()
    }

    /// Answers the query [`READ_REVOCATIONS`](super::READ_REVOCATIONS).
    pub(crate) fn answer_revocations(&self, query: &[u8]) -> Bytes {
        let asked = envelope::open_op(query).and_then(|(_, it)| envelope::decode_body(it));
        let ((client, known), policy): ((&str, u64), _) =
            (asked.unwrap_or_default(), self.of(GroupId::new(0)));
        let is_relevant = |it: &&str| {
            it.strip_prefix(REVOKED_CLIENT).is_none_or(|it| it.split(' ').next() == Some(client))
        };
        let entries =
            policy.revocations().filter(is_relevant).take_while(|_| policy.version() != known);
        let mut answer = Vec::new();
        envelope::begin_answer(&mut answer);
        envelope::write_body(&mut answer, &(policy.version(), entries.collect::<Vec<_>>()));
        answer.into()
    }

    /// Answers the query for the policy of a group, or for the default rules.
    ///
    /// The default rules are those that this node enforces while the policy has no rule.
    pub(crate) fn answer(&self, group: GroupId, query: &[u8]) -> Bytes {
        // The body is `true` if the client can decode the newer parts of a policy: revocations and
        // total size limits. An older client gets the policy without them.
        let knows_additions =
            envelope::open_op(query).and_then(|(_, it)| envelope::decode_body(it));
        let policy = match query.starts_with(&envelope::header(READ_DEFAULT_RULES)) {
            true => self.default_rules.get().map(DefaultRules::policy).cloned().unwrap_or_default(),
            false => self.of(group),
        };
        let policy = if knows_additions == Ok(true) {
            policy.encode()
        } else {
            policy.without_additions().encode()
        };
        let mut answer = Vec::new();
        envelope::begin_answer(&mut answer);
        envelope::write_body(&mut answer, &Bytes::from(policy));
        answer.into()
    }
}
