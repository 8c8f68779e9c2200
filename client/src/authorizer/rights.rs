//! Checks a request against the access rules, and confirms that the node's rules are recent.
//!
//! A *principal* is a client's name in the rules, and a `Need` is the right that its request
//! requires. Each group stores its rules as a *policy*. While no policy is enforced, the node's own
//! *default rules* apply, if it has any.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_replicator::{Backend, Consistency, ReadError, ShardKey};
use quorate_shard::access::{DefaultRules, Denial, Policy, Right};
use quorate_shard::kv::{Applied, KvReadError, OrgReadOptions, Reads as _};
use quorate_shard::{Shards, ShardsInternals as _};

use crate::account::{Account, Accounts};

/// The right to read this namespace is the right to monitor the nodes. It needs no data.
pub(super) static STATUS: LazyLock<ShardKey> =
    LazyLock::new(|| ShardKey::new("quorate", "status").expect("both names are valid"));

/// What a request needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Need<'a> {
    /// A right on one namespace.
    Namespace(Right, &'a ShardKey),
    /// The right to read or to watch a namespace. Both show its revision.
    Revision(&'a ShardKey),
    /// Any right on any namespace, by the rules of the group of this one.
    Position(&'a ShardKey),
    /// The right to administer the cluster, by the rules of the group of this namespace.
    ClusterAdmin(&'a ShardKey),
    /// The right to read all namespaces, checked against the access rules of the given namespace's
    /// group.
    Whole(&'a ShardKey),
    /// A right on all namespaces.
    All(Right),
    /// A right on all namespaces of an organisation.
    AllOfOrg(Right, &'a str),
    /// A right on some namespace, which need not exist.
    Any(Right),
    /// A right on some namespace of an organisation, which need not exist.
    AnyOfOrg(Right, &'a str),
}

impl<'a> Need<'a> {
    /// Returns a namespace of the group whose rules decide, or `None` if all groups must agree.
    fn shard(self) -> Option<&'a ShardKey> {
        match self {
            Self::Namespace(_, shard)
            | Self::Revision(shard)
            | Self::Position(shard)
            | Self::Whole(shard)
            | Self::ClusterAdmin(shard) => Some(shard),
            Self::All(_) | Self::AllOfOrg(..) | Self::Any(_) | Self::AnyOfOrg(..) => None,
        }
    }

    fn check(self, policy: &Policy, principal: &str) -> Result<(), Denial> {
        let lacks =
            |what: String| Err(Denial::forbidden(format_args!("{principal} has no {what}")));
        match self {
            Self::Namespace(right, shard) => policy.check(principal, right, shard),
            Self::Revision(shard) if policy.allows(principal, Right::Read, shard) => Ok(()),
            Self::Revision(shard) => policy.check(principal, Right::Watch, shard),
            Self::Position(_) if !Right::ALL.iter().any(|it| policy.allows_any(principal, *it)) => {
                lacks("right on any namespace".into())
            }
            Self::ClusterAdmin(_) => policy.check_all(principal, Right::Admin),
            Self::Whole(_) => policy.check_all(principal, Right::Read),
            Self::All(right) => policy.check_all(principal, right),
            Self::AllOfOrg(right, org) if !policy.allows_org(principal, right, org) => {
                lacks(format!("{right} right on all namespaces of {org:?}"))
            }
            Self::Any(right) if !policy.allows_any(principal, right) => {
                lacks(format!("{right} right on any namespace"))
            }
            Self::AnyOfOrg(right, org) if !policy.allows_in_org(principal, right, org) => {
                lacks(format!("{right} right on any namespace of {org:?}"))
            }
            Self::Position(_) | Self::AllOfOrg(..) | Self::Any(_) | Self::AnyOfOrg(..) => Ok(()),
        }
    }
}

/// The rights of one principal, as this node knows them.
#[derive(Debug)]
pub(super) struct Rights {
    // The next three fields check no right.
    pub(super) applied: Applied,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) shards: Shards,
    pub(super) account: Arc<Account>,
    principal: Box<str>,
    /// The node's default rules, which apply while no access rules are stored. `None` if the node
    /// has none, or if they give this principal all rights.
    restriction: Option<DefaultRules>,
    staleness_max: Duration,
}

impl Rights {
    /// Creates the access checks for `principal`. `shards` is the node's store, which has the
    /// rules. `staleness_max` is how old the rules by which `confirm` permits a request may be.
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        shards: &Shards,
        principal: &str,
        staleness_max: Duration,
    ) -> Self {
        Self {
            applied: Applied::new(Arc::clone(&backend), shards),
            backend,
            shards: shards.clone(),
            account: shards.accountant::<Accounts>().of(principal),
            principal: principal.into(),
            // The default rules do not restrict their own administrators.
            restriction: shards
                .default_rules()
                .filter(|it| !it.is_administrator(principal))
                .cloned(),
            staleness_max,
        }
    }

    /// Checks that the principal has the right in `need`, by the access rules (the *policy*) that
    /// this node has applied so far. Without stored rules, the node's default rules decide.
    pub(super) fn check(&self, need: Need<'_>) -> Result<(), Denial> {
        if !self.shards.has_policy() {
            return self.check_default_rules(need);
        }
        // Record that the principal is using the node, because the node shares its time among the
        // principals that do. A check on the namespace `STATUS` is only monitoring, and does not
        // count.
        if need.shard().is_some_and(|shard| *shard != *STATUS) {
            self.account.pace.note_read(&self.principal);
        }
        let check = |policy: &Arc<Policy>| match policy.is_enforced() {
            true => need.check(policy, &self.principal),
            false => self.check_default_rules(need),
        };
        // A need that names no namespace must pass the policy of every group.
        match need.shard() {
            Some(shard) => check(&self.shards.policy(shard)),
            None => self.shards.policies().iter().try_for_each(check),
        }
    }

    /// Checks a need against the node's default rules. Passes if they do not restrict this
    /// principal.
    fn check_default_rules(&self, need: Need<'_>) -> Result<(), Denial> {
        let Self { restriction: Some(rules), principal, .. } = self else { return Ok(()) };
        rules.check(principal, |policy| need.check(policy, principal))
    }

    pub(super) fn check_monitor(&self) -> Result<(), Denial> {
        self.check(Need::Namespace(Right::Read, &STATUS))
    }

    /// Checks that the principal has the right in `need`, by rules at most `staleness_max` old.
    ///
    /// This usually takes a read barrier. If no rules are stored and the default rules permit the
    /// request, it returns at once.
    ///
    /// If the principal lacks the right, this returns the denial even if the barrier has failed
    /// too. The barrier's error could reveal something to a principal without access.
    pub(super) async fn confirm(
        &self,
        need: Need<'_>,
        within: Duration,
    ) -> Result<(), KvReadError> {
        // After a restart, the log may have rules that are not applied yet; `expects_policy` says
        // so. Read it before `is_enforced`. In the reverse order, the node could apply the rules
        // and clear the flag between the two reads, and both would say that no rules exist.
        if !self.shards.expects_policy()
            && !self.is_enforced(need)
            && self.check_default_rules(need).is_ok()
        {
            return Ok(());
        }
        // Choose how fresh the rules must be, and wait until this node has applied them.
        let level = match self.check(need) {
            Ok(()) => Consistency::Bounded(self.staleness_max),
            // This node may not have applied a right that was just granted.
            Err(_) => Consistency::Linearizable,
        };
        let confirmed = match need.shard() {
            Some(shard) => {
                let barrier = self.backend.read_barrier(shard, level, within).await;
                barrier.map(drop).map_err(KvReadError::from)
            }
            None => {
                // A listing passes a barrier in every group.
                let options = OrgReadOptions::default().consistency(level).within(within);
                self.applied.orgs(None, 1, options).await.map(drop)
            }
        };
        // Check again, because the barrier may have brought newer rules.
        self.check(need).map_err(refused)?;
        confirmed
    }

    /// Like [`check`](Self::check), but updates the rules before it denies.
    pub(super) async fn precheck(&self, need: Need<'_>, within: Duration) -> Result<(), Denial> {
        if self.check(need).is_ok() {
            return Ok(());
        }
        // Boxed, so that the future of each permitted request stays small.
        let confirmed = Box::pin(self.confirm(need, within)).await;
        confirmed.err().and_then(|error| error.denial()).map_or(Ok(()), Err)
    }

    /// Runs a read between two checks.
    ///
    /// The second check sees rules that are at least as new as the data. A principal therefore
    /// never reads what was written after its right was revoked, however much the node lags.
    pub(super) async fn around<T>(
        &self,
        need: Need<'_>,
        within: Duration,
        read: impl Future<Output = Result<T, KvReadError>>,
    ) -> Result<T, KvReadError> {
        self.confirm(need, within).await?;
        let answer = read.await;
        self.check(need).map_err(refused)?;
        answer
    }

    fn is_enforced(&self, need: Need<'_>) -> bool {
        self.shards.has_policy()
            && match need.shard() {
                Some(shard) => self.shards.policy(shard).is_enforced(),
                None => self.shards.policies().iter().any(|policy| policy.is_enforced()),
            }
    }
}

pub(super) fn refused(denial: Denial) -> KvReadError {
    KvReadError::Refused(denial.into())
}

/// Converts an error for a method of `Backend`. A denial becomes `Unreachable`, because released
/// clients could not decode a new variant of `ReadError`.
pub(super) fn read_error(error: KvReadError) -> ReadError {
    match (error.denial(), error) {
        (Some(denial), _) => ReadError::Unreachable { problem: denial.to_string() },
        (None, KvReadError::Read(error)) => error,
        (None, error) => ReadError::Unreachable { problem: error.to_string() },
    }
}
