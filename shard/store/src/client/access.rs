//! Reads and changes the policy of a cluster.
//!
//! The *policy* holds the access rules, limits and keys. Each consensus group has its own copy, so
//! a change is made in the first group, and then *spread* to the others.

pub(crate) mod caller;
pub(crate) mod error;
pub(crate) mod subscriber;

use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{BackendExt as _, GroupId, ShardKey};

use super::access::error::AccessError;
use crate::Kv;
use crate::access::change::Change;
use crate::access::pattern::Pattern;
use crate::access::policy::{POLICY_BYTES_MAX, Policy};
use crate::access::policy_error::PolicyError;
use crate::access::principal::ROOT;
use crate::access::principal_key::PrincipalKey;
use crate::access::right::Right;
use crate::access::wire::{READ_DEFAULT_RULES, READ_POLICY};
use crate::extension::idempotency::IdempotencyKey;
use crate::kv::{KvReadError, ReadOptions};

/// How often a change starts over after a concurrent one.
const ATTEMPTS_MAX: usize = 16;

/// Manages the access policy. This needs [`Right::Admin`] on all namespaces.
///
/// Each group enforces its own copy of the policy. A change takes effect in group 0 first, which
/// orders concurrent changes, and then in the other groups. When it returns, all groups have it.
/// `within` limits the wait for each group.
///
/// # Cancel safety
///
/// A dropped change may have reached only some groups. [`sync`](Self::sync) completes it.
#[derive(Clone, Debug)]
pub struct Access {
    kv: Kv,
    is_forced: bool,
    key: Option<PrincipalKey>,
}

/// One group's copy of the policy.
struct GroupCopy {
    group: GroupId,
    /// Any namespace of the group.
    shard: ShardKey,
    policy: Policy,
}

/// Returns the policy with the highest version. Changes begin in group 0, so another group is ahead
/// only if a recovery has lost writes of group 0.
fn newest(copies: &[GroupCopy]) -> &Policy {
    let policies = copies.iter().rev().map(|copy| &copy.policy);
    policies.max_by_key(|policy| policy.version()).expect("a node has a group")
}

impl Access {
    /// Creates a client that acts as the principal of `kv`.
    pub const fn new(kv: Kv) -> Self {
        Self { kv, is_forced: false, key: None }
    }

    /// Allows changes that lock out their author, or that remove the last rule.
    #[must_use]
    pub fn forced(self) -> Self {
        Self { is_forced: true, ..self }
    }

    /// Signs changes with `key`, on a node whose data has keys from a former `quorum` cluster.
    #[must_use]
    pub fn signed_by(self, key: PrincipalKey) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Returns each group's copy of the policy, in the order of the groups.
    ///
    /// The copies differ only while a change is unfinished.
    ///
    /// # Errors
    ///
    /// The principal lacks the right, or a group did not answer in time.
    pub async fn policies(&self, within: Duration) -> Result<Vec<Policy>, AccessError> {
        Ok(self.read_all(within).await?.into_iter().map(|copy| copy.policy).collect())
    }

    /// Returns the rules that the node enforces while the policy has no rule. If there are no
    /// default rules either, every principal has all rights.
    ///
    /// # Errors
    ///
    /// The principal lacks the right, or the node did not answer in time.
    pub async fn default_rules(&self, within: Duration) -> Result<Policy, AccessError> {
        let shards = self.kv.session().backend().shard_of_each_group();
        // The default rules come from the node's settings, so any group gives the same answer.
        let shard = shards.first().expect("a node has a group");
        match self.ask(shard, READ_DEFAULT_RULES, within).await {
            // A refusal that is no denial comes from a node of release 0.1.5, which knows neither
            // this query nor default rules.
            Err(error @ KvReadError::Refused(_)) if error.denial().is_none() => {
                Ok(Policy::default())
            }
            rules => Ok(rules?),
        }
    }

    /// [Grants](Policy::grant) rights, and returns the new policy.
    ///
    /// # Errors
    ///
    /// As [`change`](Self::change).
    pub async fn grant(
        &self,
        principal: &str,
        namespaces: Pattern,
        rights: &[Right],
        within: Duration,
    ) -> Result<Policy, AccessError> {
        self.change(|policy| policy.grant(principal, namespaces.clone(), rights), within).await
    }

    /// [Revokes](Policy::revoke) rights, and returns the new policy.
    ///
    /// # Errors
    ///
    /// As [`change`](Self::change).
    pub async fn revoke(
        &self,
        principal: &str,
        namespaces: Pattern,
        rights: &[Right],
        within: Duration,
    ) -> Result<Policy, AccessError> {
        self.change(|policy| policy.revoke(principal, &namespaces, rights), within).await
    }

