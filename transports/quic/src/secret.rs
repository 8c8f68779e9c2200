//! A wrapper that keeps private keys out of logs.

use std::fmt;

/// A string that is redacted in `Debug` output, and therefore in logs.
#[derive(Clone)]
pub struct Secret(pub(crate) String);

impl Secret {
    /// Wraps `text` as a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the unredacted text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
