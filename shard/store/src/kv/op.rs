//! KV operations and their encoding in frames.

use std::fmt;

use bytes::Bytes;
use serde::de::{Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_bytes::Bytes as ByteString;

use crate::envelope::{self, Bounded};
use crate::kv::plain_put;
use crate::limits::{DELETE_PREFIX_MAX, KEY_BYTES_MAX, TRANSACTION_OPS_MAX};
use crate::{Refusal, kv::kind};

/// One operation, as the payload of a frame.
///
/// ```
/// use quorate_shard::kv::{Condition, Op};
///
/// let payload = Op::put(b"colour", b"green").encode();
/// assert_eq!(Op::decode(&payload)?, Op::put(b"colour", b"green"));
///
/// // Expires after a minute of log time, and is written only if the key does not exist.
/// let condition = Some(Condition::Missing);
/// let op = Op::Put { key: b"lease", value: b"me", ttl_ms: Some(60_000), condition };
/// assert!(op.check().is_ok());
/// # Ok::<(), quorate_shard::Refusal>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Op<'a> {
    /// Sets a key.
    Put {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// The time to live in milliseconds of log time, or `None` for no expiry. Each put replaces
        /// the key's previous time to live.
        ttl_ms: Option<u64>,
        /// A precondition. If it fails, the operation changes nothing.
        condition: Option<Condition<'a>>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: &'a [u8],
        /// A precondition. If it fails, the operation changes nothing.
        condition: Option<Condition<'a>>,
    },
    /// Executes several compares, reads and writes atomically.
    Transaction(Transaction<'a>),
    /// Removes up to `keys_max` keys with a prefix, in key order.
    DeletePrefix {
        /// The prefix; an empty one means all keys of the namespace.
        prefix: &'a [u8],
        /// The maximum number of keys to remove, from 1 to [`DELETE_PREFIX_MAX`].
        keys_max: u32,
    },
}

/// A condition on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition<'a> {
    /// The key does not exist.
    Missing,
    /// The key exists.
    Exists,
    /// The key was last modified at this revision. Revision 0 means that the key does not exist.
    Revision(u64),
    /// The key has this value.
    Value(&'a [u8]),
}

/// An atomic if-then-else over keys. All its writes share one revision.
///
/// Reads see the transaction's earlier writes. If a key is written twice, both writes appear on the
/// change list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction<'a> {
    /// The conditions. An empty list always succeeds.
    pub compare: Vec<Compare<'a>>,
    /// The steps to execute if all conditions hold.
    pub then: Vec<TransactionOp<'a>>,
    /// The steps to execute if any condition fails.
    pub otherwise: Vec<TransactionOp<'a>>,
}

/// One compare of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a compare is a key and a condition")]
pub struct Compare<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The condition on the key.
    pub condition: Condition<'a>,
}

/// One step of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionOp<'a> {
    /// Sets a key.
    Put {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// As in [`Op::Put`].
        ttl_ms: Option<u64>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// Reads a key.
    Get {
        /// The key.
        key: &'a [u8],
    },
}

