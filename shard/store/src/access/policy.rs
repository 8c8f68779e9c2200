//! The rules, limits, keys and revocations of a cluster.

use std::collections::BTreeMap;

use quorate_replicator::ShardKey;
use quorate_replicator::support::key_file::REVOKED_CLIENT;

use super::limit::{Limit, StoredLimit};
use super::pattern::Pattern;
use super::policy_error::PolicyError;
use super::principal::{self, EVERYONE, ROOT};
use super::right::Right;
use crate::envelope;
use crate::envelope::denial::Denial;
use crate::extension::permission::Permission;

/// Maximum size of an encoded policy. The largest change carries two policies in one frame.
pub const POLICY_BYTES_MAX: usize = 384 << 10;

/// The access rules, limits, signing keys and revoked TLS keys of a cluster.
///
/// Rules only allow: a principal has a right if any rule for it or for [`EVERYONE`] grants the
/// right. [`Access`](super::Access) reads and changes the policy of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    version: u64,
    /// The sets of rights by principal and pattern. No map or set is empty.
    rules: BTreeMap<String, BTreeMap<Pattern, u8>>,
    principal_limits: BTreeMap<String, Limit>,
    namespace_limits: BTreeMap<Pattern, Limit>,
    keys: BTreeMap<String, String>,
    /// The name of each revoked TLS key, by its id.
    revoked: BTreeMap<String, String>,
}

/// The rights of one principal on one set of namespaces.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule<'a> {
    /// The principal, or [`EVERYONE`].
    pub principal: &'a str,
    /// The namespaces.
    pub namespaces: &'a Pattern,
    /// The granted rights.
    pub rights: Vec<Right>,
}

/// The stored form: version, rules, limits of principals, limits of namespaces, keys.
type Stored<'a> = (
    u64,
    Vec<(&'a str, &'a str, u8)>,
    Vec<(&'a str, StoredLimit)>,
    Vec<(&'a str, StoredLimit)>,
    Vec<(&'a str, &'a str)>,
);

/// The totals of patterns. A policy that has any is stored as `(Stored, StoredTotals)`.
type StoredTotals<'a> = Vec<(&'a str, u64)>;

/// A policy with revoked keys is stored as `(Stored, StoredTotals, StoredRevoked)`.
type StoredRevoked<'a> = Vec<(&'a str, &'a str)>;

impl Policy {
    /// Returns the version, which each change raises. It is 0 if the policy was never changed.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether the policy has at least one rule. A policy without rules denies nothing.
    pub fn is_enforced(&self) -> bool {
        !self.rules.is_empty()
    }

    /// Returns whether `principal` has `right` on `shard`.
    pub fn allows(&self, principal: &str, right: Right, shard: &ShardKey) -> bool {
        self.grants(principal, right, |pattern| pattern.matches(shard))
    }

    /// Returns whether `principal` has `right` on all namespaces.
    pub fn allows_all(&self, principal: &str, right: Right) -> bool {
        self.grants(principal, right, Pattern::is_all)
    }

    /// Returns whether `principal` has `right` on every namespace of `org`.
    pub fn allows_org(&self, principal: &str, right: Right, org: &str) -> bool {
        self.grants(principal, right, |pattern| pattern.covers(org))
    }

    /// Returns whether `principal` has `right` on any namespace of `org`, existing or not.
    pub fn allows_in_org(&self, principal: &str, right: Right, org: &str) -> bool {
        self.grants(principal, right, |pattern| pattern.reaches(org))
    }

    /// Returns whether `principal` has `right` on any namespace, existing or not.
    pub fn allows_any(&self, principal: &str, right: Right) -> bool {
        self.grants(principal, right, |_| true)
    }

    fn grants(&self, principal: &str, right: Right, applies: impl Fn(&Pattern) -> bool) -> bool {
        if !self.is_enforced() || principal == ROOT {
            return true;
        }
        let sufficient = right.bit() | Right::Admin.bit();
        let rules = [principal, EVERYONE].into_iter().filter_map(|name| self.rules.get(name));
        rules.flatten().any(|(pattern, rights)| rights & sufficient != 0 && applies(pattern))
    }

