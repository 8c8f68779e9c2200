//! Keys and their values.

use quorate::{LogTime, kv};
use serde::Serialize;

use crate::json::{EncodedKey, EncodedValue};

/// A key with its value.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Entry {
    #[serde(flatten)]
    key: EncodedKey,
    #[serde(flatten)]
    value: EncodedValue,
    /// The revision that modified the key last.
    revision: u64,
    /// The revision that created the key.
    created: u64,
    /// The log time at which the key expires, if it does. Transactions omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_log_time_ms: Option<u64>,
}

impl From<&kv::Entry> for Entry {
    fn from(entry: &kv::Entry) -> Self {
        Self {
            key: EncodedKey::of(&entry.key),
            value: EncodedValue::of(&entry.value),
            revision: entry.modified,
            created: entry.created,
            expires_log_time_ms: entry.expires.map(LogTime::as_ms),
        }
    }
}
