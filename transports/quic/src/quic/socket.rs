//! UDP sockets whose receive buffer can absorb bursts, and which know the ports that refuse them.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Instant;

use quinn::AsyncUdpSocket;
use quinn::udp::UdpSocketState;

#[cfg(target_os = "linux")]
use crate::quic::linux_socket::LinuxSocket;

/// The requested receive buffer. All connections share it, and Linux's default of 208 KiB drops
/// packets well before a single stream has used its window.
///
/// The send buffer keeps its size: when it is full, data waits in quinn, where votes go first.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;

/// Binds a socket, and enlarges its receive buffer as far as the system allows.
pub(crate) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    let state = UdpSocketState::new((&socket).into())?;
    let default = state.recv_buffer_size((&socket).into())?;
    // Linux silently limits the size; the BSDs refuse one that is too large.
    let mut bytes = RECEIVE_BUFFER_BYTES;
    while bytes > default && state.set_recv_buffer_size((&socket).into(), bytes).is_err() {
        bytes /= 2;
    }
    Ok(socket)
}

/// The ports that have refused the datagrams of a socket. Only Linux reports them.
#[derive(Clone, Debug)]
pub(crate) struct ClosedPorts(#[cfg(target_os = "linux")] std::sync::Weak<LinuxSocket>);

#[cfg(target_os = "linux")]
impl ClosedPorts {
    /// Prepares `socket` for quinn.
    pub(crate) fn of(socket: UdpSocket) -> io::Result<(Self, Arc<dyn AsyncUdpSocket>)> {
        let socket = Arc::new(LinuxSocket::new(socket)?);
        Ok((Self(Arc::downgrade(&socket)), socket))
    }

    pub(crate) fn last(&self, by: SocketAddr) -> Option<Instant> {
        self.0.upgrade()?.last_refusal(by)
    }
}

#[cfg(not(target_os = "linux"))]
impl ClosedPorts {
    pub(crate) fn of(socket: UdpSocket) -> io::Result<(Self, Arc<dyn AsyncUdpSocket>)> {
        Ok((Self(), quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket)?))
    }

    pub(crate) fn last(&self, _: SocketAddr) -> Option<Instant> {
        None
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn receive_buffer_is_enlarged() {
        let size = |socket: UdpSocket| {
            let state = UdpSocketState::new((&socket).into()).unwrap();
            state.recv_buffer_size((&socket).into()).unwrap()
        };
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let default = size(UdpSocket::bind(address).unwrap());
        let enlarged = size(bind(address).unwrap());
        // Linux grants up to twice `rmem_max`, so the buffer grows on an untuned system too.
        assert!(enlarged > default || enlarged >= RECEIVE_BUFFER_BYTES, "{default} to {enlarged}");
    }
}
