//! Identifies the sender of a request. Its *principal* is the name under which the access rules
//! know the sender, and comes from a token or a TLS certificate.

use std::fmt;
use std::sync::Arc;

use axum::http::HeaderValue;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::access::ROOT;

/// The longest name, as for the name in a client's TLS certificate.
const NAME_BYTES_MAX: usize = 64;

/// The authenticated sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Principal {
    /// The client that a TLS certificate of the cluster's authority names.
    Certificate(Arc<str>),
    /// The name of a token in `http.tokens_file`.
    Token(Arc<str>),
    /// Any local user of a development server.
    Developer,
    /// A user that the application has authenticated, for the routes of a
    /// [`Mount`](crate::server::Mount).
    ///
    /// The name has 1 to 64 letters, digits and `. _ - @`, and is not `quorate-root`. A request
    /// with any other name gets status 401.
    Application(Arc<str>),
}

impl Principal {
    /// Returns the name in the access rules. A certificate and a token with the same name have the
    /// same rights, and a developer has all rights.
    pub fn name(&self) -> &str {
        match self {
            Self::Certificate(name) | Self::Token(name) | Self::Application(name) => name,
            Self::Developer => ROOT,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(name) => write!(f, "client {name}"),
            Self::Token(name) => write!(f, "token {name}"),
            Self::Developer => f.write_str("developer"),
            Self::Application(name) => write!(f, "user {name}"),
        }
    }
}

/// A principal's name has a length or a character that access rules do not allow. The message omits
/// the name, because a user may have written a secret token in its place.
#[derive(Debug, thiserror::Error)]
#[error("a name has 1 to {NAME_BYTES_MAX} letters, digits and . _ - @")]
pub(crate) struct InvalidName;

/// Checks that a rule could name this principal.
pub(crate) fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    Err(InvalidName)
}

/// Returns the token of an `Authorization` header.
///
/// Browsers cannot send a bearer token, so the password of scheme `Basic` counts as one, too.
pub(crate) fn token(authorization: &HeaderValue) -> Option<Vec<u8>> {
    let (scheme, rest) = authorization.to_str().ok()?.split_once(' ')?;
    let rest = rest.trim_start();
    if scheme.eq_ignore_ascii_case("bearer") {
        Some(rest.into())
    } else if scheme.eq_ignore_ascii_case("basic") {
        let pair = STANDARD.decode(rest).ok()?;
        pair.splitn(2, |byte| *byte == b':').nth(1).map(Vec::from)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_header_is_parsed_without_a_panic(
            scheme in "(Bearer |basic |Basic)?",
            rest in prop_oneof![any::<Vec<u8>>(), "[ -~]*".prop_map(String::into_bytes)],
        ) {
            if let Ok(header) = HeaderValue::from_bytes(&[scheme.as_bytes(), &rest].concat()) {
                prop_assert!(token(&header).is_none_or(|token| token.len() < header.len()));
            }
        }

        #[test]
        fn any_password_is_the_token(user in "[^:]*", password: Vec<u8>) {
            let pair = STANDARD.encode([user.as_bytes(), b":", &password].concat());
            let header = HeaderValue::try_from(format!("Basic {pair}")).unwrap();
            prop_assert_eq!(token(&header), Some(password));
        }
    }
}