    /// Like [`allows`](Self::allows), with an error.
    ///
    /// # Errors
    ///
    /// The principal lacks the right.
    pub fn check(&self, principal: &str, right: Right, shard: &ShardKey) -> Result<(), Denial> {
        if self.allows(principal, right, shard) {
            return Ok(());
        }
        // This text is hashed into the history and must not change.
        Err(Denial::forbidden(format_args!("{principal} has no {right} right on {shard}")))
    }

    /// Like [`allows_all`](Self::allows_all), with an error.
    ///
    /// # Errors
    ///
    /// The principal lacks the right.
    pub fn check_all(&self, principal: &str, right: Right) -> Result<(), Denial> {
        if self.allows_all(principal, right) {
            return Ok(());
        }
        // This text is hashed into the history and must not change.
        Err(Denial::forbidden(format_args!("{principal} has no {right} right on all namespaces")))
    }

    pub(super) fn check_permission(
        &self,
        principal: &str,
        permission: Permission,
        shard: &ShardKey,
    ) -> Result<(), Denial> {
        match permission {
            Permission::Write => self.check(principal, Right::Write, shard),
            Permission::ReadWrite => {
                self.check(principal, Right::Write, shard)?;
                self.check(principal, Right::Read, shard)
            }
            Permission::Admin => self.check(principal, Right::Admin, shard),
            Permission::ClusterAdmin => self.check_all(principal, Right::Admin),
        }
    }

