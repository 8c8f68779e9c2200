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

pub use bulk::{
    bulk_body_arrives_whole, bulk_body_without_bytes_is_finished, bulk_cut_at_ten_places_resumes,
    bulk_sender_learns_of_a_closed_transport, bulk_sink_failure_reaches_the_sender,
    bulk_source_failure_reaches_the_sender, bulk_stalled_delays_no_message,
    bulk_that_is_refused_says_why, bulk_to_an_unknown_peer_is_refused,
};
pub use channels::{
    a_full_queue_refuses_and_loses_nothing, a_message_too_large_is_refused,
    a_stalled_channel_stops_no_other, an_unknown_peer_is_refused, messages_arrive_on_every_channel,
    order_holds_within_a_channel, the_sender_is_who_it_is,
};
pub use factory::{Network, TransportFactory};
pub use lifecycle::{
    a_closed_transport_is_closed, a_cut_link_comes_back, nothing_arrives_twice_over_a_cut,
    peers_are_listed_and_announced,
};

macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        /// The names of all cases, in the order in which [`transport`] runs them.
        pub const CASES: &[&str] = &[$(stringify!($case)),*];

        /// Runs all cases and returns their names.
        ///
        /// # Panics
        ///
        /// Panics at the first contract violation, naming the clause.
        ///
        /// # Cancel safety
        ///
        /// Dropping the future leaves the network of the current case open.
        pub async fn transport<F: TransportFactory>(factory: F) -> &'static [&'static str] {
            $($case(&factory).await;)*
            CASES
        }
    };
}

cases![
    messages_arrive_on_every_channel,
    order_holds_within_a_channel,
    the_sender_is_who_it_is,
    a_message_too_large_is_refused,
    an_unknown_peer_is_refused,
    a_full_queue_refuses_and_loses_nothing,
    a_stalled_channel_stops_no_other,
    peers_are_listed_and_announced,
    a_cut_link_comes_back,
    nothing_arrives_twice_over_a_cut,
    bulk_body_arrives_whole,
    bulk_body_without_bytes_is_finished,
    bulk_that_is_refused_says_why,
    bulk_sink_failure_reaches_the_sender,
    bulk_source_failure_reaches_the_sender,
    bulk_to_an_unknown_peer_is_refused,
    bulk_stalled_delays_no_message,
    bulk_cut_at_ten_places_resumes,
    bulk_sender_learns_of_a_closed_transport,
    a_closed_transport_is_closed,
];
