//! Notices that the process at the other end of a connection has died.
//!
//! QUIC ignores the ICMP error with which a machine refuses a datagram for a closed port. A
//! connected UDP socket reports it. So while an answer is overdue, such a socket sends single bytes
//! to the remote address, which a live node drops.

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The first probe follows a write by this much, plus two round trips. The pauses then double.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// No probe follows a longer pause, because the timeouts take over.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Tells the prober that a stream has been written.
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

/// Waits until the remote port refuses a probe. `answers` grows whenever the remote end is heard.
pub(crate) async fn refusal(
    connection: &quinn::Connection,
    writes: &Writes,
    answers: impl Fn() -> u64,
) {
    let first_pause = || PAUSE_MIN + 2 * connection.rtt();
    let Ok(socket) = connected(connection.remote_address()).await else { return pending().await };
    // A NAT or a firewall may refuse all senders but the connection's own.
    if is_refused(&socket, first_pause()).await {
        return pending().await;
    }
    loop {
        writes.next().await;
        let (before, mut pause) = (answers(), first_pause());
        sleep(pause).await;
        while answers() == before && pause <= PAUSE_MAX {
            pause *= 2;
            if is_refused(&socket, pause).await && answers() == before {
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
async fn is_refused(socket: &UdpSocket, within: Duration) -> bool {
    let refused = async {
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
