//! Selects among the socket addresses of a `host:port`.

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};

use crate::names::{AddressError, lookup};

/// Selects the address to dial after `failed` failures, rotating through those that a socket bound
/// to `local` can reach.
pub(crate) fn fitting(
    found: &[SocketAddr],
    local: SocketAddr,
    failed: usize,
) -> Result<SocketAddr, AddressError> {
    let same = found.iter().filter(|at| at.is_ipv4() == local.is_ipv4()).copied();
    // A socket bound to `[::]` also reaches IPv4, if the system allows dual-stack sockets.
    let mapped =
        found.iter().filter(|_| local.ip() == Ipv6Addr::UNSPECIFIED).filter_map(|at| match at {
            SocketAddr::V4(v4) => Some(SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port()))),
            SocketAddr::V6(_) => None,
        });
    let fitting: Vec<_> = same.chain(mapped).collect();
    if fitting.is_empty() {
        return Err(AddressError::OtherFamily { local });
    }
    Ok(fitting[failed % fitting.len()])
}

/// Returns `local` with the IP address that the system would send from to reach `address`.
pub(crate) async fn source(address: &str, local: SocketAddr) -> Option<SocketAddr> {
    if !local.ip().is_unspecified() {
        return Some(local);
    }
    let to = fitting(&lookup(address).await.ok()?, local, 0).ok()?;
    // Connecting selects a route, and sends nothing. The port is that of the discard service.
    let socket = UdpSocket::bind((local.ip(), 0)).ok()?;
    socket.connect((to.ip(), 9)).ok()?;
    Some(SocketAddr::new(socket.local_addr().ok()?.ip().to_canonical(), local.port()))
}

/// Returns whether a socket that is bound to `local` has `address`.
pub(crate) async fn is_local(address: &str, local: SocketAddr) -> bool {
    let is_own = |at: &SocketAddr| {
        *at == local
            || local.ip().is_unspecified()
                && at.port() == local.port()
                && UdpSocket::bind((at.ip(), 0)).is_ok()
    };
    lookup(address).await.is_ok_and(|found| found.iter().any(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_rotate_through_reachable_addresses() {
        let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
        let found = ["10.0.0.1:7", "[2001:db8::1]:7", "10.0.0.2:7"].map(parse);
        let dialled = |local: &str| {
            [0, 1, 2, 3].map(|failed| fitting(&found, parse(local), failed).unwrap().to_string())
        };
        assert_eq!(dialled("0.0.0.0:1"), ["10.0.0.1:7", "10.0.0.2:7", "10.0.0.1:7", "10.0.0.2:7"]);
        assert_eq!(dialled("[2001:db8::9]:1"), ["[2001:db8::1]:7"; 4]);
        let all = ["[2001:db8::1]:7", "[::ffff:10.0.0.1]:7", "[::ffff:10.0.0.2]:7"];
        assert_eq!(dialled("[::]:1"), [all[0], all[1], all[2], all[0]]);
        let description =
            fitting(&found[..1], parse("[2001:db8::9]:1"), 0).unwrap_err().to_string();
        assert!(description.starts_with("has no IPv6 address"), "{description}");
    }
}
