//! A UDP socket for quinn that needs fewer system calls and wake-ups than its own.
//!
//! 1. The runtime watches the socket for writability only while the send buffer is full. Linux
//!    reports a UDP socket as writable after every packet sent, which would wake the runtime.
//! 2. A receive that leaves buffers unused has emptied the socket, so no second one follows.
//!
//! tokio registers its sockets for both directions. Its pipe ends are the only safe types that
//! register a descriptor for one direction, so they supply the readiness here. They do no I/O.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::net::unix::pipe;
use tokio::time::Sleep;

use crate::quic::datagrams;
use crate::quic::error_queue::ErrorQueue;

/// How long a sender waits for a full send buffer if it cannot watch the socket.
const SEND_PAUSE: Duration = Duration::from_millis(1);

/// How often a send is repeated, because it may have failed with the error of an earlier one.
const SEND_RETRIES_MAX: usize = 3;

#[derive(Debug)]
pub(crate) struct LinuxSocket {
    socket: UdpSocket,
    state: UdpSocketState,
    readable: pipe::Receiver,
    errors: ErrorQueue,
    /// Whether a send found the buffer full, and no sender has waited for space since.
    is_full: AtomicBool,
}

impl LinuxSocket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        // This also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        let readable = pipe::Receiver::from_owned_fd_unchecked(socket.try_clone()?.into())?;
        let errors = ErrorQueue::enable(&socket);
        Ok(Self { socket, state, readable, errors, is_full: AtomicBool::new(false) })
    }

    /// Returns when a port has last refused a datagram.
    pub(crate) fn last_refusal(&self, by: SocketAddr) -> Option<Instant> {
        self.errors.drain(&self.socket);
        self.errors.last_refusal(by)
    }

    /// The only error is `WouldBlock`. Other failures count as packet loss.
    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        for _ in 0..SEND_RETRIES_MAX {
            match self.state.try_send((&self.socket).into(), transmit) {
                // The queue of the network device has dropped it.
                Err(error) if error.raw_os_error() == Some(nix::libc::ENOBUFS) => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    self.errors.drain(&self.socket)
                }
                sent => return sent,
            }
        }
        self.state.send((&self.socket).into(), transmit)
    }

    fn watch_writable(&self) -> io::Result<pipe::Sender> {
        pipe::Sender::from_owned_fd_unchecked(self.socket.try_clone()?.into())
    }
}

impl AsyncUdpSocket for LinuxSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(SendPoller { socket: self, wait: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.send(transmit).inspect_err(|_| self.is_full.store(true, Ordering::Relaxed))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.readable.poll_read_ready(context))?;
            let mut received = 0;
            // `WouldBlock` clears the readiness, unless a datagram has arrived meanwhile. Other
            // errors concern single datagrams, and must not end the endpoint.
            let tried = self.readable.try_io(|| {
                received = self.state.recv((&self.socket).into(), buffers, meta)?;
                let may_have_more = received >= buffers.len().min(quinn::udp::BATCH_SIZE);
                if may_have_more { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
            });
            if received > 0 {
                return Poll::Ready(Ok(received));
            } else if tried.is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
                self.errors.drain(&self.socket);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments().min(datagrams::SENT_TOGETHER)
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(datagrams::RECEIVED_TOGETHER)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Lets one connection wait for space in the send buffer.
#[derive(Debug)]
struct SendPoller {
    socket: Arc<LinuxSocket>,
    wait: Option<Wait>,
}

#[derive(Debug)]
enum Wait {
    Writable(pipe::Sender),
    /// The process is out of descriptors, which must not end the connection.
    Pause(Pin<Box<Sleep>>),
}

impl UdpPoller for SendPoller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, wait } = &mut *self;
        if wait.is_none() && socket.is_full.load(Ordering::Relaxed) {
            let pause = |_| Wait::Pause(Box::pin(tokio::time::sleep(SEND_PAUSE)));
            *wait = Some(socket.watch_writable().map_or_else(pause, Wait::Writable));
        }
        match wait {
            None => return Poll::Ready(Ok(())),
            Some(Wait::Writable(watched)) => ready!(watched.poll_write_ready(context))?,
            Some(Wait::Pause(pause)) => ready!(pause.as_mut().poll(context)),
        }
        *wait = None;
        socket.is_full.store(false, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use super::*;

    fn bound() -> Arc<LinuxSocket> {
        Arc::new(LinuxSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    /// Receives up to two datagrams, and returns their first bytes.
    async fn receive(socket: &LinuxSocket) -> Vec<u8> {
        let (mut first, mut second, mut meta) = ([0; 8], [0; 8], [RecvMeta::default(); 2]);
        let mut buffers = [IoSliceMut::new(&mut first), IoSliceMut::new(&mut second)];
        let receiving = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta));
        let received = tokio::time::timeout(Duration::from_secs(60), receiving).await;
        buffers[..received.unwrap().unwrap()].iter().map(|buffer| buffer[0]).collect()
    }

    #[tokio::test]
    async fn bursts_of_any_length_are_received_completely() {
        let (socket, sender) = (bound(), UdpSocket::bind("127.0.0.1:0").unwrap());
        for length in 1..=5 {
            let sent: Vec<u8> = (0..length).collect();
            for number in &sent {
                sender.send_to(&[*number], socket.local_addr().unwrap()).unwrap();
            }
            let mut received = Vec::new();
            while received.len() < sent.len() {
                received.extend(receive(&socket).await);
            }
            received.sort_unstable();
            assert_eq!(received, sent);
        }
    }

    #[tokio::test]
    async fn senders_wait_for_the_runtime_only_after_a_full_buffer() {
        let socket = bound();
        let mut pollers = [(); 2].map(|()| Arc::clone(&socket).create_io_poller());
        let mut context = Context::from_waker(Waker::noop());
        assert!(pollers[0].as_mut().poll_writable(&mut context).is_ready());
        // The loopback interface never fills a send buffer.
        socket.is_full.store(true, Ordering::Relaxed);
        for poller in &mut pollers {
            assert!(poller.as_mut().poll_writable(&mut context).is_pending());
        }
        for poller in &mut pollers {
            poll_fn(|context| poller.as_mut().poll_writable(context)).await.unwrap();
        }
        assert!(pollers[0].as_mut().poll_writable(&mut context).is_ready());
    }

    #[tokio::test]
    async fn closed_port_is_noted_and_costs_another_peer_no_datagram() {
        let (socket, peer) = (bound(), bound());
        // A connected socket keeps its port, which refuses all other senders.
        let closed = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (dead, alive) = (closed.local_addr().unwrap(), peer.local_addr().unwrap());
        closed.connect(dead).unwrap();
        for number in 0..100 {
            for destination in [dead, alive] {
                let (ecn, segment_size, src_ip) = (None, None, None);
                socket
                    .try_send(&Transmit {
                        destination,
                        ecn,
                        contents: &[number],
                        segment_size,
                        src_ip,
                    })
                    .unwrap();
            }
            assert_eq!(receive(&peer).await, [number]);
        }
        assert_eq!([dead, alive].map(|port| socket.last_refusal(port).is_some()), [true, false]);
    }
}
