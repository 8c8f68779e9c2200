//! A put or delete as a line of JSON, as `quorate import` and the HTTP API read it:
//! `{"org","ns","op":"put"|"del","key","val"}`. `val` is base64; `text` can replace it.
//!
//! A line with `seq` is read as a frame of the Go package `hanzoai/tasks`. That package omits an
//! empty value, and stores an empty organisation as `_`. The number itself is dropped: it counts
//! the frames of one sender, and revisions replace it.

use std::borrow::Cow;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_replicator::ShardKey;
use serde::{Deserialize, Serialize};

/// One line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "other input formats produce lines, too")]
pub struct Line {
    /// The namespace.
    pub shard: ShardKey,
    /// The key.
    pub key: String,
    /// The value to put; `None` deletes the key.
    pub value: Option<Vec<u8>>,
}

/// The JSON form of a line. The field names and their canonical order must not change.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written<'a> {
    #[serde(borrow)]
    org: Cow<'a, str>,
    #[serde(borrow)]
    ns: Cow<'a, str>,
    #[serde(default, skip_serializing)]
    seq: Option<serde_json::Number>,
    op: Op,
    #[serde(borrow)]
    key: Cow<'a, str>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    text: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    val: Option<Cow<'a, str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Put,
    Del,
}

/// Why a line is not a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(clippy::exhaustive_structs, reason = "other input formats report errors, too")]
pub struct BadLine {
    /// Line number, starting at 1.
    pub line: u64,
    /// Byte column, starting at 1; `None` if the problem concerns the whole line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub column: Option<usize>,
    /// The problem.
    pub reason: String,
}

impl fmt::Display for BadLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.column {
            Some(column) => write!(f, "{}:{column}: {}", self.line, self.reason),
            None => write!(f, "{}: {}", self.line, self.reason),
        }
    }
}

impl std::error::Error for BadLine {}

quorate_replicator::into_error!(BadLine, Invalid);

/// Parses one line. `number` is used only in the error.
///
/// # Errors
///
/// The line is not such an object, a name is invalid, or the value does not fit the operation.
pub fn parse(bytes: &[u8], number: u64) -> Result<Line, BadLine> {
    let bad = |reason: String| BadLine { line: number, column: None, reason };
    let written: Written<'_> = serde_json::from_slice(bytes).map_err(|error| {
        let column = Some(error.column()).filter(|column| *column > 0);
        let mut reason = json_reason(&error);
        if is_migration(bytes) {
            reason
                .push_str("; this frame changes no data, and `quorate namespace move` needs none");
        }
        BadLine { line: number, column, reason }
    })?;
    let is_sequenced = written.seq.is_some();
    let org = if is_sequenced && written.org.is_empty() { "_" } else { &written.org };
    let shard = ShardKey::new(org, &written.ns).map_err(|error| bad(error.to_string()))?;
    let value = match (written.op, written.text, written.val) {
        (Op::Put, Some(_), Some(_)) => {
            return Err(bad("has both `val` and `text`; give one of them".into()));
        }
        (Op::Put, None, None) if is_sequenced => Some(Vec::new()),
        (Op::Put, None, None) => {
            return Err(bad("a put needs `val` (base64) or `text`".into()));
        }
        (Op::Put, Some(text), None) => Some(text.into_owned().into_bytes()),
        (Op::Put, None, Some(val)) => Some(
            STANDARD
                .decode(val.as_bytes())
                .map_err(|error| bad(format!("`val` is not base64: {error}")))?,
        ),
        (Op::Del, None, None) => None,
        (Op::Del, _, _) => return Err(bad("`del` cannot be used with `val` or `text`".into())),
    };
    Ok(Line { shard, key: written.key.into_owned(), value })
}

/// Returns whether a line is a frame with which another system moves a namespace.
fn is_migration(line: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct AnyOp {
        op: String,
    }
    serde_json::from_slice(line).is_ok_and(|AnyOp { op }| op.starts_with("migration."))
}

/// Returns the message of an error without its position, because [`BadLine`] prints its own.
pub fn json_reason(error: &serde_json::Error) -> String {
    let words = error.to_string();
    // The separator must match serde_json's text.
    words.rsplit_once(" at line ").map_or(words.as_str(), |(reason, _)| reason).into()
}

