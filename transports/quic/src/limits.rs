//! Resource limits and timeouts, with their defaults.

use std::time::Duration;

use quorate_replicator::Channel;
use serde::{Deserialize, Serialize};

use crate::error::NetworkError;

/// The number of message streams: one per channel, open for the whole connection.
pub const MESSAGE_STREAMS: u32 = Channel::ALL.len() as u32;

/// The number of streams for the hello exchange.
pub const HELLO_STREAMS: u32 = 1;

/// Largest stream window that is granted.
///
/// quinn-proto ends a connection when a stream buffers more than 2,048 packets with more than 1,024
/// gaps. With full packets, this window reaches that only when about a third of them are lost.
pub const STREAM_WINDOW_BYTES_MAX: u32 = 4 << 20;

/// The maximum chunk size of a bulk body.
pub(crate) const BULK_CHUNK_BYTES_MAX: usize = 1 << 20;

/// Resource limits and timeouts. They apply per node, and may differ within a cluster.
///
/// For each connected peer, a node holds at most `queue_bytes_max` and 4 MiB of unacknowledged data
/// for each channel. It also holds `stream_window_bytes` for each incoming stream and each outgoing
/// bulk transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Limits {
    /// The maximum number of queued messages per peer and channel. A higher value tolerates a slow
    /// peer for longer before sends are refused.
    pub queue_messages_max: usize,
    /// The maximum number of queued bytes per peer and channel. A single message always fits.
    pub queue_bytes_max: usize,
    /// The maximum number of queued bytes per channel for a disconnected peer. Larger messages are
    /// refused. The backlog only covers connection setup, because older messages are useless for
    /// consensus.
    pub backlog_bytes_max: usize,
    /// How many unread bytes a peer may send on one stream. With a round-trip time of `r`, a
    /// channel's throughput is at most `stream_window_bytes / r`. Values above 4 MiB count as 4
    /// MiB.
    pub stream_window_bytes: u32,
    /// The maximum number of concurrent bulk transfers from one peer. Further transfers wait.
    pub bulk_transfers_max: u32,
    /// The chunk size of bulk bodies, at most 1 MiB. Each chunk has a checksum; smaller chunks add
    /// overhead.
    pub bulk_chunk_bytes: usize,
    /// The maximum number of client connections. At the limit, the client with the most connections
    /// loses its oldest to a client with fewer. Other new connections are refused, with advice to
    /// dial another node.
    pub clients_max: usize,
    /// The maximum number of concurrent lanes per client connection.
    pub client_lanes_max: u32,
    /// How many unread bytes a client may send on all its lanes together. Also limits the bytes in
    /// flight to the client. If this is less than `stream_window_bytes` per lane, unread lanes can
    /// block the others over QUIC. Over TCP, each lane gets an equal part, and at least 16 KiB.
    pub client_window_bytes: u32,
    /// How long a bulk transfer is retried without reaching its receiver.
    #[serde(with = "humantime_serde")]
    pub bulk_give_up_after: Duration,
    /// The maximum number of unauthenticated connections. Each costs less than 64 KiB.
    pub handshakes_max: usize,
    /// The maximum number of unauthenticated connections per IPv4 address or IPv6 /64 network.
    pub handshakes_per_address_max: usize,
    /// The number of unvalidated handshakes, in flight or failed within the last minute, at which
    /// new diallers must validate their address. Validation costs one round trip and defeats
    /// address spoofing. 0 always requires it.
    pub handshakes_unproved_max: usize,
    /// The maximum number of connections per second from one address, with a burst of twice as
    /// many.
    pub accepts_per_second: u32,
    /// The maximum number of incoming connections that await admission.
    pub incoming_max: usize,
    /// The time limit from a connection's first packet to the end of the hello exchange.
    #[serde(with = "humantime_serde")]
    pub handshake_timeout: Duration,
    /// How long a peer may be silent before the connection counts as lost.
    #[serde(with = "humantime_serde")]
    pub idle_timeout: Duration,
    /// The keep-alive interval of an idle connection. Several should fit into `idle_timeout`.
    #[serde(with = "humantime_serde")]
    pub keep_alive: Duration,
    /// How long a peer may pause in the middle of a message while sending no other. Detection can
    /// take twice as long.
    #[serde(with = "humantime_serde")]
    pub stall_timeout: Duration,
    /// The initial delay before redialling a peer. It doubles after each failed attempt. Jitter
    /// shortens each delay by up to half.
    #[serde(with = "humantime_serde")]
    pub backoff_min: Duration,
    /// The maximum delay before redialling a peer.
    #[serde(with = "humantime_serde")]
    pub backoff_max: Duration,
    /// How QUIC paces what this end sends. TCP uses the setting of the operating system.
    pub congestion_control: CongestionControl,
}

/// A congestion control of QUIC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CongestionControl {
    /// Slows down at each lost packet.
    #[default]
    Cubic,
    /// Estimates the bandwidth, and so keeps its rate on a link that loses packets at random.
    Bbr,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_messages_max: 4096,
            queue_bytes_max: 8 << 20,
            backlog_bytes_max: 256 << 10,
            stream_window_bytes: 1 << 20,
            bulk_transfers_max: 4,
            bulk_chunk_bytes: 64 << 10,
            clients_max: 256,
            client_lanes_max: 16,
            client_window_bytes: 16 << 20,
            bulk_give_up_after: Duration::from_secs(30),
            handshakes_max: 64,
            handshakes_per_address_max: 16,
            handshakes_unproved_max: 16,
            accepts_per_second: 20,
            incoming_max: 256,
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(2),
            stall_timeout: Duration::from_secs(10),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(5),
            congestion_control: CongestionControl::default(),
        }
    }
}

