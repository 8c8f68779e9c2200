//! Hands out loopback addresses for nodes that a test closes and opens again.

use std::net::UdpSocket;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns an address that no other test gets: each port is handed out once, and lies below the
/// ephemeral range.
pub(crate) fn free_address() -> String {
    static NEXT: LazyLock<AtomicU32> =
        LazyLock::new(|| (7_500 + std::process::id() % 90 * 20).into());
    std::iter::repeat_with(|| format!("127.0.0.1:{}", NEXT.fetch_add(1, Ordering::Relaxed)))
        .find(|address| UdpSocket::bind(address).is_ok())
        .unwrap()
}
