//! Reads the ICMP errors that Linux queues for a UDP socket, and remembers the closed ports.
//!
//! Each error also fails the socket's next send or receive, whichever peer that concerns, and takes
//! space from its receive buffer. So every failed call must [drain](ErrorQueue::drain) the queue.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Instant;

use nix::libc::ECONNREFUSED;
use nix::sys::socket::ControlMessageOwned::{Ipv4RecvErr, Ipv6RecvErr};
use nix::sys::socket::{MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use parking_lot::Mutex;

/// The most errors that one call reads, and the most ports that are remembered.
const ERRORS_MAX: usize = 256;

/// Buffer space for an error, and for the other control messages that quinn has asked for.
#[repr(align(8))]
struct ControlBuffer([u8; 512]);

type Port = (IpAddr, u16);

#[derive(Debug)]
pub(crate) struct ErrorQueue {
    /// The last refusal of each port, the oldest first.
    refusals: Mutex<VecDeque<(Port, Instant)>>,
}

impl ErrorQueue {
    pub(crate) fn enable(socket: &UdpSocket) -> Self {
        // Ignore errors: an IPv4 socket lacks the second option, and probes detect a closed port
        // even without either.
        let _ = setsockopt(socket, sockopt::Ipv4RecvErr, &true);
        let _ = setsockopt(socket, sockopt::Ipv6RecvErr, &true);
        Self { refusals: Mutex::default() }
    }

    pub(crate) fn drain(&self, socket: &UdpSocket) {
        for port in (0..ERRORS_MAX).map_while(|_| next_error(socket).ok()).flatten() {
            let mut refusals = self.refusals.lock();
            refusals.retain(|(known, _)| *known != port);
            if refusals.len() == ERRORS_MAX {
                refusals.pop_front();
            }
            refusals.push_back((port, Instant::now()));
        }
    }

    pub(crate) fn last_refusal(&self, by: SocketAddr) -> Option<Instant> {
        let port = (by.ip().to_canonical(), by.port());
        self.refusals.lock().iter().find(|(known, _)| *known == port).map(|(_, at)| *at)
    }
}

/// Takes an error, and returns the port if it is a refusal. Fails if the queue is empty.
fn next_error(socket: &UdpSocket) -> nix::Result<Option<Port>> {
    let (mut control, flags) = (ControlBuffer([0; _]), MsgFlags::MSG_ERRQUEUE);
    let error =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut [], Some(&mut control.0), flags)?;
    let is_refusal = error.cmsgs()?.any(|message| match message {
        Ipv4RecvErr(it, _) | Ipv6RecvErr(it, _) => it.ee_errno == ECONNREFUSED as u32,
        _ => false,
    });
    Ok(error.address.filter(|_| is_refusal).and_then(|to| match to.as_sockaddr_in() {
        Some(to) => Some((to.ip().into(), to.port())),
        None => to.as_sockaddr_in6().map(|to| (to.ip().to_canonical(), to.port())),
    }))
}
