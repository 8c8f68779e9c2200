//! The access state of one group, and its checks of decided frames.

use std::sync::Arc;

use quorate_replicator::{Frame, LogTime, Outcomes, Pair, RestoreError};

use super::change::{Change, Decoded};
use super::limit::Limit;
use super::policy::{Policy, Rule};
use super::principal::ROOT;
use super::rates::Rates;
use super::right::Right;
use super::signatures::{Signatures, Verifier};
use super::wire::{Attributed, is_change};
use crate::access::runner;
use crate::envelope::denial::{Denial, DenialKind};
use crate::extension::idempotency::wire::Keyed;
use crate::extension::permission::Permission;
use crate::moves::action::is_move;
use crate::{Refusal, envelope, legacy};

/// The policy has signing keys, but this program was built without signature verification. This
/// error is local to the node, and never replicated.
#[derive(Debug, thiserror::Error)]
#[error(
    "the access policy has signing keys, but this program cannot verify signatures; build it with \
     the feature `quorum`"
)]
pub(crate) struct NoVerifier;

/// A group's copy of the policy, and the use of its rates.
///
/// This state lies outside of all namespaces, so that a full group can still change its policy.
#[derive(Debug, Default)]
pub(crate) struct AccessState {
    policy: Arc<Policy>,
    /// Shared with a checkpoint until the next write.
    rates: Arc<Rates>,
    signatures: Signatures,
}

/// An operation that its rates allow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admission<'a> {
    pub(crate) operation: &'a [u8],
    pub(crate) keyed: Option<Keyed<'a>>,
    /// The author, if the policy has authenticated it.
    pub(crate) principal: Option<&'a str>,
    /// The limit of the namespace, or `None` if no limit applies to the operation.
    pub(crate) limit: Option<Limit>,
}

/// A change of the policy that has passed all checks.
#[derive(Debug)]
pub(crate) struct Checked {
    next: Option<Policy>,
    /// The reply: whether the group has the requested policy afterwards.
    pub(crate) is_installed: bool,
}

impl Checked {
    /// Refuses a policy that a database cannot enforce: one with limits, or with rights for only
    /// some namespaces. Any query or command can reach the whole database.
    pub(crate) fn check_for_database(&self) -> Result<(), Denial> {
        let Some(next) = &self.next else { return Ok(()) };
        let fits = |rule: &Rule<'_>| {
            rule.namespaces.is_all()
                || rule.namespaces.as_str() == "quorate/status" && rule.rights == [Right::Read]
        };
        // These texts are hashed into the history and must not change.
        let problem = match next.rules().find(|rule| !fits(rule)) {
            Some(Rule { namespaces, .. }) => format!(
                "a right covers the whole database, so its pattern must be `*`, not `{namespaces}`"
            ),
            None if next.has_limits() => "a database has no limits of rates or sizes".into(),
            None => return Ok(()),
        };
        Err(Denial::new(DenialKind::UnsafeChange, problem))
    }
}

impl AccessState {
    pub(crate) fn new(verifier: Option<Verifier>) -> Self {
        let mut state = Self::default();
        state.signatures.verifier = verifier;
        state
    }

    pub(crate) const fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// Sets the verifier of a restored state.
    pub(crate) fn set_verifier(&mut self, verifier: Option<Verifier>) -> Result<(), RestoreError> {
        if verifier.is_none() && self.policy.has_keys() {
            return Err(RestoreError::new(NoVerifier.to_string()));
        }
        self.signatures.verifier = verifier;
        Ok(())
    }

    pub(crate) const fn verifier(&self) -> Option<Verifier> {
        self.signatures.verifier
    }

    /// Checks that this program can enforce the policy that `change` installs.
    pub(crate) fn knows(&self, change: &[u8]) -> Result<(), NoVerifier> {
        if self.verifier().is_none() && Change::has_keys(change) {
            return Err(NoVerifier);
        }
        Ok(())
    }

    /// Checks that the principal of `frame` has the permission that its operation needs.
    ///
    /// It never looks at a namespace, so a denial reveals nothing about one.
    pub(crate) fn authorize(
        &self,
        frame: &Frame,
        permission_of: impl FnOnce(&[u8]) -> Permission,
    ) -> Result<(), Denial> {
        if !self.policy.is_enforced() {
            return Ok(());
        }
        // These texts are hashed into the history and must not change.
        let Some(author) = Attributed::decode(&frame.payload) else {
            return Err(Denial::forbidden(match self.policy.has_keys() {
                true => "the write is not signed by a principal; use a client with a signing key",
                false => "the write names no principal; if rules were just enabled, retry it",
            }));
        };
        let Attributed { principal, operation, .. } = author;
        if !self.signatures.is_proven(&self.policy, author, frame.id.session) {
            let detail = format_args!("the write is not signed with the key of {principal}");
            return Err(Denial::forbidden(detail));
        }
        let keyed = Keyed::decode(operation);
        if keyed.is_some_and(|keyed| keyed.principal() != principal.as_bytes()) {
            let detail = format_args!("{principal} cannot use the idempotency keys of others");
            return Err(Denial::forbidden(detail));
        }
        let operation = keyed.map_or(operation, |keyed| keyed.operation);
        let permission =
            if is_change(operation) { Permission::ClusterAdmin } else { permission_of(operation) };
        self.policy.check_permission(principal, permission, &frame.shard)
    }

