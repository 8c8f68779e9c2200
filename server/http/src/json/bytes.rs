//! Bytes, in one field if they are UTF-8, and otherwise in another as base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

/// A key. Exactly one of the fields is present.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EncodedKey {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Otherwise the key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
}

impl EncodedKey {
    /// Chooses the field.
    pub fn of(bytes: &[u8]) -> Self {
        let (key, key_base64) = encode(bytes);
        Self { key, key_base64 }
    }
}

/// A value. Exactly one of the fields is present.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EncodedValue {
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// Otherwise the value in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    val: Option<String>,
}

impl EncodedValue {
    /// Chooses the field.
    pub fn of(bytes: &[u8]) -> Self {
        let (text, val) = encode(bytes);
        Self { text, val }
    }
}

fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}
