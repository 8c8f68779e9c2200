//! The body of a request, read within limits, and only for a principal that may send it.

use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRequest, FromRequestParts as _, Request};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_RANGE, EXPECT, TRANSFER_ENCODING};
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate::access::Right;
use quorate::limits::FRAME_BYTES_MAX;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize as _, Deserializer};
use serde_json::{Number, Value};
use tokio::time::timeout;

use super::bounded;
use super::params::Within;
use super::path::{self, NamespacePath};
use super::query::Query;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The largest body. The largest frame fits in base64.
pub(crate) const BODY_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// The codings that leave a body as it is. Clients often name their character set by mistake.
const PLAIN_CODINGS: [&str; 5] = ["", "identity", "chunked", "utf-8", "utf8"];

/// The bytes of a body.
#[derive(Debug)]
pub(super) struct RawBody(pub(super) Bytes);

impl FromRequest<AppState> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let (headers, bytes) = receive(request, state).await?;
        check_coding(&headers)?;
        Ok(Self(bytes))
    }
}

/// A body that begins as a JSON object. Serde also reads a struct from an array.
#[derive(Debug)]
pub(super) struct ObjectBody(pub(super) Bytes);

impl FromRequest<AppState> for ObjectBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let (headers, bytes) = receive(request, state).await?;
        // Readable JSON is not encoded, whatever the headers say.
        if bytes.trim_ascii_start().starts_with(b"{") {
            return Ok(Self(bytes));
        }
        check_coding(&headers)?;
        Err(ApiError::invalid("the body must be a JSON object"))
    }
}

/// A body with any JSON value, for a type of the application. An empty one counts as `null`.
#[derive(Debug)]
pub(super) struct ValueBody(pub(super) Bytes);

impl FromRequest<AppState> for ValueBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let RawBody(bytes) = RawBody::from_request(request, state).await?;
        Ok(Self(if bytes.is_empty() { Bytes::from_static(b"null") } else { bytes }))
    }
}

/// A JSON object. `Content-Type` is ignored, so that `curl -d` works without a further option.
///
/// Each list and map in `T` must be [`bounded`].
#[derive(Debug)]
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<AppState> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let ObjectBody(body) = ObjectBody::from_request(request, state).await?;
        serde_json::from_slice(&body).map(Self).map_err(|error| {
            let code = if bounded::is_exceeded(&error) { Code::Refused } else { Code::Invalid };
            ApiError::new(code, format!("invalid body: {error}"))
        })
    }
}

pub(super) async fn receive(
    request: Request,
    state: &AppState,
) -> Result<(HeaderMap, Bytes), ApiError> {
    let (mut parts, body) = request.into_parts();
    if let Err(error) = authorize(&mut parts, state).await {
        // Closing a connection with unread data resets it, and the client would lose the answer.
        if !parts.headers.contains_key(EXPECT) {
            let _ = read(body, state, |_| {}).await;
        }
        return Err(error);
    }
    let mut bytes = Vec::new();
    read(body, state, |chunk| bytes.extend_from_slice(chunk)).await?;
    check_range(&parts.headers, bytes.len())?;
    Ok((parts.headers, bytes.into()))
}

/// Checks the least right that a request with a body needs on its path.
async fn authorize(parts: &mut Parts, state: &AppState) -> Result<(), ApiError> {
    let within = Within::only(Query::from_request_parts(parts, state).await?)?;
    let authorizer = state.authorizer();
    if parts.uri.path().starts_with("/v1/ns/") {
        let NamespacePath { ns } = NamespacePath::from_request_parts(parts, state).await?;
        let is_read = path::is_read(&parts.method, parts.uri.path());
        let right = if is_read { Right::Read } else { Right::Write };
        authorizer.precheck(right, Some(&ns), within).await?;
    } else if parts.uri.path().starts_with("/v1/access/") {
        authorizer.precheck(Right::Admin, None, within).await?;
    } else {
        authorizer.precheck_any(within).await?;
    }
    Ok(())
}

async fn read(body: Body, state: &AppState, mut take: impl FnMut(&[u8])) -> Result<(), ApiError> {
    let too_large =
        || ApiError::new(Code::TooLarge, format!("the body exceeds {BODY_BYTES_MAX} bytes"));
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let (mut chunks, mut length) = (body.into_data_stream(), 0);
    let all = async {
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk
                .map_err(|error| ApiError::invalid(format!("the body is incomplete: {error}")))?;
            length += chunk.len();
            if length > BODY_BYTES_MAX {
                return Err(too_large());
            }
            take(&chunk);
        }
        Ok(())
    };
    let limit = state.config().client_timeout;
    timeout(limit, all).await.map_err(|_| {
        ApiError::new(Code::RequestTimeout, format!("the body did not arrive within {limit:?}"))
    })?
}

/// Refuses a part of a value, which would otherwise replace the whole value.
fn check_range(headers: &HeaderMap, length: usize) -> Result<(), ApiError> {
    let whole = || format!("bytes 0-{}/{length}", length.saturating_sub(1));
    if headers.get_all(CONTENT_RANGE).iter().all(|range| *range == whole()) {
        return Ok(());
    }
    Err(ApiError::invalid("`Content-Range` is not supported; send the whole body in one request"))
}

/// Refuses an encoded body. Readers of a value would not know that they must decode it.
fn check_coding(headers: &HeaderMap) -> Result<(), ApiError> {
    let lists = headers.get_all(CONTENT_ENCODING).iter().chain(headers.get_all(TRANSFER_ENCODING));
    let mut codings = lists.flat_map(|list| list.to_str().unwrap_or("?").split(',').map(str::trim));
    let is_plain = |coding: &str| PLAIN_CODINGS.iter().any(|it| it.eq_ignore_ascii_case(coding));
    codings.find(|coding| !is_plain(coding)).map_or(Ok(()), |coding| {
        let message = format!("encoding {coding:?} is not supported; send the body without it");
        Err(ApiError::new(Code::UnsupportedEncoding, message))
    })
}

/// Reads an integer, or an optional one. JSON Schema counts `5000.0` as an integer, but serde does
/// not.
pub(super) fn integer<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    let whole = |number: Number| {
        let float = number.as_f64().filter(|float| float.fract() == 0.0);
        let integer = number.as_i64().or_else(|| i64::try_from(float? as i128).ok());
        integer.ok_or_else(|| D::Error::custom(format!("{number} is not a 64-bit integer")))
    };
    let integer = Option::<Number>::deserialize(from)?.map(whole).transpose()?;
    T::deserialize(Value::from(integer)).map_err(D::Error::custom)
}
