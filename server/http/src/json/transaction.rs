//! The steps of a transaction.

use quorate::kv::{TransactionOp, TransactionResult};
use serde::{Deserialize, Serialize};

use crate::json::{EncodedKey, Entry};

/// What a step of a transaction does.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum StepKind {
    /// Sets a key.
    Put,
    /// Deletes a key.
    Del,
    /// Reads a key.
    Get,
}

/// The result of a step.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct StepResult {
    op: StepKind,
    #[serde(flatten)]
    key: EncodedKey,
    /// For a put, the revision that created the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<u64>,
    /// For a delete or a get, whether the key existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    existed: Option<bool>,
    /// For a get, the entry after the earlier steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<Entry>,
}

impl StepResult {
    /// Combines a step with its result.
    pub fn of(step: &TransactionOp<'_>, result: &TransactionResult) -> Self {
        let (op, key) = match step {
            TransactionOp::Put { key, .. } => (StepKind::Put, key),
            TransactionOp::Delete { key } => (StepKind::Del, key),
            TransactionOp::Get { key } => (StepKind::Get, key),
            _ => unreachable!("JSON and the command line have no other steps"),
        };
        let (created, existed, entry) = match result {
            TransactionResult::Put { created } => (Some(*created), None, None),
            TransactionResult::Deleted { existed } => (None, Some(*existed), None),
            TransactionResult::Got(got) => {
                (None, Some(got.is_some()), got.as_ref().map(Entry::from))
            }
            _ => (None, None, None),
        };
        Self { op, key: EncodedKey::of(key), created, existed, entry }
    }
}
