//! Conditional requests. The entity tag of a key or a value is the revision that modified it last.

use axum::extract::FromRequestParts;
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use quorate::kv::Condition;
use utoipa::IntoParams;

use crate::server::error::ApiError;

pub(super) fn entity_tag(revision: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{revision}\"")).expect("digits and quotes are valid")
}

/// Refuses a write whose route would ignore its condition. Only writes to keys have one.
pub(crate) fn refuse_unsupported(
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    // A delete needs no help with the condition that its target exists.
    let restricts = |tag: &HeaderValue| tag != "*" || method != Method::DELETE;
    if !(headers.get_all(IF_MATCH).iter().any(restricts) || headers.contains_key(IF_NONE_MATCH))
        || path.split('/').nth(5) == Some("kv")
    {
        return Ok(());
    }
    Err(ApiError::refused(
        "`If-Match` and `If-None-Match` of a write apply only to keys; use `if` in a transaction, \
         `expected` for a stream, or a check in the command of a type",
    ))
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct Conditions {
    /// Fails with status 412 unless the key or value is at this revision, or with `*` unless it
    /// exists. Only a read accepts a list of revisions.
    #[param(rename = "If-Match", nullable = false, example = "*")]
    if_match: Option<String>,
    /// A write accepts only `*`, and fails with status 412 if the key exists. A read returns status
    /// 304 if the key or value is at one of these revisions.
    #[param(rename = "If-None-Match", nullable = false)]
    if_none_match: Option<String>,
}

impl Conditions {
    /// Returns the condition of a write.
    pub(super) fn of_write(&self) -> Result<Option<Condition<'static>>, ApiError> {
        let problem = match (self.if_match.as_deref(), self.if_none_match.as_deref()) {
            (None, None) => return Ok(None),
            (Some("*"), None) => return Ok(Some(Condition::Exists)),
            (None, Some("*")) => return Ok(Some(Condition::Missing)),
            (Some(tag), None) => match revision(tag) {
                Some(revision) => return Ok(Some(Condition::Revision(revision))),
                None => "`If-Match` of a write must be `*` or one revision, such as \"7\"",
            },
            (None, Some(_)) => "`If-None-Match` of a write must be `*`",
            (Some(_), Some(_)) => "`If-Match` cannot be used with `If-None-Match` in a write",
        };
        Err(ApiError::refused(problem))
    }

    /// Returns whether `If-Match` allows a read of a key at `revision`.
    pub(super) fn allow_read(&self, revision: u64) -> bool {
        self.if_match.as_deref().is_none_or(|tags| lists(tags, revision))
    }

    /// Returns whether `If-None-Match` shows that the client has the key at `revision`.
    pub(super) fn is_cached(&self, revision: u64) -> bool {
        self.if_none_match.as_deref().is_some_and(|tags| lists(tags, revision))
    }
}

impl<S: Sync> FromRequestParts<S> for Conditions {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        // Repeated headers form one list, so that none of them is ignored.
        let list = |name: HeaderName| {
            let values = parts.headers.get_all(name).into_iter();
            let texts = values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
            texts.reduce(|list, text| format!("{list},{text}"))
        };
        Ok(Self { if_match: list(IF_MATCH), if_none_match: list(IF_NONE_MATCH) })
    }
}

fn lists(tags: &str, wanted: u64) -> bool {
    tags == "*" || tags.split(',').any(|tag| revision(tag.trim()) == Some(wanted))
}

/// Parses an entity tag. The quotes are optional, because shells remove them.
///
/// A proxy that compresses a response marks its tag as weak, or appends the coding. The tag still
/// names exactly one revision.
fn revision(tag: &str) -> Option<u64> {
    let tag = tag.strip_prefix("W/").unwrap_or(tag);
    let tag = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag);
    let plain = ["-gzip", "-br", "-zstd"].iter().find_map(|coding| tag.strip_suffix(coding));
    plain.unwrap_or(tag).parse().ok()
}
