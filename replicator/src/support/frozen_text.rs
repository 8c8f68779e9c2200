//! Reads the texts whose wording is part of the protocol.
//!
//! Released errors carry their cause as text. Nodes hash some of these texts into the history, and
//! clients of every release act on them, so they must not change. Only this module parses them.

use std::time::Duration;

use crate::GroupId;

/// Begins the denial of a missing right.
pub const FORBIDDEN: &str = "access denied: ";

/// Begins the denial of a rate limit.
pub const RATE_LIMIT: &str = "rate limit exceeded: ";

/// Begins the denial of a size limit.
pub const SIZE_LIMIT: &str = "size limit exceeded: ";

/// Begins the denial of an unsafe change of the policy.
pub const UNSAFE_CHANGE: &str = "unsafe policy change: ";

/// Begins the detail of a denial that refuses all writes since a driver switch or a restore.
pub const LOCKOUT: &str = "the rules are from another driver";

/// The middle of the error with which a node denies a request while the cluster has no access
/// rules. The text before it says what was denied, and the text after it how to get the right.
pub const DEFAULT_RULES: &str =
    "; without access rules, only the names in cluster.admin have rights; ";

/// Precedes the delay at the end of the denial of a rate limit.
pub const RETRY_IN: &str = "; retry in ";

/// Begins the refusal of a command that the group may accept later.
pub const NOT_ACTIVE: &str = "not active yet: ";

/// Precedes the name of a field at the end of a refusal.
pub const LACKS_FIELD: &str = "the program of the node lacks the field `";

/// Begins the failure of a query that has run out of time.
pub const TOO_SLOW: &str = "the query has timed out";

/// The reason that a retry gets for a rejected frame if the group no longer has the original. A
/// group keeps only limited bytes of replies and reasons for each client session.
pub const FORGOTTEN: &str = "forgotten";

/// Begins the rejection of a write to a moved namespace; the new group's number follows. The text
/// is so short that the group always keeps it for retries.
pub(crate) const MOVED: &str = "the namespace has moved to group g";

/// What errors put before the text of their cause. A node passes errors on in this form.
const WRAPPERS: [&str; 6] = [
    "cannot read the node's data: ",
    "a step of the move failed: ",
    "frame is invalid: ",
    "validators refused the frame: ",
    "refused: ",
    "no node could be reached: ",
];

/// The meaning of an error text that is *frozen*: clients parse it, so it must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrozenText<'a> {
    /// The principal lacks a right.
    Forbidden,
    /// The access rules deny all writes since a driver switch or a restore.
    Lockout,
    /// A rate is exceeded, and allows the write after this delay.
    RateLimit(Option<Duration>),
    /// A size limit would be exceeded.
    SizeLimit,
    /// A change of the access policy is unsafe.
    UnsafeChange,
    /// The namespace is in this other group, or on the way there.
    Moved(GroupId),
    /// The group may accept the command later, once it has switched to the version of the
    /// replicated type that the command needs.
    NotActive,
    /// The program of the node does not know this field of the request.
    LacksField(&'a str),
    /// The query has run out of time.
    TooSlow,
    /// The frame was rejected earlier, and the group no longer has the reason.
    Forgotten,
}

impl<'a> FrozenText<'a> {
    /// Returns the meaning of `text`, or `None` if it is no frozen text.
    pub fn parse(text: &'a str) -> Option<Self> {
        if let Some(detail) = text.strip_prefix(FORBIDDEN) {
            return Some(if detail.starts_with(LOCKOUT) { Self::Lockout } else { Self::Forbidden });
        }
        if text.starts_with(RATE_LIMIT) {
            return Some(Self::RateLimit(delay(text)));
        }
        if let Some(number) = text.strip_prefix(MOVED) {
            return number.parse().ok().map(GroupId::new).map(Self::Moved);
        }
        if text == FORGOTTEN {
            return Some(Self::Forgotten);
        }
        let prefixes = [
            (SIZE_LIMIT, Self::SizeLimit),
            (UNSAFE_CHANGE, Self::UnsafeChange),
            (NOT_ACTIVE, Self::NotActive),
            (TOO_SLOW, Self::TooSlow),
        ];
        match prefixes.into_iter().find(|(prefix, _)| text.starts_with(prefix)) {
            Some((_, meaning)) => Some(meaning),
            None => Some(Self::LacksField(text.split_once(LACKS_FIELD)?.1.trim_end_matches('`'))),
        }
    }
}

/// Returns whether the error for a denied request already says how to get the missing right, so
/// that the caller need not add its own advice.
pub fn has_advice(denial: &str) -> bool {
    // `Lockout` is the error for rules that deny all writes since a driver switch or a restore. Its
    // text includes the advice.
    FrozenText::parse(denial) == Some(FrozenText::Lockout) || denial.contains(DEFAULT_RULES)
}

fn delay(text: &str) -> Option<Duration> {
    let (_, ms) = text.strip_suffix(" ms")?.rsplit_once(RETRY_IN)?;
    ms.parse().ok().map(Duration::from_millis)
}

/// Returns the innermost cause in the message of an error.
pub fn unwrapped(mut message: &str) -> &str {
    while let Some(cause) = WRAPPERS.iter().find_map(|it| message.strip_prefix(it)) {
        message = cause;
    }
    message
}

/// Returns whether `text` reports a missing right, perhaps after the name of a node.
pub(crate) fn mentions_forbidden(text: &str) -> bool {
    text.contains(FORBIDDEN)
}

#[cfg(test)]
mod tests {
    use super::FrozenText::*;
    use super::*;

    /// The texts are spelled out, so that a changed constant fails this test.
    #[test]
    fn texts_of_releases_keep_their_meaning() {
        let after = |ms| RateLimit(Some(Duration::from_millis(ms)));
        for (text, meaning) in [
            ("access denied: ann may not write", Forbidden),
            ("access denied: the rules are from another driver, and lack keys", Lockout),
            ("rate limit exceeded: a; retry in 1 ms is limited; retry in 334 ms", after(334)),
            ("rate limit exceeded: ann", RateLimit(None)),
            ("size limit exceeded: a/b", SizeLimit),
            ("unsafe policy change: it locks ann out", UnsafeChange),
            ("the namespace has moved to group g12", Moved(GroupId::new(12))),
            ("not active yet: it needs protocol version 5", NotActive),
            ("raise `VERSION`: the program of the node lacks the field `due`", LacksField("due")),
            ("the query has timed out: it still runs", TooSlow),
            ("forgotten", Forgotten),
        ] {
            assert_eq!(FrozenText::parse(text), Some(meaning), "{text}");
        }
    }

    #[test]
    fn similar_texts_of_an_application_mean_nothing() {
        for text in [
            "",
            "forgotten password",
            "lock is held by access denied: x",
            "the namespace has moved to group gone",
            "sold out; retry in 5 ms",
        ] {
            assert_eq!(FrozenText::parse(unwrapped(text)), None, "{text}");
        }
    }
}
