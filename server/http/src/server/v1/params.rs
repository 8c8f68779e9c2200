//! The query parameters that many routes share.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate::Consistency;
use quorate::kv::{OrgReadOptions, ReadOptions};
use quorate::shard::limits::PAGE_KEYS_MAX;
use utoipa::IntoParams;

use super::query::{NUMBER_MAX, Query};
use crate::server::error::ApiError;

/// The default of `within_ms`. It is longer than an election.
const WITHIN_MS: u64 = 10_000;

/// The maximum of `within_ms`.
const WITHIN_MS_MAX: u64 = 600_000;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Within {
    /// How long to wait for the cluster, in milliseconds.
    #[param(required = false, minimum = 1, maximum = 600_000, default = 10_000)]
    within_ms: u64,
}

impl Within {
    fn take(query: &mut Query) -> Result<Self, ApiError> {
        Ok(Self { within_ms: query.number("within_ms", 1..=WITHIN_MS_MAX)?.unwrap_or(WITHIN_MS) })
    }

    /// Reads this parameter alone, and leaves the check of the others to the route.
    pub(super) fn only(mut query: Query) -> Result<Duration, ApiError> {
        Ok(Duration::from_millis(Self::take(&mut query)?.within_ms))
    }

    /// Takes the last parameter of a request.
    pub(super) fn finish(mut query: Query) -> Result<Duration, ApiError> {
        let Self { within_ms } = Self::take(&mut query)?;
        query.finish()?;
        Ok(Duration::from_millis(within_ms))
    }
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Freshness {
    /// `linearizable` sees every acknowledged write. `bounded:500ms` sees those that are at least
    /// that old. `local` reads the state of this node, however stale.
    #[param(
        value_type = String,
        required = false,
        pattern = "^(linearizable|local|bounded:[0-9]{1,9}ms)$",
        default = "linearizable"
    )]
    pub(super) consistency: Consistency,
}

impl Freshness {
    pub(super) fn take(query: &mut Query) -> Result<Self, ApiError> {
        let consistency = match query.text("consistency")?.as_deref() {
            None | Some("linearizable") => Consistency::Linearizable,
            Some("local") => Consistency::Local,
            Some(other) => Consistency::Bounded(bound(other).ok_or_else(|| {
                ApiError::invalid(format!(
                    "unknown consistency {other:?}; write linearizable, local, or a bound such as \
                     bounded:500ms"
                ))
            })?),
        };
        Ok(Self { consistency })
    }
}

fn bound(consistency: &str) -> Option<Duration> {
    let digits = consistency.strip_prefix("bounded:")?.strip_suffix("ms")?;
    let is_plain = digits.len() <= 9 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_plain).map(Duration::from_millis)
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AtLeast {
    /// A revision that the namespace must have reached, such as that of an earlier write.
    #[param(required = false)]
    at_least: u64,
}

impl AtLeast {
    fn take(query: &mut Query) -> Result<Self, ApiError> {
        Ok(Self { at_least: query.number("at_least", 0..=NUMBER_MAX)?.unwrap_or(0) })
    }
}

/// Takes the last parameters of a read of one namespace: [`Freshness`], [`AtLeast`] and [`Within`].
pub(super) fn read_options(mut query: Query) -> Result<ReadOptions, ApiError> {
    let Freshness { consistency } = Freshness::take(&mut query)?;
    let AtLeast { at_least } = AtLeast::take(&mut query)?;
    let options = ReadOptions::default().consistency(consistency).at_least(at_least);
    Ok(options.within(Within::finish(query)?))
}

/// Takes the last parameters of a read across namespaces: [`Freshness`] and [`Within`].
pub(super) fn org_read_options(mut query: Query) -> Result<OrgReadOptions, ApiError> {
    let Freshness { consistency } = Freshness::take(&mut query)?;
    Ok(OrgReadOptions::default().consistency(consistency).within(Within::finish(query)?))
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Limit {
    /// The most items in the page. A page may have fewer although more follow.
    #[param(required = false, minimum = 1, maximum = 1000, default = 1000)]
    pub(super) limit: usize,
}

impl Limit {
    pub(super) fn take(query: &mut Query) -> Result<Self, ApiError> {
        let max = PAGE_KEYS_MAX as u64;
        Ok(Self { limit: query.number("limit", 1..=max)?.unwrap_or(max) as usize })
    }
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct After {
    /// The `next` of the previous page.
    #[param(value_type = String, required = false, pattern = "^[A-Za-z0-9_-]*$")]
    pub(super) after: Option<Vec<u8>>,
}

impl After {
    pub(super) fn take(query: &mut Query) -> Result<Self, ApiError> {
        let after = query.bytes("after").map(|token| URL_SAFE_NO_PAD.decode(token)).transpose();
        Ok(Self { after: after.map_err(|_| foreign_token())? })
    }

    /// Takes `after` for a list that is sorted by name.
    pub(super) fn take_name(query: &mut Query) -> Result<Option<String>, ApiError> {
        Self::take(query)?.after.map(String::from_utf8).transpose().map_err(|_| foreign_token())
    }
}

/// Encodes the end of a page as `next`, which needs no escaping in a URL.
pub(super) fn page_token(end: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(end)
}

fn foreign_token() -> ApiError {
    ApiError::refused("`after` must be the `next` of the previous page")
}