    /// Returns the rules, ordered by principal and pattern.
    pub fn rules(&self) -> impl Iterator<Item = Rule<'_>> {
        self.rules.iter().flat_map(|(principal, rules)| {
            rules.iter().map(move |(namespaces, rights)| Rule {
                principal,
                namespaces,
                rights: Right::list_of(*rights),
            })
        })
    }

    /// Returns the limits of principals, ordered by name.
    pub fn principal_limits(&self) -> impl Iterator<Item = (&str, Limit)> {
        self.principal_limits.iter().map(|(principal, limit)| (principal.as_str(), *limit))
    }

    /// Returns the limits of namespaces, ordered by pattern.
    pub fn namespace_limits(&self) -> impl Iterator<Item = (&Pattern, Limit)> {
        self.namespace_limits.iter().map(|(pattern, limit)| (pattern, *limit))
    }

    /// Returns each principal that has a key, with its public key.
    pub fn keys(&self) -> impl Iterator<Item = (&str, &str)> {
        self.keys.iter().map(|(principal, key)| (principal.as_str(), key.as_str()))
    }

    pub(super) fn key(&self, principal: &str) -> Option<&str> {
        self.keys.get(principal).map(String::as_str)
    }

    /// Returns whether principals must prove their names with signatures.
    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    pub(super) fn has_limits(&self) -> bool {
        !self.principal_limits.is_empty() || !self.namespace_limits.is_empty()
    }

    /// Returns the principal's own limit, or else that of [`EVERYONE`].
    pub(super) fn limit_of_principal(&self, principal: &str) -> Limit {
        let limit = [principal, EVERYONE].iter().find_map(|name| self.principal_limits.get(*name));
        limit.copied().unwrap_or_default()
    }

    /// Returns the limit of the narrowest pattern that matches.
    pub(super) fn limit_of_namespace(&self, shard: &ShardKey) -> Limit {
        let matching = self.namespace_limits().filter(|(pattern, _)| pattern.matches(shard));
        let narrowest = matching.max_by_key(|(pattern, _)| pattern.narrowness());
        narrowest.map(|(_, limit)| limit).unwrap_or_default()
    }

    /// Returns the tightest of the size limits that apply to a namespace.
    pub fn quota_of(&self, shard: &ShardKey) -> Option<u64> {
        let totals = self.totals().filter(|(pattern, _)| pattern.matches(shard)).map(|it| it.1);
        totals.chain(self.limit_of_namespace(shard).stored_bytes).min()
    }

    /// Returns the patterns whose namespaces share a total size, with that size.
    pub(super) fn totals(&self) -> impl Iterator<Item = (&Pattern, u64)> {
        self.namespace_limits().filter_map(|(pattern, limit)| Some((pattern, limit.total_bytes?)))
    }

    /// Returns whether the policy has totals or revoked keys, which older programs do not know.
    pub(crate) fn has_additions(&self) -> bool {
        self.has_totals() || self.has_revoked_keys()
    }

    pub(super) fn has_totals(&self) -> bool {
        self.totals().next().is_some()
    }

    pub(super) fn has_revoked_keys(&self) -> bool {
        !self.revoked.is_empty()
    }

    /// Returns this policy with the revoked keys of `other`, and with its totals for the patterns
    /// that have a limit in both.
    pub(super) fn with_additions_of(mut self, other: &Self) -> Self {
        for (pattern, limit) in &mut self.namespace_limits {
            limit.total_bytes = other.namespace_limits.get(pattern).and_then(|it| it.total_bytes);
        }
        Self { revoked: other.revoked.clone(), ..self }
    }

    /// Returns a copy of this policy with the rules of `other`. Its limits, keys and revocations
    /// stay.
    pub(crate) fn with_rules_of(&self, other: &Self) -> Self {
        Self { rules: other.rules.clone(), ..self.clone() }
    }

    /// Returns the policy as an older program sees it.
    pub(super) fn without_additions(&self) -> Self {
        self.clone().with_additions_of(&Self::default())
    }

    /// Returns the id and the name of each revoked TLS key.
    pub fn revoked_keys(&self) -> impl Iterator<Item = (&str, &str)> {
        self.revoked.iter().map(|(key_id, name)| (key_id.as_str(), name.as_str()))
    }

    /// Returns the revocations that a transport must enforce. Each is the id of a revoked key, or
    /// the text that names a revoked client.
    pub fn revocations(&self) -> impl Iterator<Item = &str> {
        self.revoked_keys()
            .map(|(id, name)| if name.starts_with(REVOKED_CLIENT) { name } else { id })
    }

    /// Revokes a TLS key for good: nodes refuse its certificates, and all that it has signed.
    ///
    /// `key_id` is that of a `CertificateInfo`, and `name` reminds the operator whose key it was.
    ///
    /// # Errors
    ///
    /// The id is malformed, or the name is not a short line of text.
    pub fn revoke_key(&mut self, key_id: &str, name: &str) -> Result<(), PolicyError> {
        if key_id.len() != 64 || !key_id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(PolicyError("a key id has 64 lower-case hexadecimal digits".into()));
        }
        if name.len() > 512 || name.contains(char::is_control) {
            return Err(PolicyError("the name of a key is one line of at most 512 bytes".into()));
        }
        self.revoked.entry(key_id.into()).or_insert_with(|| name.into());
        Ok(())
    }

    /// Adds `rights` to the rule for `principal` and `namespaces`.
    ///
    /// # Errors
    ///
    /// The name is invalid, or `rights` is empty.
    pub fn grant(
        &mut self,
        principal: &str,
        namespaces: Pattern,
        rights: &[Right],
    ) -> Result<(), PolicyError> {
        principal::check_subject(principal)?;
        if rights.is_empty() {
            return Err(PolicyError("a rule needs at least one right".into()));
        }
        let rules = self.rules.entry(principal.into()).or_default();
        *rules.entry(namespaces).or_default() |= Right::set_of(rights);
        Ok(())
    }

    /// Removes `rights` from the rule for exactly `principal` and `namespaces`.
    ///
    /// # Errors
    ///
    /// No such rule grants any of the rights. A typing error must not look like a revocation.
    pub fn revoke(
        &mut self,
        principal: &str,
        namespaces: &Pattern,
        rights: &[Right],
    ) -> Result<(), PolicyError> {
        let missing = || {
            PolicyError(format!(
                "{principal:?} has no rule with these rights for exactly {namespaces}"
            ))
        };
        let revoked = Right::set_of(rights);
        let rules = self.rules.get_mut(principal).ok_or_else(missing)?;
        let granted = rules.get_mut(namespaces).filter(|granted| **granted & revoked != 0);
        *granted.ok_or_else(missing)? &= !revoked;
        rules.retain(|_, granted| *granted != 0);
        self.rules.retain(|_, rules| !rules.is_empty());
        Ok(())
    }

    /// Removes all rules, the limit and the key of `principal`.
    ///
    /// # Errors
    ///
    /// The policy does not mention the principal.
    pub fn remove(&mut self, principal: &str) -> Result<(), PolicyError> {
        let had_rules = self.rules.remove(principal).is_some();
        let had_limit = self.principal_limits.remove(principal).is_some();
        let had_key = self.keys.remove(principal).is_some();
        if had_rules || had_limit || had_key {
            return Ok(());
        }
        Err(PolicyError(format!("{principal:?} has no rule, limit or key")))
    }

    /// Sets the limit of `principal` in each group, or removes it with `None`.
    ///
    /// The limit of [`EVERYONE`] applies separately to each principal without one of its own.
    ///
    /// # Errors
    ///
    /// The name is invalid, the limit has a stored size, or there is no limit to remove.
    pub fn limit_principal(
        &mut self,
        principal: &str,
        limit: Option<Limit>,
    ) -> Result<(), PolicyError> {
        principal::check_subject(principal)?;
        if limit.is_some_and(|limit| limit.stored_bytes.or(limit.total_bytes).is_some()) {
            let problem = "stored bytes have no owner; limit the principal's namespaces instead";
            return Err(PolicyError(problem.into()));
        }
        set_limit(&mut self.principal_limits, principal.into(), limit)
    }

    /// Sets the limit of each namespace that matches, or removes it with `None`.
    ///
    /// If several patterns match a namespace, only the narrowest applies, but all their
    /// [totals](Limit::total_bytes) do.
    ///
    /// # Errors
    ///
    /// There is no limit to remove.
    pub fn limit_namespaces(
        &mut self,
        namespaces: Pattern,
        limit: Option<Limit>,
    ) -> Result<(), PolicyError> {
        set_limit(&mut self.namespace_limits, namespaces, limit)
    }

    /// Sets the public key that verifies the signatures of `principal`, as `SCHEME:HEX`.
    ///
    /// # Errors
    ///
    /// The name or the form of the key is invalid.
    pub fn set_key(&mut self, principal: &str, key: &str) -> Result<(), PolicyError> {
        principal::check_name(principal)?;
        if !key.contains(':') || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(PolicyError("expected a public key of the form SCHEME:HEX".into()));
        }
        self.keys.insert(principal.into(), key.into());
        Ok(())
    }

    /// Removes the signing key of `principal`, if it has one. Its rules stay.
    pub fn remove_key(&mut self, principal: &str) {
        self.keys.remove(principal);
    }

    /// Removes all rules, limits and signing keys. Revoked keys stay revoked.
    pub fn clear(&mut self) {
        let revoked = std::mem::take(&mut self.revoked);
        *self = Self { version: self.version, revoked, ..Self::default() };
    }

    /// Returns an empty policy of the highest version, which no sequence of changes reaches.
    pub(super) fn last() -> Self {
        Self { version: u64::MAX, ..Self::default() }
    }

    /// Makes this policy the successor of `previous`.
    pub(crate) const fn follow(&mut self, previous: &Self) {
        self.version = previous.version.saturating_add(1);
    }

    /// Returns the version, and the entries that `other` lacks or has with another value.
    pub(super) fn except(&self, other: &Self) -> Self {
        let none = BTreeMap::new();
        let rules = self.rules.iter().map(|(principal, rules)| {
            (principal, except(rules, other.rules.get(principal).unwrap_or(&none)))
        });
        let rules = rules.filter(|(_, rules)| !rules.is_empty());
        Self {
            version: self.version,
            rules: rules.map(|(principal, rules)| (principal.clone(), rules)).collect(),
            principal_limits: except(&self.principal_limits, &other.principal_limits),
            namespace_limits: except(&self.namespace_limits, &other.namespace_limits),
            keys: except(&self.keys, &other.keys),
            revoked: except(&self.revoked, &other.revoked),
        }
    }

    /// Returns this policy with the version and the entries of `added`.
    pub(super) fn with(mut self, added: Self) -> Self {
        self.version = added.version;
        for (principal, rules) in added.rules {
            self.rules.entry(principal).or_default().extend(rules);
        }
        self.principal_limits.extend(added.principal_limits);
        self.namespace_limits.extend(added.namespace_limits);
        self.keys.extend(added.keys);
        self.revoked.extend(added.revoked);
        self
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let rules = self.rules().map(|Rule { principal, namespaces, rights }| {
            (principal, namespaces.as_str(), Right::set_of(&rights))
        });
        let stored: Stored<'_> = (
            self.version,
            rules.collect(),
            self.principal_limits().map(|(name, limit)| (name, limit.to_stored())).collect(),
            self.namespace_limits().map(|(it, limit)| (it.as_str(), limit.to_stored())).collect(),
            self.keys().collect(),
        );
        let mut bytes = Vec::new();
        let totals: StoredTotals<'_> = self.totals().map(|(it, max)| (it.as_str(), max)).collect();
        if self.has_revoked_keys() {
            let revoked: StoredRevoked<'_> = self.revoked_keys().collect();
            envelope::write_body(&mut bytes, &(stored, totals, revoked));
        } else if totals.is_empty() {
            envelope::write_body(&mut bytes, &stored);
        } else {
            envelope::write_body(&mut bytes, &(stored, totals));
        }
        bytes
    }

    /// Returns `None` unless `bytes` is the one encoding of a valid policy.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > POLICY_BYTES_MAX {
            return None;
        }
        let (stored, totals, revoked): (Stored<'_>, StoredTotals<'_>, StoredRevoked<'_>) =
            envelope::decode_body(bytes)
                .map(|stored| (stored, Vec::new(), Vec::new()))
                .or_else(|_| {
                    envelope::decode_body(bytes).map(|(it, totals)| (it, totals, Vec::new()))
                })
                .or_else(|_| envelope::decode_body(bytes))
                .ok()?;
        let (version, rules, principal_limits, namespace_limits, keys) = stored;
        let mut policy = Self { version, ..Self::default() };
        for (principal, pattern, rights) in rules {
            policy.grant(principal, pattern.parse().ok()?, &Right::list_of(rights)).ok()?;
        }
        for (principal, limit) in principal_limits {
            policy.limit_principal(principal, Some(Limit::from_stored(limit))).ok()?;
        }
        for (pattern, limit) in namespace_limits {
            policy.limit_namespaces(pattern.parse().ok()?, Some(Limit::from_stored(limit))).ok()?;
        }
        for (pattern, bytes) in totals {
            let pattern: Pattern = pattern.parse().ok()?;
            policy.namespace_limits.get_mut(&pattern)?.total_bytes = Some(bytes);
        }
        for (principal, key) in keys {
            policy.set_key(principal, key).ok()?;
        }
        for (key_id, name) in revoked {
            policy.revoke_key(key_id, name).ok()?;
        }
        (policy.encode() == bytes).then_some(policy)
    }
}

fn except<K: Clone + Ord, V: Clone + PartialEq>(
    own: &BTreeMap<K, V>,
    other: &BTreeMap<K, V>,
) -> BTreeMap<K, V> {
    let differing = own.iter().filter(|(key, value)| other.get(key) != Some(value));
    differing.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn set_limit<K: Ord + std::fmt::Display>(
    limits: &mut BTreeMap<K, Limit>,
    subject: K,
    limit: Option<Limit>,
) -> Result<(), PolicyError> {
    if let Some(limit) = limit {
        limits.insert(subject, limit);
    } else if limits.remove(&subject).is_none() {
        return Err(PolicyError(format!("there is no limit for exactly {subject}")));
    }
    Ok(())
}
