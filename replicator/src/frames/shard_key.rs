//! Shard keys: an organisation and one of its namespaces.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::limits::{NAMESPACE_BYTES_MAX, ORG_BYTES_MAX, SLOTS};

/// Names one shard: the state of one namespace of one organisation.
///
/// Drivers route frames by this key alone. Cloning only increments a reference count.
///
/// # Addresses
///
/// A frame goes to the *home group* of its namespace, which follows from the name, unless its key
/// is [addressed](Self::in_group) to another group. The address is not part of the name: it is
/// neither compared, displayed nor stored.
///
/// # Names
///
/// A name is non-empty UTF-8 of at most [`ORG_BYTES_MAX`] or [`NAMESPACE_BYTES_MAX`] bytes. It must
/// not contain control characters, `/` or `\`, equal `.` or `..`, or begin or end with white space.
/// This keeps names unambiguous in paths, log lines and URLs.
///
/// ```
/// # use quorate_replicator::ShardKey;
/// let key = ShardKey::new("acme", "orders")?;
/// assert_eq!((key.org(), key.namespace()), ("acme", "orders"));
/// assert!(ShardKey::new("acme", "../orders").is_err());
/// # Ok::<(), quorate_replicator::NameError>(())
/// ```
#[derive(Clone)]
pub struct ShardKey {
    /// `org/namespace`. Neither part can contain `/`, so the text alone identifies the key.
    text: Arc<str>,
    org_bytes: u16,
    /// The number of the group that the key is addressed to.
    pub(crate) address: Option<u16>,
}

/// Precedes the group number of an addressed key on the wire. No name contains it.
const ADDRESS_MARK: char = '\\';

impl ShardKey {
    /// Returns the key of `namespace` in `org`, or an error if either name is invalid.
    pub fn new(org: &str, namespace: &str) -> Result<Self, NameError> {
        let org_bytes = check_names(org, namespace)?;
        Ok(Self { text: [org, "/", namespace].concat().into(), org_bytes, address: None })
    }

    /// Parses `org/namespace`, the [`Display`](fmt::Display) form.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (org, namespace) = text.split_once('/').ok_or_else(|| NameError {
            part: "shard key",
            name: text.chars().take(64).collect(),
            problem: "has no `/` between organisation and namespace".into(),
        })?;
        Ok(Self { org_bytes: check_names(org, namespace)?, text: text.into(), address: None })
    }

    /// The organisation.
    pub fn org(&self) -> &str {
        &self.text[..usize::from(self.org_bytes)]
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        &self.text[usize::from(self.org_bytes) + 1..]
    }

    /// Returns the shard's slot: the CRC-32 of its text modulo [`SLOTS`]. This mapping never
    /// changes.
    pub fn slot(&self) -> u32 {
        crc32fast::hash(self.text.as_bytes()) % SLOTS
    }

    /// Removes the [address](Self::in_group), if there is one.
    #[inline]
    pub const fn clear_address(&mut self) {
        self.address = None;
    }

    /// `org/namespace`.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Validates both names, and returns the length of the first.
fn check_names(org: &str, namespace: &str) -> Result<u16, NameError> {
    check("organisation", org, ORG_BYTES_MAX)?;
    check("namespace", namespace, NAMESPACE_BYTES_MAX)?;
    Ok(u16::try_from(org.len()).expect("checked against ORG_BYTES_MAX"))
}

/// Validates the name of an organisation or of a namespace. `part` says which, for the error.
fn check(part: &'static str, name: &str, bytes_max: usize) -> Result<(), NameError> {
    // Fast path: every node parses the names in each batch, and nearly all use only these
    // characters.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=bytes_max).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    // An application may put these texts into its replies. Nodes compare a hash of all replies, so
    // a changed text would make old and new builds disagree.
    let problem = if name.is_empty() {
        "is empty".into()
    } else if name.len() > bytes_max {
        format!("is {} bytes long, at most {bytes_max} are allowed", name.len())
    } else if let Some(c) = name.chars().find(|c| c.is_control() || matches!(c, '/' | '\\')) {
        format!("holds the character {c:?}, which names may not")
    } else if name == "." || name == ".." {
        "would be a path".into()
    } else if name.trim() != name {
        "begins or ends with white space".into()
    } else {
        return Ok(());
    };
    // The name may be of any length, so the error quotes only its start.
    Err(NameError { part, name: name.chars().take(64).collect(), problem })
}

impl PartialEq for ShardKey {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.text, &other.text) || self.text == other.text
    }
}

impl Eq for ShardKey {}

/// Orders bytewise by organisation, then namespace, so an organisation's namespaces are adjacent.
impl Ord for ShardKey {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.org(), self.namespace()).cmp(&(other.org(), other.namespace()))
    }
}

impl PartialOrd for ShardKey {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for ShardKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Serialize for ShardKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.address {
            None => serializer.serialize_str(&self.text),
            Some(group) => serializer.serialize_str(&format!("{self}{ADDRESS_MARK}{group}")),
        }
    }
}

impl<'de> Deserialize<'de> for ShardKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = ShardKey;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a shard key, organisation/namespace")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<ShardKey, E> {
                ShardKey::parse(text)
                    .or_else(|error| addressed(text).ok_or_else(|| E::custom(error)))
            }
        }
        deserializer.deserialize_str(Visitor)
    }
}

/// Parses the wire form of an addressed key.
fn addressed(text: &str) -> Option<ShardKey> {
    let (name, group) = text.split_once(ADDRESS_MARK)?;
    Some(ShardKey { address: Some(group.parse().ok()?), ..ShardKey::parse(name).ok()? })
}

/// An invalid organisation or namespace name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{part} {name:?} {problem}")]
pub struct NameError {
    part: &'static str,
    /// The name as given, cut to 64 characters.
    name: String,
    problem: String,
}

crate::into_error!(NameError, Invalid);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_could_be_mistaken_are_refused() {
        let long = "x".repeat(NAMESPACE_BYTES_MAX + 1);
        for bad in
            ["", ".", "..", "a/b", "a\\b", "a\0b", "a\nb", " a", "a ", "\u{7f}", long.as_str()]
        {
            assert!(ShardKey::new("org", bad).is_err(), "{bad:?} as a namespace");
            assert!(ShardKey::new(bad, "ns").is_err(), "{bad:?} as an organisation");
        }
        for good in ["a", "a.b", "...", "a b", "größe", "日本", &"x".repeat(ORG_BYTES_MAX)] {
            let key = ShardKey::new(good, good).unwrap();
            assert_eq!((key.org(), key.namespace()), (good, good));
            assert_eq!(ShardKey::parse(key.as_str()).unwrap(), key);
        }
    }

    #[test]
    fn order_is_by_organisation_first() {
        // As one string "a!/z" would sort before "a/b", since '!' is less than '/'.
        let mut keys: Vec<_> = [("a!", "z"), ("a", "b"), ("a", "c")]
            .map(|(org, namespace)| ShardKey::new(org, namespace).unwrap())
            .into();
        keys.sort();
        assert_eq!(keys.iter().map(ShardKey::as_str).collect::<Vec<_>>(), ["a/b", "a/c", "a!/z"]);
    }

    #[test]
    fn an_error_names_the_part_and_the_problem() {
        let error = ShardKey::new("acme", "a/b").unwrap_err();
        assert_eq!(
            error.to_string(),
            r#"namespace "a/b" holds the character '/', which names may not"#
        );
    }
}
