//! Decodes the bytes in a request, which are in one field as UTF-8, or in another as base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::server::error::ApiError;

pub(super) fn decode_key(key: Option<String>, base64: Option<String>) -> Result<Vec<u8>, ApiError> {
    decode(("key", key), ("key_base64", base64))
}

pub(super) fn decode_value(text: Option<String>, val: Option<String>) -> Result<Vec<u8>, ApiError> {
    decode(("text", text), ("val", val))
}

fn decode(
    (text_name, text): (&str, Option<String>),
    (base64_name, base64): (&str, Option<String>),
) -> Result<Vec<u8>, ApiError> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => STANDARD
            .decode(base64)
            .map_err(|error| ApiError::refused(format!("`{base64_name}` is not base64: {error}"))),
        _ => {
            Err(ApiError::refused(format!("give exactly one of `{text_name}` and `{base64_name}`")))
        }
    }
}
