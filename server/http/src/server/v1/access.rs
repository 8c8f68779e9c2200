//! Shows and changes the access rules and limits.

use std::num::NonZeroU64;

use axum::Json;
use axum::extract::State;
use quorate::access::{self, Access, AccessError, Pattern};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::body::{JsonBody, integer};
use super::bounded;
use super::params::Within;
use super::query::Query;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The longest list of rights. There are only four, but a list may repeat them.
const RIGHTS_MAX: usize = 64;

/// The rules and limits of the cluster. The fields are named as in `quorate access list -o json`.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AccessPolicy)]
pub(super) struct Policy {
    /// Increases with each change.
    version: u64,
    /// Without a rule, every principal has every right.
    rules: Vec<Rule>,
    limits: Vec<Limit>,
    /// The groups that have another policy, because a change is unfinished. Repeat that change.
    differing_groups: Vec<usize>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AccessRule)]
pub(super) struct Rule {
    /// The name of a client certificate or a token, or `*` for all.
    #[schema(example = "billing")]
    principal: String,
    /// `*`, `ORG/*`, `ORG/PREFIX*` or `ORG/NAME`.
    #[schema(example = "acme/orders*")]
    namespaces: String,
    #[serde(deserialize_with = "bounded::list::<RIGHTS_MAX, _, _>")]
    #[schema(min_items = 1, max_items = 64)]
    rights: Vec<Right>,
}

/// A right, by its name.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AccessRight, pattern = "^(read|write|watch|admin)$")]
struct Right(String);

/// The limits of either a principal or each of some namespaces. A missing number is no limit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AccessLimit)]
pub(super) struct Limit {
    /// A name, or `*` for each principal without a limit of its own.
    principal: Option<String>,
    /// `*`, `ORG/*`, `ORG/PREFIX*` or `ORG/NAME`.
    #[schema(example = "acme/*")]
    namespaces: Option<String>,
    #[serde(default, deserialize_with = "integer")]
    #[schema(value_type = Option<u64>, minimum = 1, example = 1000)]
    writes_per_second: Option<NonZeroU64>,
    #[serde(default, deserialize_with = "integer")]
    #[schema(value_type = Option<u64>, minimum = 1)]
    bytes_per_second: Option<NonZeroU64>,
    /// Only for namespaces.
    #[serde(default, deserialize_with = "integer")]
    stored_bytes: Option<u64>,
    /// The size of all the namespaces together in each group, with 1,024 bytes for each of them.
    #[serde(default, deserialize_with = "integer")]
    total_bytes: Option<u64>,
}

/// Show the rules and limits
#[utoipa::path(
    get,
    path = "/v1/access",
    params(Within),
    responses((status = 200, description = "The policy of group 0.", body = Policy))
)]
pub(super) async fn get_policy(
    State(state): State<AppState>,
    query: Query,
) -> Result<Json<Policy>, ApiError> {
    let copies = client(&state).policies(Within::finish(query)?).await?;
    let differing_groups = (0..copies.len()).filter(|group| copies[*group] != copies[0]).collect();
    Ok(Json(Policy { differing_groups, ..Policy::from(&copies[0]) }))
}

/// Grant rights
///
/// The first rule must make its author `admin` on `*`, because all other access ends with it.
#[utoipa::path(
    post,
    path = "/v1/access/grant",
    params(Within),
    request_body = Rule,
    responses(
        (status = 200, description = "All groups have this policy.", body = Policy),
        (status = 409, description = "Other changes kept coming first.", body = ApiError),
    )
)]
pub(super) async fn grant_rights(
    State(state): State<AppState>,
    query: Query,
    JsonBody(rule): JsonBody<Rule>,
) -> Result<Json<Policy>, ApiError> {
    let (within, (namespaces, rights)) = (Within::finish(query)?, rule.parse()?);
    let policy = client(&state).grant(&rule.principal, namespaces, &rights, within).await?;
    Ok(Json(Policy::from(&policy)))
}

