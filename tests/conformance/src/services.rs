//! A conformance suite for locks and events on a running cluster.
//!
//! The services need only a [`Kv`], so the same cases run on any driver or
//! [`Backend`](quorate_replicator::Backend), in a node or through a remote client. The
//! cluster's state machines must have [`LockExtension`](quorate_services::lock::LockExtension) and
//! [`Events`](quorate_services::events::Events). Each case uses a namespace of its own in the
//! organisation `conformance`, which must be empty.

mod events;
mod fixture;
mod locks;

use quorate_shard::Kv;

pub use events::{
    archived_stream_is_read_back_and_deleted, group_continues_where_its_member_left,
    one_of_concurrent_appends_wins, subscriber_resumes_on_any_client,
};
pub use locks::{
    expired_lock_goes_to_the_next_client, holders_exclude_each_other,
    locks_of_a_lease_end_together, observer_follows_an_election, waiters_are_served_by_priority,
};

/// Runs all cases. They spread their calls over `clients`, which should use different nodes.
///
/// # Panics
///
/// Panics at the first contract violation, or if `clients` is empty.
///
/// # Cancel safety
///
/// Dropping the future leaves the data of the cases in the cluster.
pub async fn services(clients: &[Kv]) {
    holders_exclude_each_other(clients).await;
    waiters_are_served_by_priority(clients).await;
    expired_lock_goes_to_the_next_client(clients).await;
    locks_of_a_lease_end_together(clients).await;
    observer_follows_an_election(clients).await;
    one_of_concurrent_appends_wins(clients).await;
    subscriber_resumes_on_any_client(clients).await;
    group_continues_where_its_member_left(clients).await;
    archived_stream_is_read_back_and_deleted(clients).await;
}
