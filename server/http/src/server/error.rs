//! The one shape of all errors, and how the node's errors map to it.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::http::header::{ACCEPT_ENCODING, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quorate::access::{Denial, DenialKind};
use quorate::error::{NameError, ProposeError, ReadError};
use quorate::kv::{KvError, KvReadError};
use quorate::shard::Refusal;
use quorate::{ErrorKind, SessionError};
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// When to repeat a request if nothing better is known. An election takes about this long.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A failed request.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Error)]
pub(crate) struct ApiError {
    error: Code,
    /// What failed, and what to do. The wording may change.
    message: String,
    outcome: Outcome,
    /// Facts for programs, such as the current revision. Each operation describes its own.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = Object, required = false)]
    details: Map<String, Value>,
    /// The header `Retry-After`, in seconds.
    #[serde(skip)]
    retry_after: Option<u32>,
}

/// The kind of an error. It determines the status and the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ErrorCode)]
pub(crate) enum Code {
    Invalid,
    Unauthenticated,
    Forbidden,
    NotFound,
    UnknownRoute,
    MethodNotAllowed,
    RequestTimeout,
    Conflict,
    Compacted,
    ConditionFailed,
    TooLarge,
    UnsupportedEncoding,
    Refused,
    RateLimited,
    ReplyLost,
    Overloaded,
    Unavailable,
    OutcomeUnknown,
    StorageFull,
}

/// Whether a failed request has taken effect. With `unknown`, it may also do so later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    NotApplied,
    Unknown,
    Applied,
}

impl Code {
    fn status(self) -> StatusCode {
        match self {
            Self::Invalid => StatusCode::BAD_REQUEST,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound | Self::UnknownRoute => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::Conflict => StatusCode::CONFLICT,
            Self::Compacted => StatusCode::GONE,
            Self::ConditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedEncoding => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Refused => StatusCode::UNPROCESSABLE_ENTITY,
            Self::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            Self::ReplyLost => StatusCode::INTERNAL_SERVER_ERROR,
            // Clients and proxies retry status 503 by themselves, so it must have had no effect.
            Self::Overloaded | Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            Self::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
        }
    }

    fn outcome(self) -> Outcome {
        match self {
            Self::OutcomeUnknown => Outcome::Unknown,
            Self::ReplyLost => Outcome::Applied,
            _ => Outcome::NotApplied,
        }
    }
}

impl ApiError {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        let (message, outcome) = (message.into(), code.outcome());
        let error = Self { error: code, message, outcome, details: Map::new(), retry_after: None };
        if error.is_transient() { error.retry_after(RETRY_DELAY) } else { error }
    }

    fn retry_after(self, delay: Duration) -> Self {
        let seconds = u32::try_from(delay.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
        Self { retry_after: Some(seconds), ..self }
    }

    /// Returns whether the same request may succeed later, or at another node.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.error, Code::Overloaded | Code::Unavailable | Code::RateLimited)
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.error == Code::Forbidden
    }

    /// Creates the error for a request that does not have the documented form.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::Invalid, message)
    }

    /// Creates the error for a request that has the documented form, but breaks a rule or a limit.
    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(Code::Refused, message)
    }

    /// Creates the error for a path that names a type or a query that the program lacks.
    pub(crate) fn unknown(
        noun: &str,
        name: &str,
        known: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let known: BTreeSet<String> = known.into_iter().map(Into::into).collect();
        let known = Vec::from_iter(known);
        let list = if known.is_empty() { "none".into() } else { known.join(", ") };
        let message = format!("unknown {noun} `{name:.64}`; available: {list}");
        Self::new(Code::UnknownRoute, message).with("available", known)
    }

    /// Creates the error for a request that the server has ended early. A read gets `code`.
    pub(crate) fn interrupted(is_read: bool, code: Code, cause: &str) -> Self {
        if is_read {
            Self::new(code, cause)
        } else {
            Self::new(Code::OutcomeUnknown, format!("{cause}; the write may have been applied"))
        }
    }

    /// Adds a field to `details`.
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.details.insert(name.into(), value.into());
        self
    }

    pub(crate) fn outcome(&self) -> Outcome {
        self.outcome
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (status, retry_after) = (self.error.status(), self.retry_after);
        let mut response = (status, Json(self)).into_response();
        let headers = response.headers_mut();
        if status == StatusCode::UNAUTHORIZED {
            for challenge in ["Bearer realm=\"quorate\"", "Basic realm=\"quorate\""] {
                headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
        } else if status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        } else if let Some(seconds) = retry_after {
            headers.insert(RETRY_AFTER, seconds.into());
        }
        response
    }
}