    /// Removes all rules, limits and keys. The [default rules](Self::default_rules) then apply.
    ///
    /// # Errors
    ///
    /// As [`change`](Self::change).
    pub async fn disable(&self, within: Duration) -> Result<Policy, AccessError> {
        let clear = |policy: &mut Policy| {
            policy.clear();
            Ok(())
        };
        let forced = self.clone().forced();
        match forced.change(clear, within).await {
            // Validators add no name to a write, so under rules without keys the client adds it.
            // Its node refuses that name from any other principal.
            Err(error) if error.denial().is_some_and(|denial| denial.is_lockout()) => {
                let as_root = forced.signed_by(PrincipalKey::new(ROOT, |_| Ok(Vec::new())));
                let disabled = as_root.change(clear, within).await;
                disabled.map_err(|second| if second.denial().is_some() { error } else { second })
            }
            disabled => disabled,
        }
    }

    /// Applies `edit` to the policy, atomically in each group, and returns the new policy.
    ///
    /// If the policy has no rule yet, a change of the rules starts from the
    /// [default rules](Self::default_rules). The new policy therefore includes them.
    ///
    /// `edit` may run several times. If an earlier call has made a change with the same
    /// [idempotency key](Kv::idempotent), this call only finishes copying that change to all
    /// groups.
    ///
    /// # Errors
    ///
    /// See [`AccessError`]. Unless the client is [forced](Self::forced), a change is denied if it
    /// locks out its author, or removes the last rule.
    pub async fn change(
        &self,
        edit: impl Fn(&mut Policy) -> Result<(), PolicyError>,
        within: Duration,
    ) -> Result<Policy, AccessError> {
        // Each iteration is one compare-and-swap. `plain` is the client without the idempotency
        // key.
        let (key, plain) = (self.kv.idempotency_key(), self.kv.without_idempotency_key());
        for _ in 0..ATTEMPTS_MAX {
            let copies = self.read_all(within).await?;
            let current = newest(&copies);
            // If an earlier change has reached only some groups, finish it first.
            if let Some(other) = copies.iter().find(|copy| copy.policy != *current) {
                // A client that signs its writes does not trust the node. The node may have made up
                // `current`, so the client must not sign it for the other groups.
                let signer = self.kv.session().backend().signer();
                if signer.map_err(AccessError::Signing)?.is_some() {
                    return Err(AccessError::Differs { group: other.group });
                }
                self.spread(&copies, current, within).await.map_err(|(_, cause)| cause)?;
                continue;
            }
            let defaults = match current.is_enforced() {
                true => Policy::default(),
                false => self.default_rules(within).await?,
            };
            let mut next = match edited(current, &defaults, &edit) {
                Ok(next) => next,
                Err(error) => {
                    // `edit` may have failed only because an earlier call with this idempotency key
                    // has already made the change. To find out, send `probe`, a change that always
                    // fails, under the same key. If the group replies `true`, that is the stored
                    // reply of the earlier call.
                    let (shard, probe) = (&copies[0].shard, Change::encode_probe());
                    if key.is_some() && self.propose(&self.kv, shard, probe, within).await? {
                        return self.sync(within).await;
                    }
                    return Err(error.into());
                }
            };
            // With an idempotency key, propose even a change without effect, so that the key is
            // stored. Otherwise a late repeat could undo a later change.
            if next == *current && key.is_none() {
                return Ok(next);
            }
            // The first policy is installed in two steps. Rules deny writes that lack their
            // author's name, and nodes add that name only once a policy exists. Rules in the first
            // policy would thus deny the writes in flight. So this iteration installs an empty
            // policy, and the next one adds the rules.
            let is_preparation = current.version() == 0;
            next.follow(current);
            check_size(&next)?;
            if is_preparation {
                next.clear();
            }
            let kv = if is_preparation { &plain } else { &self.kv };
            // The first group decides. If its copy has changed since it was read, start over.
            if !self.replace(kv, &copies[0], &next, self.is_forced, within).await? {
                continue;
            }
            // The reply was the stored one of an earlier call, so `next` may not be what the group
            // has. Spread the group's actual policy instead.
            if !is_preparation && key.is_some_and(IdempotencyKey::is_repeat) {
                return self.sync(within).await;
            }
            match self.spread(&copies[1..], &next, within).await {
                Ok(()) if is_preparation => {}
                Ok(()) => return Ok(next),
                Err((_, cause)) if is_preparation => return Err(cause),
                Err((group, cause)) => {
                    return Err(AccessError::Unfinished { group, cause: Box::new(cause) });
                }
            }
        }
        Err(AccessError::Contended)
    }

    /// Copies the newest policy to all groups, and returns it.
    ///
    /// This trusts the node to report that policy truthfully.
    ///
    /// # Errors
    ///
    /// The principal lacks the right in some group, or a group did not answer in time.
    pub async fn sync(&self, within: Duration) -> Result<Policy, AccessError> {
        let copies = self.read_all(within).await?;
        let current = newest(&copies);
        self.spread(&copies, current, within).await.map_err(|(_, cause)| cause)?;
        Ok(current.clone())
    }

