//! The query string of a request.
//!
//! Keys are arbitrary bytes, which the usual form decoders would replace. An unknown parameter is
//! an error, so that a misspelt time to live or consistency is not ignored.

use std::ops::RangeInclusive;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;

use crate::server::error::ApiError;

/// The largest number in a request. The OpenAPI document declares signed 64-bit integers.
pub(super) const NUMBER_MAX: u64 = i64::MAX as u64;

/// The most parameters of a request. No route takes more than 20, and each costs memory and time.
const PARAMETERS_MAX: usize = 64;

/// The parameters of a request. A handler takes those that it knows, and then calls
/// [`finish`](Self::finish).
#[derive(Debug)]
pub(super) struct Query {
    left: Vec<(Vec<u8>, Vec<u8>)>,
    known: Vec<&'static str>,
}

impl Query {
    fn parse(query: &str) -> Self {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect();
        let pairs = query.split('&').filter(|it| !it.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let left = pairs.map(|(name, value)| (decode(name), decode(value))).collect();
        Self { left, known: Vec::new() }
    }

    pub(super) fn bytes(&mut self, name: &'static str) -> Option<Vec<u8>> {
        if !self.known.contains(&name) {
            self.known.push(name);
        }
        let index = self.left.iter().position(|(given, _)| given == name.as_bytes())?;
        Some(self.left.remove(index).1)
    }

    pub(super) fn text(&mut self, name: &'static str) -> Result<Option<String>, ApiError> {
        let text = self.bytes(name).map(String::from_utf8).transpose();
        text.map_err(|_| ApiError::invalid(format!("`{name}` is not UTF-8")))
    }

    pub(super) fn number(
        &mut self,
        name: &'static str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, ApiError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        match text.parse() {
            Ok(number) => in_range(name, number, range).map(Some),
            Err(_) => Err(ApiError::invalid(format!("`{name}` must be a number, not {text:?}"))),
        }
    }

    pub(super) fn boolean(&mut self, name: &'static str) -> Result<Option<bool>, ApiError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let invalid =
            |_| ApiError::invalid(format!("`{name}` must be true or false, not {text:?}"));
        text.parse().map(Some).map_err(invalid)
    }

    /// Refuses the parameters that were not taken.
    pub(super) fn finish(self) -> Result<(), ApiError> {
        let Some((name, _)) = self.left.first() else { return Ok(()) };
        let name = String::from_utf8_lossy(name);
        Err(ApiError::invalid(if self.known.contains(&&*name) {
            format!("parameter `{name}` is given twice")
        } else if self.known.is_empty() {
            format!("unknown parameter {name:?}; this route has none")
        } else {
            format!("unknown parameter {name:?}; available parameters: {}", self.known.join(", "))
        }))
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = parts.uri.query().unwrap_or_default();
        if query.split('&').filter(|pair| !pair.is_empty()).nth(PARAMETERS_MAX).is_some() {
            return Err(ApiError::invalid(format!("more than {PARAMETERS_MAX} parameters")));
        }
        Ok(Self::parse(query))
    }
}

/// Checks the range of a parameter or a field.
pub(super) fn in_range(
    name: &str,
    number: u64,
    range: RangeInclusive<u64>,
) -> Result<u64, ApiError> {
    if range.contains(&number) {
        return Ok(number);
    }
    let (least, most) = range.into_inner();
    Err(ApiError::invalid(format!("`{name}` must be from {least} to {most}, not {number}")))
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_query_is_parsed_without_a_panic(text in "([abn]=|[&=+%]|%[0-9a-f]{2}|[0-9]|.)*") {
            let mut query = Query::parse(&text);
            prop_assert!(query.bytes("a").is_none_or(|value| value.len() < text.len()));
            let _ = query.text("b");
            if let Ok(Some(number)) = query.number("n", 1..=9) {
                prop_assert!((1..=9).contains(&number));
            }
            let _ = query.finish();
        }

        #[test]
        fn any_bytes_are_a_value(first: Vec<u8>, second: Vec<u8>) {
            let [a, b] = [&first, &second].map(|value| percent_encode(value, NON_ALPHANUMERIC));
            let mut query = Query::parse(&format!("a={a}&b={b}"));
            prop_assert_eq!(query.bytes("b"), Some(second));
            prop_assert_eq!(query.bytes("a"), Some(first));
            prop_assert!(query.finish().is_ok());
        }
    }
}
