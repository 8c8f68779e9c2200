//! The rights that rules grant.

use std::fmt;
use std::str::FromStr;

use super::policy_error::PolicyError;

/// What a rule allows in its namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Right {
    /// Read keys, locks and events, and list namespaces.
    Read,
    /// Change them. An operation whose reply reveals data also needs [`Read`](Self::Read).
    Write,
    /// Follow changes and subscribe to frames, including their values.
    Watch,
    /// All other rights, and selecting the application's [rules](crate::Rules). On all namespaces,
    /// it also allows managing the cluster and its policy.
    Admin,
}

impl Right {
    /// All rights.
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Watch, Self::Admin];

    /// Returns the right's bit in a set. The bits are stored, and must not change.
    pub(super) const fn bit(self) -> u8 {
        match self {
            Self::Read => 1,
            Self::Write => 2,
            Self::Watch => 4,
            Self::Admin => 8,
        }
    }

    pub(super) fn set_of(rights: &[Self]) -> u8 {
        rights.iter().fold(0, |set, right| set | right.bit())
    }

    pub(super) fn list_of(set: u8) -> Vec<Self> {
        Self::ALL.into_iter().filter(|right| set & right.bit() != 0).collect()
    }

    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        // These names are hashed into the history and must not change.
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Watch => "watch",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Right {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        Self::ALL.into_iter().find(|right| right.name() == text).ok_or_else(|| {
            PolicyError(format!("unknown right {text:?}; the rights are read, write, watch, admin"))
        })
    }
}
