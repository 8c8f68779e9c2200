//! A conformance suite for transports.
//!
//! [`transport`] runs all cases. The network must not lose messages while all links are up. The
//! contract permits loss, but this suite fails a transport that drops messages without cause.

mod bulk;
mod channels;
mod factory;
mod fixture;
mod lifecycle;
mod numbered;
mod recorder;
mod stranger;

pub use bulk::{
    bulk_body_arrives_whole, bulk_body_without_bytes_is_finished, bulk_refusal_reaches_the_sender,
    bulk_resumes_after_interruptions, bulk_sender_learns_of_a_closed_transport,
    bulk_sink_failure_reaches_the_sender, bulk_source_failure_reaches_the_sender,
    bulk_stalled_delays_no_message, bulk_to_an_unknown_peer_is_refused,
};
pub use channels::{
    a_full_queue_refuses_and_loses_nothing, a_message_too_large_is_refused,
    a_stalled_channel_stops_no_other, an_unknown_peer_is_refused, messages_arrive_on_every_channel,
    order_holds_within_a_channel, sender_id_cannot_be_forged,
};
pub use factory::{Network, TransportFactory};
pub use lifecycle::{
    closed_transport_refuses_sends, partition_never_duplicates_messages,
    peers_are_listed_and_announced, transport_reconnects_after_a_partition,
};
pub use stranger::node_of_another_cluster_is_refused;

crate::cases::cases! {
    /// Runs all cases and returns [`CASES`].
    ///
    /// # Panics
    ///
    /// Panics at the first contract violation, naming the clause.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the network of the current case open.
    async fn transport(TransportFactory) {
        messages_arrive_on_every_channel,
        order_holds_within_a_channel,
        sender_id_cannot_be_forged,
        a_message_too_large_is_refused,
        an_unknown_peer_is_refused,
        a_full_queue_refuses_and_loses_nothing,
        a_stalled_channel_stops_no_other,
        peers_are_listed_and_announced,
        transport_reconnects_after_a_partition,
        partition_never_duplicates_messages,
        bulk_body_arrives_whole,
        bulk_body_without_bytes_is_finished,
        bulk_refusal_reaches_the_sender,
        bulk_sink_failure_reaches_the_sender,
        bulk_source_failure_reaches_the_sender,
        bulk_to_an_unknown_peer_is_refused,
        bulk_stalled_delays_no_message,
        bulk_resumes_after_interruptions,
        bulk_sender_learns_of_a_closed_transport,
        closed_transport_refuses_sends,
        node_of_another_cluster_is_refused,
    }
}