/// Revoke rights
///
/// `principal` and `namespaces` must be exactly those of a rule.
#[utoipa::path(
    post,
    path = "/v1/access/revoke",
    params(Within),
    request_body = Rule,
    responses(
        (status = 200, description = "All groups have this policy.", body = Policy),
        (status = 409, description = "Other changes kept coming first.", body = ApiError),
    )
)]
pub(super) async fn revoke_rights(
    State(state): State<AppState>,
    query: Query,
    JsonBody(rule): JsonBody<Rule>,
) -> Result<Json<Policy>, ApiError> {
    let (within, (namespaces, rights)) = (Within::finish(query)?, rule.parse()?);
    let policy = client(&state).revoke(&rule.principal, namespaces, &rights, within).await?;
    Ok(Json(Policy::from(&policy)))
}

/// Replace the limits of a principal or of namespaces
///
/// A request without any number removes them.
#[utoipa::path(
    post,
    path = "/v1/access/limit",
    params(Within),
    request_body = Limit,
    responses(
        (status = 200, description = "All groups have this policy.", body = Policy),
        (status = 409, description = "Other changes kept coming first.", body = ApiError),
    )
)]
pub(super) async fn set_limit(
    State(state): State<AppState>,
    query: Query,
    JsonBody(request): JsonBody<Limit>,
) -> Result<Json<Policy>, ApiError> {
    let (access, within) = (client(&state), Within::finish(query)?);
    let mut limit = access::Limit::default();
    limit.writes_per_second = request.writes_per_second;
    limit.bytes_per_second = request.bytes_per_second;
    limit.stored_bytes = request.stored_bytes;
    limit.total_bytes = request.total_bytes;
    let limit = Some(limit).filter(|limit| *limit != access::Limit::default());
    let policy = match (request.principal, request.namespaces) {
        (Some(name), None) => access.change(|it| it.limit_principal(&name, limit), within).await,
        (None, Some(pattern)) => {
            access.change(|it| it.limit_namespaces(pattern.parse()?, limit), within).await
        }
        _ => return Err(ApiError::refused("a limit has either `principal` or `namespaces`")),
    };
    Ok(Json(Policy::from(&policy?)))
}

fn client(state: &AppState) -> Access {
    Access::new(state.node().kv().clone())
}

impl Rule {
    fn parse(&self) -> Result<(Pattern, Vec<access::Right>), ApiError> {
        let rights: Result<Vec<_>, _> = self.rights.iter().map(|right| right.0.parse()).collect();
        let rights =
            rights.map_err(|error: access::PolicyError| ApiError::invalid(error.to_string()))?;
        Ok((self.namespaces.parse().map_err(AccessError::from)?, rights))
    }
}

impl Limit {
    fn new(principal: Option<&str>, namespaces: Option<&Pattern>, limit: access::Limit) -> Self {
        Self {
            principal: principal.map(String::from),
            namespaces: namespaces.map(Pattern::to_string),
            writes_per_second: limit.writes_per_second,
            bytes_per_second: limit.bytes_per_second,
            stored_bytes: limit.stored_bytes,
            total_bytes: limit.total_bytes,
        }
    }
}

impl From<&access::Policy> for Policy {
    fn from(policy: &access::Policy) -> Self {
        let rules = policy.rules().map(|rule| Rule {
            principal: rule.principal.into(),
            namespaces: rule.namespaces.to_string(),
            rights: rule.rights.iter().map(|right| Right(right.to_string())).collect(),
        });
        let of_principals =
            policy.principal_limits().map(|(name, limit)| Limit::new(Some(name), None, limit));
        let of_namespaces =
            policy.namespace_limits().map(|(names, limit)| Limit::new(None, Some(names), limit));
        let limits = of_principals.chain(of_namespaces).collect();
        Self {
            version: policy.version(),
            rules: rules.collect(),
            limits,
            differing_groups: Vec::new(),
        }
    }
}

impl From<AccessError> for ApiError {
    fn from(error: AccessError) -> Self {
        let code = match error {
            AccessError::Read(error) => return error.into(),
            AccessError::Write(error) => return error.into(),
            AccessError::Contended | AccessError::Differs { .. } => Code::Conflict,
            _ if error.may_commit() => Code::OutcomeUnknown,
            _ => Code::Refused,
        };
        Self::new(code, error.to_string())
    }
}
