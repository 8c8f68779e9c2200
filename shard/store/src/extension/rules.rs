//! Application-defined validation of a namespace's frames, on top of the operations' own checks.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::Frame;

use crate::extension::permission::Permission;
use crate::store::rules_version::{self, KEY, TABLE};
use crate::{Extension, Refusal, ShardContext, ShardView, Table, envelope};

/// Rules for the frames of a namespace: a schema, a policy, a quota.
///
/// A program registers each set of rules under a version
/// ([`ShardsBuilder::rules`](crate::ShardsBuilder::rules)). A replicated operation
/// ([`Kv::set_rules`](crate::Kv::set_rules)) activates a version in a namespace, so all nodes check
/// a frame against the same version. A frame that violates the rules is decided as
/// [`Rejection::Refused`](quorate_replicator::Rejection::Refused) and is never applied, under any
/// driver. The other frames of its batch are unaffected.
///
/// # Contract
///
/// - **Deterministic.** The result depends only on the frame and the shard, never on a clock,
///   randomness or configuration.
/// - **Immutable.** The rules of a version never change, so new rules need a new version. Keep a
///   version registered while it is active, and until every node has a checkpoint from after its
///   deactivation. A restarting node replays the log after its last checkpoint.
/// - **Deploy before use.** Register a version on all nodes before activating it. A node that lacks
///   the version neither proposes nor votes for the activation. If the activation is decided
///   anyway, that node stops, as after any divergence.
///
/// [`Kv::set_rules`](crate::Kv::set_rules) has an example.
pub trait Rules: fmt::Debug + Send + Sync + 'static {
    /// Checks `frame` against the state before its batch. Called for every operation except the one
    /// that sets the rules.
    ///
    /// # Errors
    ///
    /// Returns a message for the client that says why the frame is not allowed.
    fn check(&self, frame: &Frame, shard: ShardView<'_>) -> Result<(), String>;
}

/// The kind of the operation that activates a version.
const KIND: u16 = 100;

/// Encodes the operation that activates `version`. Version 0 disables the rules.
pub(crate) fn encode(version: u32) -> Bytes {
    envelope::encode_op(KIND, &(version,))
}

/// Decodes the namespace's revision from the reply to [`encode`].
pub(crate) fn read_answer(answer: &[u8]) -> Option<u64> {
    answer.try_into().ok().map(u64::from_le_bytes)
}

/// The error for a version of the application's validation rules that this program has not
/// registered.
#[derive(Debug, thiserror::Error)]
#[error(
    "rules version {version} is not registered in this program, which has: {}; register it on all \
     nodes first",
    list(.known)
)]
pub(crate) struct UnregisteredRules {
    version: u32,
    /// The versions that this program has registered.
    known: Vec<u32>,
}

/// Formats version numbers for an error message.
fn list(versions: &[u32]) -> String {
    let versions: Vec<_> = versions.iter().map(u32::to_string).collect();
    if versions.is_empty() { "none".into() } else { versions.join(", ") }
}

/// The registered rules, and the extension that stores the active version.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuleBook {
    versions: BTreeMap<u32, Arc<dyn Rules>>,
}

impl RuleBook {
    pub(crate) fn add(&mut self, version: u32, rules: impl Rules) {
        assert!(version > 0, "rules version 0 means that there are no rules");
        let before = self.versions.insert(version, Arc::new(rules));
        assert!(before.is_none(), "rules version {version} is registered twice");
    }

    /// Returns whether no rules are registered. Then none can be active, and frames need no check.
    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Returns the version that a frame activates, or `None` for any other operation.
    pub(crate) fn version_of(frame: &Frame) -> Option<Result<u32, Refusal>> {
        match envelope::open_op(&frame.payload) {
            Ok((KIND, body)) => Some(envelope::decode_body(body).map(|(version,)| version)),
            _ => None,
        }
    }

    /// Checks that `version` is registered. The error lists this program's versions, so it is only
    /// for the caller and must never be replicated.
    pub(crate) fn check_version(&self, version: u32) -> Result<(), UnregisteredRules> {
        if version == 0 || self.versions.contains_key(&version) {
            return Ok(());
        }
        Err(UnregisteredRules { version, known: self.versions.keys().copied().collect() })
    }

    /// Checks a frame against the active rules.
    pub(crate) fn check(&self, frame: &Frame, shard: ShardView<'_>) -> Result<(), String> {
        match shard.rules() {
            0 => Ok(()),
            version => self
                .versions
                .get(&version)
                .expect("checked when the version was activated")
                .check(frame, shard),
        }
    }
}

impl Extension for RuleBook {
    fn name(&self) -> &'static str {
        // Stored in the data directory; must not change.
        "rules"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        KIND..=KIND
    }

    fn permission(&self, _kind: u16, _body: &[u8]) -> Permission {
        Permission::Admin
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::watched(TABLE)] }
    }

    fn apply(
        &self,
        _kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let (version,): (u32,) = envelope::decode_body(body)?;
        let before = rules_version::active(context.get(TABLE, KEY));
        if version == 0 {
            context.remove(TABLE, KEY);
        } else if version != before {
            context.put(TABLE, KEY, None, &[&version.to_le_bytes()])?;
        }
        answer.extend_from_slice(&context.revision_reached().to_le_bytes());
        Ok(())
    }

    /// Checks only the format, because the change list may refer to a version that is no longer
    /// registered.
    fn check_row(&self, _table: u8, key: &[u8], row: &[u8]) -> Result<(), String> {
        match rules_version::decode(row) {
            Some(version) if version > 0 && key == KEY => Ok(()),
            _ => Err("it is not a valid rules version".into()),
        }
    }
}
