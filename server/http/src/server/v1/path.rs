//! The parts of a path `/v1/ns/ORG/NS/KIND/REST`.
//!
//! The extractors of axum refuse a path that is not UTF-8, but keys are arbitrary bytes.

use axum::extract::FromRequestParts;
use axum::http::Method;
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;
use quorate::ShardKey;
use utoipa::IntoParams;

use crate::server::error::ApiError;

/// The indexes of the segments. The empty text before the first slash counts as one.
const ORG: usize = 3;
const NAMESPACE: usize = 4;
const KIND: usize = 5;
const REST: usize = 6;
const QUERY: usize = 8;

/// Returns whether a request only reads. A query of a type does, but has a body, and so is a POST.
pub(crate) fn is_read(method: &Method, path: &str) -> bool {
    let mut parts = path.split('/').skip(KIND);
    method.is_safe() || (parts.next(), parts.nth(1)) == (Some("state"), Some("queries"))
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct OrgPath {
    /// The organisation: at most 128 bytes, not `.` or `..`, and no white space at the ends.
    #[param(pattern = r"^[^\x00-\x1f\x7f-\x9f/\\]+$", max_length = 128, example = "acme")]
    pub(super) org: String,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct NamespacePath {
    /// The namespace: a name of the same kind, of at most 256 bytes.
    #[param(
        value_type = String,
        pattern = r"^[^\x00-\x1f\x7f-\x9f/\\]+$",
        max_length = 256,
        example = "settings"
    )]
    pub(super) ns: ShardKey,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct KeyPath {
    /// The key: 1 to 4,096 bytes, percent-encoded. Slashes need no encoding.
    #[param(value_type = String, min_length = 1, max_length = 4096, example = "colour")]
    pub(super) key: Vec<u8>,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct NamePath {
    /// The name of the lock, stream, label or group: 1 to 512 bytes, percent-encoded.
    #[param(min_length = 1, example = "nightly")]
    pub(super) name: String,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct LeasePath {
    /// The id of the lease.
    pub(super) id: u64,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct TypePath {
    /// The name of a type that the node's program has registered.
    #[param(rename = "type", example = "bank")]
    pub(super) type_name: String,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct QueryPath {
    /// The name of one of the type's queries.
    #[param(rename = "query", example = "balance")]
    pub(super) query_name: String,
}

impl<S: Sync> FromRequestParts<S> for OrgPath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        // The rules for names are those of a shard key.
        let shard = ShardKey::new(&segment(parts, ORG)?, "any")?;
        Ok(Self { org: shard.org().into() })
    }
}

impl<S: Sync> FromRequestParts<S> for NamespacePath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self { ns: ShardKey::new(&segment(parts, ORG)?, &segment(parts, NAMESPACE)?)? })
    }
}

impl<S: Sync> FromRequestParts<S> for KeyPath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let rest = parts.uri.path().splitn(REST + 1, '/').nth(REST).unwrap_or_default();
        let key: Vec<u8> = percent_decode_str(rest).collect();
        // Reads do not check the key, but a read of an impossible key is a mistake, too.
        quorate::kv::Op::delete(&key).check()?;
        Ok(Self { key })
    }
}

impl<S: Sync> FromRequestParts<S> for NamePath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self { name: segment(parts, REST)? })
    }
}

impl<S: Sync> FromRequestParts<S> for LeasePath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let id = segment(parts, REST)?;
        let invalid = |_| ApiError::invalid(format!("the id of a lease is a number, not {id:?}"));
        Ok(Self { id: id.parse().map_err(invalid)? })
    }
}

impl<S: Sync> FromRequestParts<S> for TypePath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self { type_name: segment(parts, REST)? })
    }
}

impl<S: Sync> FromRequestParts<S> for QueryPath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self { query_name: segment(parts, QUERY)? })
    }
}

fn segment(parts: &Parts, index: usize) -> Result<String, ApiError> {
    let segment = parts.uri.path().split('/').nth(index).unwrap_or_default();
    let decoded = percent_decode_str(segment).decode_utf8();
    decoded.map(Into::into).map_err(|_| ApiError::invalid(format!("name {segment} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use futures_util::FutureExt as _;
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Returns `None` if HTTP or the extractor refuses the path.
    fn extract<T: FromRequestParts<()>>(path: &str) -> Option<T> {
        let (mut parts, ()) = Request::get(path).body(()).ok()?.into_parts();
        T::from_request_parts(&mut parts, &()).now_or_never().unwrap().ok()
    }

    proptest! {
        #[test]
        fn any_path_is_parsed_without_a_panic(path in "/(/|%|%[0-9a-f]{2}|[a-z.]|[^ -@])*") {
            let org = extract::<OrgPath>(&path).map(|path| path.org);
            if let Some(NamespacePath { ns }) = extract(&path) {
                prop_assert_eq!(org.as_deref(), Some(ns.org()));
            }
            prop_assert!(extract::<KeyPath>(&path).is_none_or(|path| !path.key.is_empty()));
            let _ = extract::<NamePath>(&path);
        }

        /// Rules refer to names, so no encoding may move a byte from one name to another.
        #[test]
        fn any_bytes_stay_in_their_segment(
            [org, ns] in [r"[a-c/%.\x00é]{1,4}"; 2],
            key in vec(any::<u8>(), 1..64),
        ) {
            let [a, b, c] = [org.as_bytes(), ns.as_bytes(), &key]
                .map(|bytes| percent_encode(bytes, NON_ALPHANUMERIC));
            let path = format!("/v1/ns/{a}/{b}/kv/{c}");
            let parsed = extract(&path).map(|NamespacePath { ns }| ns);
            prop_assert_eq!(parsed, ShardKey::new(&org, &ns).ok());
            prop_assert_eq!(extract(&path).map(|KeyPath { key }| key), Some(key));
        }
    }
}
