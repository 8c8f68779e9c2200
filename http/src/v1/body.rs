//! The body of a request, read within limits.

use axum::body::HttpBody as _;
use axum::extract::{FromRequest, Request};
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate::limits::FRAME_BYTES_MAX;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize as _, Deserializer};
use serde_json::{Number, Value};
use tokio::time::timeout;

use crate::error::{ApiError, Code};
use crate::state::AppState;

/// The largest body. The largest frame fits in base64.
const BODY_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// The bytes of a body.
#[derive(Debug)]
pub(super) struct RawBody(pub(super) Bytes);

impl FromRequest<AppState> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let limit = state.config().client_timeout;
        timeout(limit, read(request)).await.map_err(|_| {
            ApiError::new(Code::RequestTimeout, format!("the body did not arrive within {limit:?}"))
        })?
    }
}

async fn read(request: Request) -> Result<RawBody, ApiError> {
    let too_large =
        || ApiError::new(Code::TooLarge, format!("the body exceeds {BODY_BYTES_MAX} bytes"));
    let body = request.into_body();
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk =
            chunk.map_err(|error| ApiError::invalid(format!("the body is incomplete: {error}")))?;
        if bytes.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(RawBody(bytes.into()))
}

impl RawBody {
    /// Returns the body if it begins as a JSON object. Serde also reads a struct from an array.
    pub(super) fn object(&self) -> Result<&[u8], ApiError> {
        match self.0.trim_ascii_start() {
            [b'{', ..] => Ok(&self.0),
            _ => Err(ApiError::invalid("the body must be a JSON object")),
        }
    }
}

/// A JSON object. `Content-Type` is ignored, so that `curl -d` works without a further option.
#[derive(Debug)]
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<AppState> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let body = RawBody::from_request(request, state).await?;
        let parsed = serde_json::from_slice(body.object()?);
        parsed.map(Self).map_err(|error| ApiError::invalid(format!("invalid body: {error}")))
    }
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
