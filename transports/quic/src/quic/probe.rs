//! Notices that the process at the other end of a connection has died.
//!
//! QUIC ignores the ICMP error with which a machine refuses a datagram for a closed port. This
//! module treats such an error as a sign of death if an answer is overdue. Two kinds of datagram
//! can cause it:
//!
//! 1. The connection's own datagrams. A machine limits the rate of its ICMP errors, and a busy
//!    connection uses them all up.
//! 2. *Probes* from a connected socket: single bytes, which a live node drops. A client that waits
//!    for an answer sends nothing else.

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::quic::socket::ClosedPorts;

/// The first probe follows a write by this much, plus two round trips. The pauses then double.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// The longest pause between probes. After that, probing ends, and the usual timeouts take over.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long a refusal counts. After this time, Linux sends another one.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(1);

/// Notifies the prober that a stream has been written.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    has_any: AtomicBool,
    first: Notify,
}

impl Writes {
    #[inline]
    pub(crate) fn record(&self) {
        if !self.has_any.swap(true, Ordering::Relaxed) {
            self.first.notify_one();
        }
    }

    async fn next(&self) {
        self.first.notified().await;
        self.has_any.store(false, Ordering::Relaxed);
    }
}

/// Waits until the remote port refuses a datagram. `answers` grows when the remote end is heard.
pub(crate) async fn refusal(
    connection: &quinn::Connection,
    writes: &Writes,
    refusals: &ClosedPorts,
    answers: impl Fn() -> u64,
) {
    let first_pause = || PAUSE_MIN + 2 * connection.rtt();
    let began = Instant::now();
    let was_refused = || {
        let last = refusals.last(connection.remote_address());
        last.is_some_and(|at| at > began && at.elapsed() < REFUSAL_AGE_MAX)
    };
    let mut socket = connected(connection.remote_address()).await.ok();
    // Disable probes if one is refused right away: a NAT or a firewall may refuse every source port
    // but that of the connection.
    if is_refused(socket.as_ref(), first_pause()).await {
        socket = None;
    }
    loop {
        writes.next().await;
        let (before, mut pause) = (answers(), first_pause());
        sleep(pause).await;
        while answers() == before && pause <= PAUSE_MAX {
            pause *= 2;
            if was_refused() || is_refused(socket.as_ref(), pause).await && answers() == before {
                return;
            }
        }
    }
}

async fn connected(to: SocketAddr) -> io::Result<UdpSocket> {
    let ip = to.ip().to_canonical();
    let any: IpAddr =
        if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(if ip.is_ipv4() { (ip, to.port()).into() } else { to }).await?;
    Ok(socket)
}

/// Sends a probe, and returns whether it is refused `within` the time.
async fn is_refused(socket: Option<&UdpSocket>, within: Duration) -> bool {
    let refused = async {
        let Some(socket) = socket else { return pending().await };
        let error = match socket.send(&[0]).await {
            Ok(_) => socket.recv(&mut [0]).await.err(),
            Err(error) => Some(error),
        };
        if error.is_none_or(|error| error.kind() != io::ErrorKind::ConnectionRefused) {
            pending::<()>().await;
        }
    };
    timeout(within, refused).await.is_ok()
}