impl<'a> Op<'a> {
    /// Returns the keys and values that the operation may write, including both branches of a
    /// transaction. Intended for [rules](crate::Rules).
    pub fn puts(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a, '_> {
        let own = match self {
            Self::Put { key, value, .. } => Some((*key, *value)),
            _ => None,
        };
        let lists: [&[TransactionOp<'a>]; 2] = match self {
            Self::Transaction(Transaction { then, otherwise, .. }) => [then, otherwise],
            _ => [&[], &[]],
        };
        let steps = lists.into_iter().flatten().filter_map(|step| match *step {
            TransactionOp::Put { key, value, .. } => Some((key, value)),
            _ => None,
        });
        own.into_iter().chain(steps)
    }

    /// Sets a key with no expiry.
    pub fn put(key: &'a [u8], value: &'a [u8]) -> Self {
        Self::Put { key, value, ttl_ms: None, condition: None }
    }

    /// Removes a key.
    pub fn delete(key: &'a [u8]) -> Self {
        Self::Delete { key, condition: None }
    }

    /// Sets a key if it was last modified at `revision`. Revision 0 requires a missing key.
    pub fn compare_and_swap(key: &'a [u8], revision: u64, value: &'a [u8]) -> Self {
        let condition = Some(Condition::Revision(revision));
        Self::Put { key, value, ttl_ms: None, condition }
    }

    /// Removes the first keys that start with `prefix`, up to the per-frame limit.
    pub fn delete_prefix(prefix: &'a [u8]) -> Self {
        Self::DeletePrefix { prefix, keys_max: DELETE_PREFIX_MAX }
    }

    /// Encodes the operation as a frame payload.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Put { key, value, ttl_ms, condition } => {
                envelope::encode_op(kind::PUT, &(bytes(key), bytes(value), ttl_ms, condition))
            }
            Self::Delete { key, condition } => {
                envelope::encode_op(kind::DELETE, &(bytes(key), condition))
            }
            Self::Transaction(Transaction { compare, then, otherwise }) => {
                let compare: Vec<_> =
                    compare.iter().map(|compare| (bytes(compare.key), compare.condition)).collect();
                let steps = |ops: &[TransactionOp<'a>]| -> Vec<EncodedOp<'a>> {
                    ops.iter().map(|op| EncodedOp::from(*op)).collect()
                };
                envelope::encode_op(kind::TRANSACTION, &(compare, steps(then), steps(otherwise)))
            }
            Self::DeletePrefix { prefix, keys_max } => {
                envelope::encode_op(kind::DELETE_PREFIX, &(bytes(prefix), keys_max))
            }
        }
    }

    /// Decodes a frame payload, borrowing keys and values from it.
    ///
    /// # Errors
    ///
    /// Returns exactly those refusals that a shard would give the payload regardless of its state.
    pub fn decode(payload: &'a [u8]) -> Result<Self, Refusal> {
        let (kind, body) = envelope::open_op(payload)?;
        Self::decode_body(kind, body)
    }

    pub(crate) fn decode_body(kind: u16, body: &'a [u8]) -> Result<Self, Refusal> {
        let op = match kind {
            kind::PUT if let Some((key, value)) = plain_put::decode(body) => Self::put(key, value),
            kind::PUT => {
                let (key, value, ttl_ms, condition): (Borrowed<'a>, Borrowed<'a>, _, _) =
                    envelope::decode_body(body)?;
                Self::Put { key: key.0, value: value.0, ttl_ms, condition }
            }
            kind::DELETE => {
                let (key, condition): (Borrowed<'a>, _) = envelope::decode_body(body)?;
                Self::Delete { key: key.0, condition }
            }
            kind::TRANSACTION => {
                type Compares<'a> = Bounded<(Borrowed<'a>, Condition<'a>), TRANSACTION_OPS_MAX>;
                type EncodedOps<'a> = Bounded<EncodedOp<'a>, TRANSACTION_OPS_MAX>;
                let (compare, then, otherwise): (Compares<'a>, EncodedOps<'a>, EncodedOps<'a>) =
                    envelope::decode_body(body)?;
                let compare = compare.0.into_iter();
                let ops = |steps: EncodedOps<'a>| {
                    steps.0.into_iter().map(TransactionOp::try_from).collect::<Result<_, _>>()
                };
                Self::Transaction(Transaction {
                    compare: compare
                        .map(|(key, condition)| Compare { key: key.0, condition })
                        .collect(),
                    then: ops(then)?,
                    otherwise: ops(otherwise)?,
                })
            }
            kind::DELETE_PREFIX => {
                let (prefix, keys_max): (Borrowed<'a>, _) = envelope::decode_body(body)?;
                Self::DeletePrefix { prefix: prefix.0, keys_max }
            }
            kind => return Err(Refusal::UnknownKind { kind }),
        };
        op.check()?;
        Ok(op)
    }

    /// Runs the shard's state-independent checks, so that a client can avoid proposing an invalid
    /// operation.
    ///
    /// # Errors
    ///
    /// Same as [`decode`](Self::decode).
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Put { key, ttl_ms, .. } => {
                check_key(key)?;
                check_ttl(*ttl_ms)
            }
            Self::Delete { key, .. } => check_key(key),
            Self::Transaction(transaction) => transaction.check(),
            Self::DeletePrefix { prefix, keys_max } => {
                check_length(prefix)?;
                // These texts are hashed into the history and must not change.
                match keys_max {
                    0 => Err(Refusal::malformed("it would delete no key by prefix")),
                    1..=DELETE_PREFIX_MAX => Ok(()),
                    _ => Refusal::at_most(
                        "number of keys to delete by prefix",
                        u64::from(*keys_max),
                        u64::from(DELETE_PREFIX_MAX),
                    ),
                }
            }
        }
    }
}

