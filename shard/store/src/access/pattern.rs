//! Patterns that select namespaces.

use std::fmt;
use std::str::FromStr;

use quorate_replicator::ShardKey;

use super::policy_error::PolicyError;

/// A set of namespaces: `*`, `org/*`, `org/prefix*` or `org/name`.
///
/// ```
/// use quorate_replicator::ShardKey;
/// use quorate_shard::access::Pattern;
///
/// let orders: Pattern = "acme/orders*".parse()?;
/// assert!(orders.matches(&ShardKey::new("acme", "orders-2026")?));
/// assert!(!orders.matches(&ShardKey::new("acme", "users")?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern(String);

impl Pattern {
    /// Returns the pattern `*`, which matches all namespaces.
    pub fn all() -> Self {
        Self("*".into())
    }

    /// Returns whether the set contains `shard`.
    pub fn matches(&self, shard: &ShardKey) -> bool {
        match self.0.strip_suffix('*') {
            Some(prefix) => shard.as_str().starts_with(prefix),
            None => shard.as_str() == self.0,
        }
    }

    /// Returns the pattern as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn is_all(&self) -> bool {
        self.0 == "*"
    }

    /// Returns the organisation of all namespaces in the set, or `None` for `*`.
    pub(super) fn org(&self) -> Option<&str> {
        self.0.split_once('/').map(|(org, _)| org)
    }

    /// Returns whether the set can contain a namespace of `org`.
    pub(super) fn reaches(&self, org: &str) -> bool {
        self.org().is_none_or(|own| own == org)
    }

    /// Returns whether the set contains every namespace of `org`.
    pub(super) fn covers(&self, org: &str) -> bool {
        self.is_all() || self.0.strip_suffix("/*") == Some(org)
    }

    /// Orders the patterns that match one namespace. The narrowest is the greatest.
    pub(super) fn narrowness(&self) -> (bool, usize) {
        (!self.0.ends_with('*'), self.0.len())
    }
}

impl FromStr for Pattern {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        let invalid = |problem: &dyn fmt::Display| {
            PolicyError(format!("{problem}; expected `*`, `ORG/*`, `ORG/PREFIX*` or `ORG/NAME`"))
        };
        if text != "*" {
            ShardKey::parse(text).map_err(|error| invalid(&error))?;
        }
        if text.strip_suffix('*').unwrap_or(text).contains('*') {
            return Err(invalid(&format_args!("{text:?} has a `*` before its end")));
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