/// Why the limits are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitError {
    #[error("limits.{name} is 0; it must be at least 1")]
    Zero { name: &'static str },
    #[error("limits.{name} is {value}; the maximum is {max}")]
    TooLarge { name: &'static str, value: usize, max: usize },
    #[error("limits.{name} is {value}; it must be between 16 KiB and 256 MiB")]
    Window { name: &'static str, value: u32 },
    #[error(
        "limits.keep_alive {keep_alive:?} must be at most half of limits.idle_timeout \
         {idle_timeout:?}, or one lost packet ends a connection"
    )]
    KeepAlive { keep_alive: Duration, idle_timeout: Duration },
    #[error("limits.{name} is {value:?}; it must be above zero and at most one day")]
    Time { name: &'static str, value: Duration },
    #[error("limits.backoff_min {min:?} is longer than limits.backoff_max {max:?}; swap them")]
    Backoff { min: Duration, max: Duration },
}

impl From<LimitError> for NetworkError {
    fn from(error: LimitError) -> Self {
        Self::Config { problem: error.to_string() }
    }
}

impl Limits {
    /// Validates the limits. The error names the invalid one.
    pub(crate) fn check(&self) -> Result<(), LimitError> {
        let positive = [
            ("queue_messages_max", self.queue_messages_max),
            ("queue_bytes_max", self.queue_bytes_max),
            ("bulk_transfers_max", self.bulk_transfers_max as usize),
            ("bulk_chunk_bytes", self.bulk_chunk_bytes),
            ("clients_max", self.clients_max),
            ("client_lanes_max", self.client_lanes_max as usize),
            ("handshakes_max", self.handshakes_max),
            ("handshakes_per_address_max", self.handshakes_per_address_max),
            ("accepts_per_second", self.accepts_per_second as usize),
            ("incoming_max", self.incoming_max),
        ];
        if let Some((name, _)) = positive.iter().find(|(_, value)| *value == 0) {
            return Err(LimitError::Zero { name });
        }
        if self.bulk_chunk_bytes > BULK_CHUNK_BYTES_MAX {
            return Err(LimitError::TooLarge {
                name: "bulk_chunk_bytes",
                value: self.bulk_chunk_bytes,
                max: BULK_CHUNK_BYTES_MAX,
            });
        }
        // These two set how many streams the other end may open on one connection.
        for (name, value) in [
            ("bulk_transfers_max", self.bulk_transfers_max),
            ("client_lanes_max", self.client_lanes_max),
        ] {
            if value > 1024 {
                return Err(LimitError::TooLarge { name, value: value as usize, max: 1024 });
            }
        }
        for (name, value) in [
            ("stream_window_bytes", self.stream_window_bytes),
            ("client_window_bytes", self.client_window_bytes),
        ] {
            if !(16 << 10..=256 << 20).contains(&value) {
                return Err(LimitError::Window { name, value });
            }
        }
        if self.keep_alive.saturating_mul(2) > self.idle_timeout {
            return Err(LimitError::KeepAlive {
                keep_alive: self.keep_alive,
                idle_timeout: self.idle_timeout,
            });
        }
        for (name, value) in [
            ("idle_timeout", self.idle_timeout),
            ("keep_alive", self.keep_alive),
            ("handshake_timeout", self.handshake_timeout),
            ("stall_timeout", self.stall_timeout),
            ("backoff_min", self.backoff_min),
        ] {
            if value.is_zero() || value > Duration::from_secs(24 * 60 * 60) {
                return Err(LimitError::Time { name, value });
            }
        }
        if self.backoff_min > self.backoff_max {
            return Err(LimitError::Backoff { min: self.backoff_min, max: self.backoff_max });
        }
        Ok(())
    }

    /// Returns the stream window in effect, in bytes.
    pub fn stream_window(&self) -> u32 {
        self.stream_window_bytes.min(STREAM_WINDOW_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_invalid_limits_are_named() {
        assert_eq!(Limits::default().check(), Ok(()));
        let wrong = [
            Limits { queue_messages_max: 0, ..Limits::default() },
            Limits { bulk_chunk_bytes: BULK_CHUNK_BYTES_MAX + 1, ..Limits::default() },
            Limits { bulk_transfers_max: 1025, ..Limits::default() },
            Limits { stream_window_bytes: 0, ..Limits::default() },
            Limits { clients_max: 0, ..Limits::default() },
            Limits { client_lanes_max: 1025, ..Limits::default() },
            Limits { client_window_bytes: 1 << 10, ..Limits::default() },
            Limits { keep_alive: Duration::from_secs(9), ..Limits::default() },
            Limits { keep_alive: Duration::MAX, ..Limits::default() },
            Limits { handshake_timeout: Duration::ZERO, ..Limits::default() },
            Limits { idle_timeout: Duration::MAX, ..Limits::default() },
            Limits { backoff_min: Duration::from_secs(6), ..Limits::default() },
        ];
        for limits in wrong {
            let description = limits.check().unwrap_err().to_string();
            assert!(description.starts_with("limits."), "{description}");
        }
    }
}