impl Transaction<'_> {
    fn check(&self) -> Result<(), Refusal> {
        let lists = [
            ("number of compares", self.compare.len()),
            ("number of operations if all hold", self.then.len()),
            ("number of operations otherwise", self.otherwise.len()),
        ];
        for (what, count) in lists {
            Refusal::at_most(what, count as u64, TRANSACTION_OPS_MAX as u64)?;
        }
        self.compare.iter().try_for_each(|compare| check_key(compare.key))?;
        self.then.iter().chain(&self.otherwise).try_for_each(|op| match op {
            TransactionOp::Put { key, ttl_ms, .. } => {
                check_key(key)?;
                check_ttl(*ttl_ms)
            }
            TransactionOp::Delete { key } | TransactionOp::Get { key } => check_key(key),
        })
    }
}

/// Checks that `key` is neither empty nor too long.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Refusal> {
    if key.is_empty() {
        return Err(Refusal::KeyEmpty);
    }
    check_length(key)
}

fn check_length(key: &[u8]) -> Result<(), Refusal> {
    if key.len() > KEY_BYTES_MAX {
        return Err(Refusal::KeyTooLarge { bytes: key.len() as u64 });
    }
    Ok(())
}

fn check_ttl(ttl_ms: Option<u64>) -> Result<(), Refusal> {
    if ttl_ms == Some(0) {
        // This text is hashed into the history and must not change.
        return Err(Refusal::malformed("a time to live is at least one millisecond"));
    }
    Ok(())
}

fn bytes(bytes: &[u8]) -> &ByteString {
    ByteString::new(bytes)
}

/// A byte string that is read without being copied.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(transparent)]
struct Borrowed<'a>(#[serde(borrow, with = "serde_bytes")] &'a [u8]);

/// The encoding of a transaction step. Tags: 0 put, 1 delete, 2 get.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct EncodedOp<'a>(
    u8,
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
    #[serde(borrow, with = "serde_bytes")] Option<&'a [u8]>,
    Option<u64>,
);

impl<'a> From<TransactionOp<'a>> for EncodedOp<'a> {
    fn from(op: TransactionOp<'a>) -> Self {
        match op {
            TransactionOp::Put { key, value, ttl_ms } => Self(0, key, Some(value), ttl_ms),
            TransactionOp::Delete { key } => Self(1, key, None, None),
            TransactionOp::Get { key } => Self(2, key, None, None),
        }
    }
}

impl<'a> TryFrom<EncodedOp<'a>> for TransactionOp<'a> {
    type Error = Refusal;

    fn try_from(step: EncodedOp<'a>) -> Result<Self, Refusal> {
        match step {
            EncodedOp(0, key, Some(value), ttl_ms) => Ok(Self::Put { key, value, ttl_ms }),
            EncodedOp(1, key, None, None) => Ok(Self::Delete { key }),
            EncodedOp(2, key, None, None) => Ok(Self::Get { key }),
            // This text is hashed into the history and must not change.
            _ => Err(Refusal::malformed("a step of its transaction is none that is known")),
        }
    }
}

/// A condition is encoded as one value whose type selects the variant: a boolean for existence, a
/// number for a revision, or bytes for a value.
impl Serialize for Condition<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Missing => serializer.serialize_bool(false),
            Self::Exists => serializer.serialize_bool(true),
            Self::Revision(revision) => serializer.serialize_u64(*revision),
            Self::Value(value) => serializer.serialize_bytes(value),
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Condition<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Scalar;

        impl<'de> Visitor<'de> for Scalar {
            type Value = Condition<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a boolean, a revision or bytes")
            }

            fn visit_bool<E>(self, exists: bool) -> Result<Self::Value, E> {
                Ok(if exists { Condition::Exists } else { Condition::Missing })
            }

            fn visit_u64<E>(self, revision: u64) -> Result<Self::Value, E> {
                Ok(Condition::Revision(revision))
            }

            fn visit_borrowed_bytes<E>(self, value: &'de [u8]) -> Result<Self::Value, E> {
                Ok(Condition::Value(value))
            }
        }

        deserializer.deserialize_any(Scalar)
    }
}
