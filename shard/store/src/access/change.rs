//! The operations that change a group's copy of the policy.
//!
//! ```text
//! CHANGE:  expected policy | next policy | is forced
//! EDIT:    hash of expected | hash of next | removed entries | added entries | is forced
//! REVOKE:  like EDIT, and the added entries may be revoked keys
//! ```
//!
//! Each takes effect only if the group has the expected policy, and replies whether it now has the
//! next one. They compare contents rather than versions, so that a node cannot make an operator
//! sign a change of a policy that it has made up.
//!
//! `CHANGE` serves older programs and groups. It knows neither totals nor revoked keys, and leaves
//! them as they are.

use bytes::Bytes;
use serde_bytes::Bytes as ByteString;

use super::policy::{POLICY_BYTES_MAX, Policy};
use super::principal::ROOT;
use super::right::Right;
use super::wire::{Attributed, EDIT, REVOKE};
use crate::envelope::denial::{Denial, DenialKind};
use crate::{Refusal, envelope, legacy};

type Whole<'a> = (&'a ByteString, &'a ByteString, bool);
type Edit<'a> = (&'a ByteString, &'a ByteString, &'a ByteString, &'a ByteString, bool);

/// A change whose group has the expected policy.
#[derive(Debug)]
pub(crate) struct Change {
    pub(super) next: Policy,
    /// Whether the author accepts losing its own access, or ending enforcement.
    is_forced: bool,
}

/// The meaning of an operation for the current policy of its group.
#[derive(Debug)]
pub(super) enum Decoded {
    Applies(Change),
    /// The group has another policy than expected, which may be the next one.
    Stale {
        is_installed: bool,
    },
}

impl Change {
    pub(crate) fn encode_edit(expected: &Policy, next: &Policy, is_forced: bool) -> Bytes {
        let added = next.except(expected);
        let kind = if added.has_revoked_keys() { REVOKE } else { EDIT };
        let (removed, added) = (expected.except(next).encode(), added.encode());
        let parts: [&[u8]; 4] = [&hash(expected), &hash(next), &removed, &added];
        let [expected, next, removed, added] = parts.map(ByteString::new);
        envelope::encode_op(kind, &(expected, next, removed, added, is_forced))
    }

    /// Encodes a change that never takes effect, because it expects a policy that no group can
    /// have.
    pub(crate) fn encode_probe() -> Bytes {
        let unreachable = Policy::last();
        Self::encode_edit(&unreachable, &unreachable, false)
    }

    /// Returns whether the operation would install a signing key.
    pub(super) fn has_keys(operation: &[u8]) -> bool {
        let added = match envelope::open_op(operation) {
            Ok((EDIT | REVOKE, body)) => envelope::decode_body(body).map(|edit: Edit<'_>| edit.3),
            Ok((_, body)) => envelope::decode_body(body).map(|whole: Whole<'_>| whole.1),
            Err(refusal) => Err(refusal),
        };
        added.is_ok_and(|added| Policy::decode(added).is_some_and(|it| it.has_keys()))
    }

    pub(super) fn decode(
        operation: &[u8],
        current: &Policy,
        protocol: u8,
    ) -> Result<Decoded, Refusal> {
        let decoded = match envelope::open_op(operation)? {
            (kind @ (EDIT | REVOKE), _) if legacy::lacks_policy_edits(protocol) => {
                return Err(Refusal::UnknownKind { kind });
            }
            (kind @ (EDIT | REVOKE), body) => {
                Self::of_edit(envelope::decode_body(body)?, current, kind == REVOKE)
            }
            (_, body) => Self::of_whole(envelope::decode_body(body)?, current),
        };
        // A larger policy could not be restored from a checkpoint.
        let fits = |decoded: &Decoded| match decoded {
            Decoded::Applies(change) => change.next.encode().len() <= POLICY_BYTES_MAX,
            Decoded::Stale { .. } => true,
        };
        // This text is hashed into the history and must not change.
        decoded.filter(fits).ok_or_else(|| Refusal::malformed("it holds an invalid access policy"))
    }

    fn of_whole((expected, next, is_forced): Whole<'_>, current: &Policy) -> Option<Decoded> {
        let expected = Policy::decode(expected).filter(|it| !it.has_additions())?;
        let next = decode_next(next).filter(|it| !it.has_additions())?;
        let visible = current.without_additions();
        Some(match expected == visible {
            true => Decoded::Applies(Self { next: next.with_additions_of(current), is_forced }),
            false => Decoded::Stale { is_installed: next == visible },
        })
    }

    fn of_edit(edit: Edit<'_>, current: &Policy, may_revoke: bool) -> Option<Decoded> {
        let (expected_hash, next_hash, removed, added, is_forced) = edit;
        let current_hash = hash(current);
        if current_hash != **expected_hash {
            return Some(Decoded::Stale { is_installed: current_hash == **next_hash });
        }
        let removed = Policy::decode(removed).filter(|it| !it.has_revoked_keys())?;
        let added = decode_next(added).filter(|it| may_revoke || !it.has_revoked_keys())?;
        let next = current.except(&removed).with(added);
        (hash(&next) == **next_hash).then_some(Decoded::Applies(Self { next, is_forced }))
    }

    /// Checks that the change does not lock out its author, or leave the cluster without
    /// protection. `is_proven` returns whether the next policy accepts the author's signature.
    pub(super) fn check_safety(
        &self,
        current: &Policy,
        author: Option<Attributed<'_>>,
        is_proven: impl FnOnce(Attributed<'_>) -> bool,
    ) -> Result<(), Denial> {
        // These texts are hashed into the history and must not change.
        let refuse = |problem: &str| Err(Denial::new(DenialKind::UnsafeChange, problem));
        let Self { next, is_forced } = self;
        let is_signed = author.is_some_and(|author| !author.signature.is_empty());
        if next.has_keys() && !is_signed {
            return refuse("keys need signed frames, and a client with a signing key");
        }
        if !next.is_enforced() {
            return match current.is_enforced() && !is_forced {
                true => refuse("without the last rule, every principal could do everything"),
                false => Ok(()),
            };
        }
        let Some(author) = author else {
            return refuse("rules need signed frames, and a client with a signing key");
        };
        if is_signed && next.key(ROOT).is_none() {
            return refuse(&format!("rules need a key for {ROOT}, to recover from a lockout"));
        }
        if *is_forced {
            return Ok(());
        }
        let name = author.principal;
        if !next.allows_all(name, Right::Admin) {
            return refuse(&format!("{name} would be left without the admin right on `*`"));
        }
        if !is_proven(author) {
            return refuse(&format!("{name} would be left without the key that it signs with"));
        }
        Ok(())
    }
}

fn decode_next(bytes: &[u8]) -> Option<Policy> {
    // Version 0 means that there never was a policy, and is not stored in checkpoints.
    Policy::decode(bytes).filter(|next| next.version() > 0)
}

fn hash(policy: &Policy) -> [u8; 32] {
    blake3::hash(&policy.encode()).into()
}
