//! The windows, stream counts and timeouts of a connection, derived from the limits.

use std::sync::Arc;

use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, VarInt};

use crate::Limits;
use crate::protocol::{HELLO_STREAMS, MESSAGE_STREAMS, STREAM_WINDOW_BYTES_MAX};
use crate::quic::{congestion, datagrams};

/// The connection's receive window until the hello exchange completes. It only needs to fit hellos.
const HELLO_WINDOW_BYTES: u32 = 4 << 10;

/// How many packets a peer may receive before it must acknowledge them. The usual value is two; a
/// higher one saves the CPU time of ACK-only packets. A pause still triggers an acknowledgement.
const PACKETS_PER_ACK: u32 = 10;

/// Returns the quinn configuration of a node.
pub(crate) fn of_node(limits: &Limits) -> quinn::TransportConfig {
    let bidi = HELLO_STREAMS + limits.bulk_transfers_max;
    let mut config = common(limits);
    config
        .max_concurrent_uni_streams(MESSAGE_STREAMS.into())
        .max_concurrent_bidi_streams(bidi.into())
        .receive_window(HELLO_WINDOW_BYTES.into())
        .send_window(send_window_bytes(limits));
    config
}

/// Returns the quinn configuration of a client. Only the client opens streams, and its window
/// is large enough that no lane blocks another.
pub(crate) fn of_client(limits: &Limits) -> quinn::TransportConfig {
    let lanes = HELLO_STREAMS + limits.client_lanes_max;
    let window = u64::from(lanes) * u64::from(limits.stream_window());
    let mut config = common(limits);
    config
        .max_concurrent_uni_streams(0_u32.into())
        .max_concurrent_bidi_streams(0_u32.into())
        .receive_window(VarInt::from_u64(window).unwrap_or(VarInt::MAX))
        .send_window(u64::from(lanes) * u64::from(STREAM_WINDOW_BYTES_MAX));
    config
}

/// Returns the settings that nodes and clients share.
fn common(limits: &Limits) -> quinn::TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(PACKETS_PER_ACK.into());
    let mut probes = MtuDiscoveryConfig::default();
    probes.upper_bound(datagrams::BYTES_MAX);
    let mut config = quinn::TransportConfig::default();
    config
        .mtu_discovery_config(Some(probes))
        .stream_receive_window(limits.stream_window().into())
        .max_idle_timeout(IdleTimeout::try_from(limits.idle_timeout).ok())
        .keep_alive_interval(Some(limits.keep_alive))
        .congestion_controller_factory(Arc::new(congestion::Factory(limits.congestion_control)))
        .ack_frequency_config(Some(acks))
        .datagram_receive_buffer_size(None);
    config
}

/// Grants a peer the full receive window after the hello exchange.
pub(crate) fn open_to_peer(limits: &Limits, connection: &quinn::Connection) {
    let all = VarInt::from_u64(receive_window_bytes(limits)).unwrap_or(VarInt::MAX);
    connection.set_receive_window(all);
}

/// Applies the client windows and stream limits after the hello exchange.
pub(crate) fn open_to_client(limits: &Limits, connection: &quinn::Connection) {
    connection.set_max_concurrent_uni_streams(0_u32.into());
    // quinn announces freed streams only when more than an eighth are free. The spare streams
    // ensure that a client can always open all its lanes. `serve_clients` enforces the exact
    // limit.
    let streams = HELLO_STREAMS + limits.client_lanes_max + limits.client_lanes_max / 4 + 1;
    connection.set_max_concurrent_bi_streams(streams.into());
    connection.set_send_window(limits.client_window_bytes.into());
    connection.set_receive_window(limits.client_window_bytes.into());
}

/// The size of the send buffer, which all streams share regardless of their priority.
///
/// A channel fills the buffer up to the window of the peer, so each gets space for the largest
/// window. Otherwise entries could keep votes out. Bulk transfers keep to the local window.
fn send_window_bytes(limits: &Limits) -> u64 {
    let channels = u64::from(MESSAGE_STREAMS) * u64::from(STREAM_WINDOW_BYTES_MAX);
    let other_streams = u64::from(HELLO_STREAMS + limits.bulk_transfers_max);
    channels + other_streams * u64::from(limits.stream_window())
}

/// Returns the sum of all stream windows. An unread stream then cannot block another by
/// exhausting the connection window.
fn receive_window_bytes(limits: &Limits) -> u64 {
    let streams = HELLO_STREAMS + limits.bulk_transfers_max + MESSAGE_STREAMS;
    u64::from(streams) * u64::from(limits.stream_window())
}