/// Returns the canonical line of a key, without a newline: `text` for UTF-8 values, else `val`.
pub fn canonical(shard: &ShardKey, key: &str, value: &[u8]) -> String {
    let text = std::str::from_utf8(value).ok();
    let written = Written {
        org: shard.org().into(),
        ns: shard.namespace().into(),
        seq: None,
        op: Op::Put,
        key: key.into(),
        text: text.map(Cow::Borrowed),
        val: text.is_none().then(|| STANDARD.encode(value).into()),
    };
    serde_json::to_string(&written).expect("strings become JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(line: &str) -> String {
        parse(line.as_bytes(), 7).unwrap_err().to_string()
    }

    #[test]
    fn bad_line_reports_position_and_reason() {
        let cases = [
            (
                r#"{"org":"o","ns":"n","op":"put","key":"k","val":"aGk=","text":"hi"}"#,
                "7: has both `val` and `text`; give one of them",
            ),
            (
                r#"{"org":"o","ns":"n","op":"put","key":"k"}"#,
                "7: a put needs `val` (base64) or `text`",
            ),
            (
                r#"{"org":"o","ns":"n","op":"del","key":"k","text":""}"#,
                "7: `del` cannot be used with `val` or `text`",
            ),
            (
                r#"{"org":"o","ns":"n","op":"put","key":"k","val":"a-b"}"#,
                "7: `val` is not base64: Invalid symbol 45, offset 1.",
            ),
            (r#"{"org":"","ns":"n","op":"del","key":"k"}"#, r#"7: organisation "" is empty"#),
            (
                r#"{"org":"o","ns":"../n","op":"del","key":"k"}"#,
                r#"7: namespace "../n" holds the character '/', which names may not"#,
            ),
            (
                r#"{"org":"o","ns":"n","op":"cas","key":"k"}"#,
                "7:30: unknown variant `cas`, expected `put` or `del`",
            ),
            (
                r#"{"org":"o","ns":"n","op":"del","key":"k","ttl":5}"#,
                "7:46: unknown field `ttl`, expected one of `org`, `ns`, `seq`, `op`, `key`, \
                 `text`, `val`",
            ),
            (
                r#"{"op":"migration.lock"}"#,
                "7:22: unknown variant `migration.lock`, expected `put` or `del`; this frame \
                 changes no data, and `quorate namespace move` needs none",
            ),
            (r#"{"org":"o","ns":"n","op":"del"}"#, "7:31: missing field `key`"),
            (
                r#"{"org":"o","ns":"n","op":"del","key":5}"#,
                "7:38: invalid type: integer `5`, expected a string",
            ),
            (
                r#"{"org":"o","org":"p","ns":"n","op":"del","key":"k"}"#,
                "7:16: duplicate field `org`",
            ),
            (r#"{"org":"o","ns":"n","op":"del","key":"k"} x"#, "7:43: trailing characters"),
            (r#"{"org":"o""#, "7:10: EOF while parsing an object"),
            ("[1]", "7:2: invalid type: integer `1`, expected a string"),
        ];
        for (line, expected) in cases {
            assert_eq!(refused(line), expected, "for {line}");
        }
        let not_utf8 = parse(b"{\"org\":\"\xff\"}", 7).unwrap_err();
        assert!(not_utf8.to_string().starts_with("7:"), "{not_utf8}");
    }

    #[test]
    fn line_with_seq_may_omit_organisation_and_value() {
        let line = parse(br#"{"org":"","ns":"n","seq":0,"op":"put","key":"k"}"#, 1).unwrap();
        assert_eq!((line.shard.as_str(), line.value), ("_/n", Some(Vec::new())));
    }

    #[test]
    fn canonical_line_round_trips() {
        let shard = ShardKey::new("größe", "a b").unwrap();
        for value in [&b""[..], b"plain", "\u{0}\"\\\u{7f}\u{2028}ü".as_bytes(), b"\xff\x00"] {
            let line = canonical(&shard, "k\"\n", value);
            let read = parse(line.as_bytes(), 1).unwrap();
            assert_eq!((read.key.as_str(), read.value.as_deref()), ("k\"\n", Some(value)));
            assert_eq!(read.shard, shard);
            assert_eq!(canonical(&read.shard, &read.key, value), line);
        }
    }
}