    /// Charges a frame to its rates, and returns its operation.
    #[inline]
    pub(crate) fn admit<'a>(
        &mut self,
        frame: &'a Frame,
        now: LogTime,
        protocol: u8,
        is_renewal: impl FnOnce(&[u8]) -> bool,
    ) -> Result<Admission<'a>, Denial> {
        let (principal, operation) = match Attributed::decode(&frame.payload) {
            Some(author) => (Some(author.principal), author.operation),
            None => (None, &frame.payload[..]),
        };
        let keyed = Keyed::decode(operation).filter(|_| !legacy::lacks_idempotency_keys(protocol));
        let operation = keyed.map_or(operation, |keyed| keyed.operation);
        // A limit must not prevent its own removal, or prolong a move.
        let is_exempt = || principal == Some(ROOT) || is_change(operation) || is_move(operation);
        let authenticated = principal.filter(|_| self.policy.is_enforced());
        let admission = Admission { operation, keyed, principal: authenticated, limit: None };
        if !self.policy.has_limits() || is_exempt() {
            return Ok(admission);
        }
        let of_principal = principal.map(|name| (name, self.policy.limit_of_principal(name)));
        let of_namespace = self.policy.limit_of_namespace(&frame.shard);
        let has_locks = runner::has_locks(&frame.shard, protocol);
        if (has_locks || runner::is_removal(operation, protocol)) && self.is_by_admin(&admission) {
            return Ok(Admission { limit: (!has_locks).then_some(of_namespace), ..admission });
        }
        let subjects = [of_principal.unwrap_or_default(), (frame.shard.as_str(), of_namespace)];
        let (rates, bytes) = (Arc::make_mut(&mut self.rates), operation.len() as u64);
        let has_own_rate = !legacy::charges_renewals_as_writes(protocol) && is_renewal(operation);
        if !(has_own_rate && rates.charge_renewal(subjects, bytes, now)) {
            rates.charge(subjects, bytes, now)?;
        }
        Ok(Admission { limit: Some(of_namespace), ..admission })
    }

    /// Returns whether the frame's author is a cluster administrator. Without access rules, every
    /// author is.
    pub(crate) fn is_by_admin(&self, admission: &Admission<'_>) -> bool {
        !self.policy.is_enforced()
            || admission.principal.is_some_and(|it| self.policy.allows_all(it, Right::Admin))
    }

    /// Checks a frame whose `operation` changes the policy.
    pub(crate) fn check_change(
        &self,
        frame: &Frame,
        operation: &[u8],
        protocol: u8,
    ) -> Result<Checked, Refusal> {
        // The frame was authorized before its batch, which may have revoked the right since.
        self.authorize(frame, |_| Permission::ClusterAdmin)?;
        let change = match Change::decode(operation, &self.policy, protocol)? {
            Decoded::Applies(change) => change,
            Decoded::Stale { is_installed } => return Ok(Checked { next: None, is_installed }),
        };
        change.check_safety(&self.policy, Attributed::decode(&frame.payload), |author| {
            self.signatures.is_proven(&change.next, author, frame.id.session)
        })?;
        Ok(Checked { next: Some(change.next), is_installed: true })
    }

    pub(crate) fn install(&mut self, checked: Checked, outcomes: &mut Outcomes) {
        if let Some(next) = checked.next {
            self.policy = Arc::new(next);
            // A backlog under a low rate would outlast a raise of that rate.
            self.rates = Arc::default();
        }
        outcomes.change(&self.policy.encode());
    }

    /// Returns the checkpoint pair, which is encoded when it is read. A group that never had a
    /// policy has none, so that its checkpoints equal those of older versions.
    pub(crate) fn pairs(&self, key: &'static [u8]) -> impl Iterator<Item = Pair> + Send + use<> {
        let state = (Arc::clone(&self.policy), Arc::clone(&self.rates));
        let state = Some(state).filter(|(policy, _)| policy.version() > 0);
        state.into_iter().map(move |(policy, rates)| {
            let mut value = Vec::new();
            envelope::write_body(&mut value, &(serde_bytes::Bytes::new(&policy.encode()), &*rates));
            Pair::put(key, value)
        })
    }

    /// Decodes the value of the checkpoint pair.
    pub(crate) fn restore(value: &[u8]) -> Result<Self, RestoreError> {
        let decode = || {
            let (policy, rates): (&serde_bytes::Bytes, Rates) =
                envelope::decode_body(value).ok()?;
            let policy = Policy::decode(policy).filter(|policy| policy.version() > 0)?;
            Some(Self { policy: Arc::new(policy), rates: Arc::new(rates), ..Self::default() })
        };
        decode().ok_or_else(|| {
            RestoreError::new(
                "the access policy is corrupt; restore this node from another one or from a backup",
            )
        })
    }
}
