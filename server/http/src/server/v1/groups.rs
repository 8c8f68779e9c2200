//! Consumer groups. The server keeps nothing between requests: a member's state is in its receipt.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::NoContent;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate::events::limits::{LEASE_MS_MAX, LEASE_MS_MIN};
use quorate::events::{self, Consumer, GroupOptions, SubscriptionError};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::params::{AtLeast, Freshness, Within, page_token, read_options};
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::Query;
use super::streams::{FeedEvent, place_text};
use super::subscriptions::Selection;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The default of `wait_ms`.
const WAIT_MS: u64 = 5000;

/// The maximum of `wait_ms`.
const WAIT_MS_MAX: u64 = 60_000;

#[derive(Debug, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Member {
    /// The `receipt` of this member's previous request, whose events it has handled.
    #[param(pattern = "^[A-Za-z0-9_-]*$")]
    receipt: Option<String>,
    /// How long the member keeps its streams without a request; 10,000 by default.
    #[param(minimum = 1000, maximum = 86_400_000)]
    lease_ms: Option<u64>,
}

impl Member {
    /// Takes these parameters and those of [`Selection`].
    fn take(query: &mut Query) -> Result<GroupOptions, ApiError> {
        let (filter, start) = Selection::take(query)?;
        let Self { receipt, lease_ms } = Self {
            receipt: query.text("receipt")?,
            lease_ms: query.number("lease_ms", LEASE_MS_MIN..=LEASE_MS_MAX)?,
        };
        let mut options = GroupOptions::default().filter(filter).start(start);
        options.lease = lease_ms.map_or(options.lease, Duration::from_millis);
        let receipt = receipt.map(|text| URL_SAFE_NO_PAD.decode(text)).transpose();
        let receipt = receipt.map_err(|_| ApiError::refused("`receipt` is invalid"))?;
        options.receipt = receipt.map(Into::into);
        Ok(options)
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct GroupBatch {
    /// Events of this member's streams, in the order of their commits. May be empty.
    events: Vec<FeedEvent>,
    /// Pass this to the next request, once the events are handled.
    receipt: String,
    /// Whether events were removed before the group got them.
    lost: bool,
}

/// Commit the previous events of a group's member, and wait for its next ones
///
/// A request without a receipt adds a member, and creates the group if necessary. All requests must
/// select the same events. `after` applies only to a new group.
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/groups/{name}/next",
    params(
        OrgPath, NamespacePath, NamePath, Selection, Member, Within,
        ("wait_ms" = Option<u64>, Query, maximum = 60_000,
            description = "How long to wait for events; 5,000 by default."),
    ),
    responses((status = 200, description = "The member's next events.", body = GroupBatch))
)]
pub(super) async fn next_events(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    mut query: Query,
) -> Result<Json<GroupBatch>, ApiError> {
    let options = Member::take(&mut query)?;
    let wait = Duration::from_millis(query.number("wait_ms", 0..=WAIT_MS_MAX)?.unwrap_or(WAIT_MS));
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    let mut consumer = store.join(&ns, &name, options).await?;
    let polled = tokio::select! {
        polled = poll(&mut consumer, Instant::now() + wait) => polled,
        () = state.closing() => Ok(Vec::new()),
    };
    let (events, lost) = match polled {
        Ok(events) => (events, false),
        Err(SubscriptionError::Lost) => (Vec::new(), true),
        Err(SubscriptionError::Group(error)) if !error.may_commit() => return Err(error.into()),
        // The commit has succeeded, and the member needs its receipt.
        Err(error) if error.is_transient() => (Vec::new(), false),
        Err(SubscriptionError::Read(error)) => return Err(error.into()),
        Err(error) => return Err(ApiError::new(Code::Unavailable, error.to_string())),
    };
    Ok(Json(GroupBatch { events, receipt: page_token(consumer.receipt()), lost }))
}

async fn poll(
    consumer: &mut Consumer,
    until: Instant,
) -> Result<Vec<FeedEvent>, SubscriptionError> {
    loop {
        let batch = consumer.poll(until.saturating_duration_since(Instant::now())).await?;
        if !batch.events.is_empty() || !batch.more && Instant::now() >= until {
            return Ok(batch.events.into_iter().map(FeedEvent::from).collect());
        }
    }
}

/// Commit the previous events of a member, and remove it from its group
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/groups/{name}/leave",
    params(OrgPath, NamespacePath, NamePath, Selection, Member, Within),
    responses((status = 204, description = "The other members take its streams over."))
)]
pub(super) async fn leave_group(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    mut query: Query,
) -> Result<NoContent, ApiError> {
    let options = Member::take(&mut query)?;
    if options.receipt.is_none() {
        return Err(ApiError::refused("give the `receipt` of the member that leaves"));
    }
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    store.join(&ns, &name, options).await?.leave().await?;
    Ok(NoContent)
}

#[derive(Debug, Serialize, ToSchema)]
struct ConsumerGroup {
    name: String,
    /// The number of members that hold a lease.
    members: u64,
    /// The group has handled all its events up to this position.
    position: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ConsumerGroupList {
    groups: Vec<ConsumerGroup>,
}

/// List the consumer groups
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/groups",
    params(OrgPath, NamespacePath, Freshness, AtLeast, Within),
    responses((status = 200, description = "All groups, by name.", body = ConsumerGroupList))
)]
pub(super) async fn list_groups(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    query: Query,
) -> Result<Json<ConsumerGroupList>, ApiError> {
    let groups = state.node().event_store().groups(&ns, read_options(query)?).await?;
    let groups = groups.into_iter().map(|events::Group { name, members, position, .. }| {
        ConsumerGroup { name, members, position: place_text(position) }
    });
    Ok(Json(ConsumerGroupList { groups: groups.collect() }))
}

/// Remove a consumer group and its position
#[utoipa::path(
    delete,
    path = "/v1/ns/{org}/{ns}/groups/{name}",
    params(OrgPath, NamespacePath, NamePath, Within),
    responses(
        (status = 204, description = "The group was removed."),
        (status = 404, description = "The group does not exist.", body = ApiError),
    )
)]
pub(super) async fn remove_group(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
) -> Result<NoContent, ApiError> {
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    match store.remove_group(&ns, &name).await? {
        true => Ok(NoContent),
        false => Err(ApiError::new(Code::NotFound, format!("no consumer group {name:?}"))),
    }
}
