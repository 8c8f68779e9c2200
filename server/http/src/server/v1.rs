//! The API under `/v1`. Each route is listed twice: in the OpenAPI document, and in the router.

mod access;
mod binary;
pub(crate) mod body;
mod bounded;
pub(crate) mod conditions;
mod frames;
mod groups;
pub(crate) mod idempotency;
mod ignored_fields;
mod keys;
mod leases;
mod lock_reads;
mod locks;
mod namespaces;
mod openapi;
mod params;
pub(crate) mod path;
mod query;
pub(crate) mod sse;
mod status;
mod stream_lists;
mod stream_removal;
mod streams;
mod subscriptions;
mod transactions;
mod types;
mod values;
mod watch;

use axum::Router;
use axum::extract::FromRef;
use axum::routing::{delete, get, post, put};
use utoipa::OpenApi;

use crate::server::error::ApiError;
use crate::server::state::{AppState, Monitor};

#[derive(OpenApi)]
#[openapi(
    paths(
        keys::get_key,
        keys::put_key,
        keys::delete_key,
        keys::list_keys,
        keys::delete_keys,
        transactions::transaction,
        watch::watch_keys,
        frames::propose_frame,
        lock_reads::list_locks,
        lock_reads::get_lock,
        locks::acquire_lock,
        locks::renew_lock,
        locks::release_lock,
        locks::leave_lock,
        locks::proclaim_lock,
        lock_reads::observe_lock,
        lock_reads::get_lock_statistics,
        leases::list_leases,
        leases::grant_lease,
        leases::keep_lease_alive,
        leases::revoke_lease,
        streams::read_stream,
        streams::append_events,
        streams::save_snapshot,
        streams::trim_stream,
        streams::read_feed,
        stream_removal::delete_stream,
        stream_removal::archive_stream,
        stream_removal::lease_stream,
        subscriptions::subscribe,
        groups::list_groups,
        groups::next_events,
        groups::leave_group,
        groups::remove_group,
        stream_lists::list_streams,
        stream_lists::list_label_values,
        values::propose_command,
        values::run_query,
        values::get_value,
        values::get_value_revision,
        values::remove_value,
        types::list_types,
        namespaces::list_orgs,
        namespaces::list_namespaces,
        namespaces::remove_namespace,
        status::get_status,
        access::get_policy,
        access::grant_rights,
        access::revoke_rights,
        access::set_limit,
    ),
    components(schemas(ApiError))
)]
struct Document;

/// Returns the routes that exist for every state machine.
pub(crate) fn monitoring<S: Clone + Send + Sync + 'static>() -> Router<S>
where
    Monitor: FromRef<S>,
{
    Router::new().route("/v1/status", get(status::get_status))
}

pub(crate) fn routes() -> Router<AppState> {
    let in_namespace = |rest: &str| format!("/v1/ns/{{org}}/{{ns}}/{rest}");
    Router::new()
        .route("/openapi.json", openapi::route(&Document::openapi()))
        .route("/v1/access", get(access::get_policy))
        .route("/v1/access/grant", post(access::grant_rights))
        .route("/v1/access/revoke", post(access::revoke_rights))
        .route("/v1/access/limit", post(access::set_limit))
        .route("/v1/frames", post(frames::propose_frame))
        .route("/v1/types", get(types::list_types))
        .route("/v1/ns", get(namespaces::list_orgs))
        .route("/v1/ns/{org}", get(namespaces::list_namespaces))
        .route("/v1/ns/{org}/{ns}", delete(namespaces::remove_namespace))
        .route(&in_namespace("kv"), get(keys::list_keys).delete(keys::delete_keys))
        .route(
            &in_namespace("kv/{*key}"),
            get(keys::get_key).put(keys::put_key).delete(keys::delete_key),
        )
        .route(&in_namespace("txn"), post(transactions::transaction))
        .route(&in_namespace("watch"), get(watch::watch_keys))
        .route(&in_namespace("locks"), get(lock_reads::list_locks))
        .route(&in_namespace("locks/{name}"), get(lock_reads::get_lock))
        .route(&in_namespace("locks/{name}/acquire"), post(locks::acquire_lock))
        .route(&in_namespace("locks/{name}/renew"), post(locks::renew_lock))
        .route(&in_namespace("locks/{name}/release"), post(locks::release_lock))
        .route(&in_namespace("locks/{name}/leave"), post(locks::leave_lock))
        .route(&in_namespace("locks/{name}/proclaim"), post(locks::proclaim_lock))
        .route(&in_namespace("locks/{name}/observe"), get(lock_reads::observe_lock))
        .route(&in_namespace("lock-stats"), get(lock_reads::get_lock_statistics))
        .route(&in_namespace("leases"), get(leases::list_leases).post(leases::grant_lease))
        .route(&in_namespace("leases/{id}/keep-alive"), post(leases::keep_lease_alive))
        .route(&in_namespace("leases/{id}/revoke"), post(leases::revoke_lease))
        .route(&in_namespace("streams"), get(stream_lists::list_streams))
        .route(
            &in_namespace("streams/{name}"),
            get(streams::read_stream)
                .post(streams::append_events)
                .delete(stream_removal::delete_stream),
        )
        .route(&in_namespace("streams/{name}/snapshot"), put(streams::save_snapshot))
        .route(&in_namespace("streams/{name}/trim"), post(streams::trim_stream))
        .route(&in_namespace("labels/{name}"), get(stream_lists::list_label_values))
        .route(&in_namespace("feed"), get(streams::read_feed))
        .route(&in_namespace("subscribe"), get(subscriptions::subscribe))
        .route(&in_namespace("streams/{name}/archive"), post(stream_removal::archive_stream))
        .route(&in_namespace("archive/lease"), post(stream_removal::lease_stream))
        .route(&in_namespace("groups"), get(groups::list_groups))
        .route(&in_namespace("groups/{name}"), delete(groups::remove_group))
        .route(&in_namespace("groups/{name}/next"), post(groups::next_events))
        .route(&in_namespace("groups/{name}/leave"), post(groups::leave_group))
        .route(
            &in_namespace("state/{type}"),
            get(values::get_value).post(values::propose_command).delete(values::remove_value),
        )
        .route(&in_namespace("state/{type}/revision"), get(values::get_value_revision))
        .route(&in_namespace("state/{type}/queries/{query}"), post(values::run_query))
}