impl From<KvError> for ApiError {
    fn from(error: KvError) -> Self {
        if let Some(denial) = error.denial() {
            return denial.into();
        }
        match error {
            KvError::CompareFailed { actual, .. } => {
                Self::new(Code::ConditionFailed, error.to_string()).with("revision", actual)
            }
            KvError::Refused(refusal) => refusal.into(),
            KvError::Session(SessionError::Propose(error)) => error.into(),
            KvError::Session(SessionError::Rejected(reason)) => Self::refused(reason.to_string()),
            KvError::Session(SessionError::Unknown { error, .. }) => undecided(error.as_ref()),
            KvError::ReplyForgotten { .. } | KvError::Answer { .. } => {
                Self::new(Code::ReplyLost, error.to_string())
            }
            error if error.may_commit() => Self::new(Code::OutcomeUnknown, error.to_string()),
            error => Self::refused(error.to_string()),
        }
    }
}

/// The library's message says to resume the attempt, which an HTTP client cannot do.
fn undecided(cause: Option<&ProposeError>) -> ApiError {
    let cause = cause.map_or_else(
        || "not decided within the deadline; /v1/status may say why".into(),
        ToString::to_string,
    );
    let message = format!("the write may have been applied, or may still be: {cause}");
    ApiError::new(Code::OutcomeUnknown, message)
}

impl From<quorate::Error> for ApiError {
    fn from(error: quorate::Error) -> Self {
        let of_write = error.downcast_ref::<KvError>();
        let of_read = error.downcast_ref::<KvReadError>();
        let denial = of_write.and_then(KvError::denial).or_else(|| of_read?.denial());
        let code = match (error.kind(), of_write, denial) {
            (_, Some(KvError::Session(SessionError::Unknown { error, .. })), _) => {
                return undecided(error.as_ref());
            }
            (ErrorKind::ReplyLost, ..) => Code::ReplyLost,
            (ErrorKind::OutcomeUnknown, ..) => Code::OutcomeUnknown,
            (.., Some(denial)) => return denial.into(),
            (_, Some(KvError::Session(SessionError::Propose(cause))), _) => {
                return cause.clone().into();
            }
            // The conflict is a reused idempotency key, which all routes refuse in the same way.
            (ErrorKind::Invalid | ErrorKind::Conflict, ..) => Code::Refused,
            (ErrorKind::Denied, ..) => Code::Forbidden,
            (ErrorKind::Full, ..) => Code::StorageFull,
            (ErrorKind::Unavailable | ErrorKind::Closed | ErrorKind::Fault, ..) => {
                Code::Unavailable
            }
            // For a kind that this list lacks, no other outcome is safe to claim.
            _ => Code::OutcomeUnknown,
        };
        Self::new(code, error.to_string())
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let code = match &error {
            error if error.may_commit() => Code::OutcomeUnknown,
            ProposeError::Overloaded { .. } => Code::Overloaded,
            ProposeError::StorageFull => Code::StorageFull,
            ProposeError::TooLarge { .. } => Code::TooLarge,
            ProposeError::Invalid { .. } => Code::Refused,
            _ => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        if let Some(denial) = refusal.denial() {
            return denial.into();
        }
        let code = match refusal {
            Refusal::StateFull { .. } => Code::StorageFull,
            Refusal::BatchRepliesTooLarge { .. } => Code::Overloaded,
            _ => Code::Refused,
        };
        Self::new(code, refusal.to_string())
    }
}

impl From<KvReadError> for ApiError {
    fn from(error: KvReadError) -> Self {
        let code = match error {
            KvReadError::Refused(refusal) => return refusal.into(),
            KvReadError::NotReached { .. } => Code::Refused,
            KvReadError::Read(ReadError::Overloaded { .. }) => Code::Overloaded,
            _ => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}

impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        let delay = denial.retry_after().unwrap_or(RETRY_DELAY);
        if denial.has_advice() {
            return Self::new(Code::Forbidden, denial.message);
        }
        let Denial { kind, message, .. } = denial;
        match kind {
            DenialKind::Forbidden => {
                let advice = "an administrator can grant rights with POST /v1/access/grant";
                Self::new(Code::Forbidden, format!("{message}; {advice}"))
            }
            DenialKind::RateLimit => Self::new(Code::RateLimited, message).retry_after(delay),
            DenialKind::SizeLimit => Self::new(Code::StorageFull, message),
            _ => Self::refused(message),
        }
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        Self::refused(error.to_string())
    }
}
