//! Finds a field of a JSON command that this node's program drops, and a newer one might use.

use quorate_shard::state::Codec;
use serde_json::Value;

/// Returns the name of a field that is set in `sent`, and missing in the `encoded` command.
pub(super) fn find(codec: Codec, sent: &[u8], encoded: &[u8]) -> Option<String> {
    let kept = serde_json::to_value(codec.decode(encoded).ok()?).ok()?;
    dropped(&serde_json::from_slice(sent).ok()?, &kept).map(String::from)
}

fn dropped<'a>(sent: &'a Value, kept: &Value) -> Option<&'a str> {
    match (sent, kept) {
        (Value::Array(sent), Value::Array(kept)) => {
            sent.iter().zip(kept).find_map(|(sent, kept)| dropped(sent, kept))
        }
        (Value::Object(sent), Value::Object(kept)) => {
            sent.iter().find_map(|(name, sent)| match kept.get(name) {
                Some(kept) => dropped(sent, kept),
                None => (!sent.is_null()).then_some(name),
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn nested_field_is_found_unless_it_is_null() {
        let kept = json!({ "Order": [{ "price": 1 }] });
        for (tip, found) in [(Some(2), Some("tip")), (None, None)] {
            assert_eq!(
                super::dropped(&json!({ "Order": [{ "price": 1, "tip": tip }] }), &kept),
                found
            );
        }
    }
}