    /// Installs `policy` in the groups of `copies`.
    async fn spread(
        &self,
        copies: &[GroupCopy],
        policy: &Policy,
        within: Duration,
    ) -> Result<(), (GroupId, AccessError)> {
        for copy in copies.iter().filter(|copy| copy.policy != *policy) {
            self.overwrite(copy, policy, within).await.map_err(|error| (copy.group, error))?;
        }
        Ok(())
    }

    async fn overwrite(
        &self,
        copy: &GroupCopy,
        policy: &Policy,
        within: Duration,
    ) -> Result<(), AccessError> {
        // Group 0 has already checked that the change is safe.
        if self.replace(&self.kv.without_idempotency_key(), copy, policy, true, within).await? {
            return Ok(());
        }
        // Another client may have completed this change, and then made its own.
        let present = self.read(&copy.shard, within).await?;
        match present == *policy || present.version() > policy.version() {
            true => Ok(()),
            false => Err(AccessError::Contended),
        }
    }

    /// Returns whether the group now has `next`. It does not if its copy has changed.
    async fn replace(
        &self,
        kv: &Kv,
        copy: &GroupCopy,
        next: &Policy,
        is_forced: bool,
        within: Duration,
    ) -> Result<bool, AccessError> {
        let edit = Change::encode_edit(&copy.policy, next, is_forced);
        self.propose(kv, &copy.shard, edit, within).await
    }

    async fn propose(
        &self,
        kv: &Kv,
        shard: &ShardKey,
        mut change: Bytes,
        within: Duration,
    ) -> Result<bool, AccessError> {
        if let Some(key) = &self.key {
            change = key.sign_session(kv.session().id()).map_err(AccessError::Signing)?(&change);
        }
        Ok(kv.call_encoded(shard, change, within).await?.answer)
    }

    /// Reads the copies of all groups, and returns them in the order of the groups.
    async fn read_all(&self, within: Duration) -> Result<Vec<GroupCopy>, AccessError> {
        let backend = self.kv.session().backend();
        let mut shards = backend.shard_of_each_group();
        shards.sort_by_cached_key(|shard| backend.group(shard));
        let mut copies = Vec::new();
        // Group 0 comes last, so that no other copy is newer than the one read from it.
        for shard in shards.into_iter().rev() {
            let policy = self.read(&shard, within).await?;
            copies.push(GroupCopy { group: backend.group(&shard), shard, policy });
        }
        copies.reverse();
        Ok(copies)
    }

    async fn read(&self, shard: &ShardKey, within: Duration) -> Result<Policy, KvReadError> {
        self.ask(shard, READ_POLICY, within).await
    }

    /// Sends the query `kind`, `READ_POLICY` or `READ_DEFAULT_RULES`, to the group of `shard`, and
    /// decodes the policy in the answer.
    async fn ask(
        &self,
        shard: &ShardKey,
        kind: u16,
        within: Duration,
    ) -> Result<Policy, KvReadError> {
        let options = ReadOptions::default().within(within);
        // Ask for the whole policy. Without this flag, the node assumes an older client, and omits
        // the parts that it would not know: revocations and total size limits.
        let knows_additions = true;
        let encoded: Bytes = self.kv.ask(shard, kind, &knows_additions, options).await?;
        Policy::decode(&encoded)
            .ok_or_else(|| KvReadError::Answer { problem: "the access policy is invalid".into() })
    }
}

/// Applies `edit` to a copy of the policy `current`.
///
/// `defaults` has the rules that the node enforces while `current` has none, and is otherwise
/// empty. If `edit` changes rules, it starts from the rules of `defaults`, which the result then
/// includes.
///
/// Any other change, such as a new limit, does not store the default rules. Stored rules have a
/// cost: local reads then need a quorum, and writes under driver `quorum` need signing keys.
fn edited(
    current: &Policy,
    defaults: &Policy,
    edit: impl Fn(&mut Policy) -> Result<(), PolicyError>,
) -> Result<Policy, PolicyError> {
    let apply = |mut policy: Policy| edit(&mut policy).map(|()| policy);
    // Try the edit twice: `alone` without the default rules, and `merged` with them.
    let alone = apply(current.clone());
    if !defaults.is_enforced() {
        return alone;
    }
    let merged = apply(current.with_rules_of(defaults))?;
    // The edit is unrelated to rules if it added none to `alone`, and changed none in `merged`.
    let is_unrelated = |alone: &Policy| !alone.is_enforced() && merged.rules().eq(defaults.rules());
    Ok(alone.ok().filter(is_unrelated).unwrap_or(merged))
}

fn check_size(policy: &Policy) -> Result<(), PolicyError> {
    match policy.encode().len() {
        ..=POLICY_BYTES_MAX => Ok(()),
        bytes => Err(PolicyError(format!(
            "the access policy would have {bytes} bytes, and at most {POLICY_BYTES_MAX} are \
             allowed; merge rules by prefix"
        ))),
    }
}
