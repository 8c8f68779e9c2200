//! Status reports of the transport.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use quorate_replicator::{BulkId, NodeId, PeerState};

use crate::{ClientName, Expiry, Subject};

/// The maximum number of retained refusals.
const REFUSALS_MAX: usize = 64;

/// The burst size and refill interval for logging refusals. The log needs a rate limit because an
/// attacker can produce any number of addresses and reasons.
const LOG_BURST_LINES: u32 = 64;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The status of the transport at one point in time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetworkStatus {
    /// The subject of this node's TLS certificate.
    pub subject: Subject,
    /// This node's incarnation.
    pub incarnation: u64,
    /// When this node's TLS certificate and its authority expire.
    pub expiry: Expiry,
    /// The local address.
    pub listens_on: SocketAddr,
    /// The peers in the order of their ids.
    pub peers: Vec<PeerStatus>,
    /// A warning, if this node or a peer runs in two processes at once.
    pub duplicate: Option<String>,
    /// The connected clients, oldest connection first.
    pub clients: Vec<ClientStatus>,
    /// The bulk transfers in flight.
    pub transfers: Vec<TransferStatus>,
    /// Recent refusals, newest last. Refusals with the same host and reason share one entry.
    pub refusals: Vec<Refusal>,
    /// The number of refusals since the start.
    pub refused: u64,
    /// The number of connections that are not yet authenticated.
    pub handshakes: usize,
    /// The number of running tasks.
    pub tasks: usize,
}

/// The status of one peer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The peer.
    pub node: NodeId,
    /// The address at which the peer is dialled.
    pub address: String,
    /// Whether the peer is connected, or why not.
    pub state: PeerState,
    /// Whether this process cannot connect to the peer because another process runs as this node.
    pub is_taken: bool,
    /// The peer's incarnation, if connected.
    pub incarnation: Option<u64>,
    /// When the TLS certificate that the peer presented expires, if connected.
    pub certificate_not_after: Option<SystemTime>,
    /// The estimated round-trip time, if connected.
    pub round_trip: Option<Duration>,
    /// The number of dials to the peer.
    pub dials: u64,
    /// The number of connections established with the peer.
    pub connections: u64,
    /// The number of messages written to a connection.
    pub sent: u64,
    /// The number of queued messages discarded after a lost connection or a failed dial.
    pub lost: u64,
}

/// The status of one client connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientStatus {
    /// The name in the client's TLS certificate.
    pub name: ClientName,
    /// The client's address.
    pub address: SocketAddr,
    /// The number of lanes being served.
    pub lanes: usize,
    /// When the TLS certificate that the client presented expires.
    pub certificate_not_after: SystemTime,
    /// The estimated round-trip time.
    pub round_trip: Duration,
}

/// Connections from one host that were refused for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The remote address of the latest refusal.
    pub from: SocketAddr,
    /// Why the connections were refused.
    pub reason: String,
    /// The time of the latest refusal.
    pub at: SystemTime,
    /// The number of refusals.
    pub count: u64,
}

/// The direction of a bulk transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "there are only two directions")]
pub enum Direction {
    /// From this node.
    Sending,
    /// To this node.
    Receiving,
}

/// The progress of a bulk transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferStatus {
    /// The node at the other end.
    pub peer: NodeId,
    /// Whether this node sends or receives.
    pub direction: Direction,
    /// The id of the body.
    pub id: BulkId,
    /// The length of the body in bytes.
    pub bytes: u64,
    /// The offset up to which the receiver has accepted the body.
    pub done: u64,
    /// The bytes that this node sent or received in all attempts. Any excess over `bytes` was
    /// retransmitted.
    pub moved: u64,
    /// How often the transfer was started or resumed.
    pub attempts: u32,
}

/// Recent refusals, and the rate limiter for logging them.
#[derive(Debug, Default)]
pub struct Refusals {
    latest: VecDeque<Refusal>,
    total: u64,
    /// When the log's burst allowance will be fully restored.
    lines_until: Duration,
    /// The number of lines suppressed since the last logged one.
    left_out: u64,
}

impl Refusals {
    /// Records a refusal. `now` is measured from an arbitrary origin.
    ///
    /// Returns `Some` if the caller should log it: the pair of host and reason is new, and the rate
    /// limit allows a line. The value is the number of lines suppressed before this one.
    pub fn note(&mut self, now: Duration, from: SocketAddr, reason: &str) -> Option<u64> {
        self.total += 1;
        let same = |refusal: &Refusal| refusal.from.ip() == from.ip() && refusal.reason == reason;
        let found = self.latest.iter().position(same).and_then(|at| self.latest.remove(at));
        let count = found.map_or(1, |refusal| refusal.count + 1);
        if self.latest.len() >= REFUSALS_MAX {
            self.latest.pop_front();
        }
        let refusal = Refusal { from, reason: reason.into(), at: SystemTime::now(), count };
        self.latest.push_back(refusal);
        if count > 1 {
            return None;
        }
        let lines_until = self.lines_until.max(now) + LOG_INTERVAL;
        if lines_until > now + LOG_INTERVAL * LOG_BURST_LINES {
            self.left_out += 1;
            return None;
        }
        self.lines_until = lines_until;
        Some(std::mem::take(&mut self.left_out))
    }

    pub(crate) fn latest(&self) -> Vec<Refusal> {
        self.latest.iter().cloned().collect()
    }

    /// Returns the number of all refusals.
    pub fn total(&self) -> u64 {
        self.total
    }
}

/// The counters of a bulk transfer, updated by the task that runs it.
#[derive(Debug)]
pub(crate) struct TransferProgress {
    pub(crate) peer: NodeId,
    pub(crate) direction: Direction,
    pub(crate) id: BulkId,
    pub(crate) bytes: u64,
    pub(crate) done: AtomicU64,
    pub(crate) moved: AtomicU64,
    pub(crate) attempts: AtomicU32,
}

impl TransferProgress {
    pub(crate) fn new(peer: NodeId, direction: Direction, id: BulkId, bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            peer,
            direction,
            id,
            bytes,
            done: AtomicU64::new(0),
            moved: AtomicU64::new(0),
            attempts: AtomicU32::new(0),
        })
    }

    pub(crate) fn status(&self) -> TransferStatus {
        let Self { peer, direction, id, bytes, .. } = *self;
        TransferStatus {
            peer,
            direction,
            id,
            bytes,
            done: self.done.load(Ordering::Relaxed),
            moved: self.moved.load(Ordering::Relaxed),
            attempts: self.attempts.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_refusals_are_merged_and_the_oldest_is_evicted() {
        let mut refusals = Refusals::default();
        let from = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let now = Duration::ZERO;
        assert_eq!(refusals.note(now, from(1), "no certificate"), Some(0));
        assert_eq!(refusals.note(now, from(2), "no certificate"), None);
        assert_eq!(refusals.note(now, from(2), "expired"), Some(0));
        let latest = refusals.latest();
        assert_eq!(latest.len(), 2);
        assert_eq!((latest[0].count, latest[0].from), (2, from(2)));
        let lines = (0..1000).filter_map(|number| refusals.note(now, from(1), &number.to_string()));
        assert_eq!(lines.count(), LOG_BURST_LINES as usize - 2, "the log is not flooded");
        assert_eq!((refusals.latest().len(), refusals.total()), (REFUSALS_MAX, 1003));
        let left_out = 1002 - u64::from(LOG_BURST_LINES);
        assert_eq!(refusals.note(now + LOG_INTERVAL, from(1), "later"), Some(left_out));
        assert_eq!(refusals.note(now + LOG_INTERVAL, from(1), "at once"), None);
    }
}
