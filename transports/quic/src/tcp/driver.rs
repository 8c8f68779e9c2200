//! The task of a connection, which moves bytes between its multiplexer and its socket.
//!
//! The *multiplexer* (`mux`) carries many streams over the one TLS socket, and does no I/O itself.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, Join, Take};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsStream;

use crate::Limits;
use crate::protocol::{CloseCode, ConnectionError};
use crate::tcp::connection::Shared;

/// How long a closed connection waits for the other end to take the close.
const LINGER: Duration = Duration::from_secs(1);

/// A TCP stream with a limit on the bytes that it reads.
pub(crate) type Socket = Join<Take<OwnedReadHalf>, OwnedWriteHalf>;

pub(crate) struct Driver {
    shared: Arc<Shared>,
    tls: TlsStream<Socket>,
    /// The current burst of frames, and how much of it TLS has taken.
    out: Vec<u8>,
    written: usize,
    began: Instant,
    last_heard: Instant,
    keep_alive: Duration,
    idle_timeout: Duration,
    /// The connection does not time out before this instant, however long the other end is silent.
    grace_ends: Instant,
}

impl Driver {
    /// Creates the task's state for a socket whose TLS handshake is complete. `shared` holds the
    /// multiplexer. The connection does not time out before `grace_ends`.
    pub(crate) fn new(
        shared: Arc<Shared>,
        tls: TlsStream<Socket>,
        limits: &Limits,
        grace_ends: Instant,
    ) -> Self {
        let (now, Limits { keep_alive, idle_timeout, .. }) = (Instant::now(), limits);
        let (out, keep_alive, idle_timeout) = (Vec::new(), *keep_alive, *idle_timeout);
        Self {
            shared,
            tls,
            out,
            written: 0,
            began: now,
            last_heard: now,
            keep_alive,
            idle_timeout,
            grace_ends,
        }
    }

    /// Runs until the connection is closed, or returns why it was lost. When the whole endpoint
    /// closes, `closing` delivers the reason to send to the other end.
    pub(crate) async fn run(
        mut self,
        mut closing: watch::Receiver<Option<String>>,
    ) -> Result<(), ConnectionError> {
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            biased;
            reason = closing.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone()).unwrap_or_default();
                shared.with(|mux| mux.close(CloseCode::Closed as u32, &reason));
            }
            // The multiplexer has been closed, by either end.
            _ = shared.closed() => {}
            // Moving bytes ends only with an error.
            error = self.exchange() => {
                shared.with(|mux| mux.end(error.clone()));
                return Err(error);
            }
        }
        // Briefly try to send the close frame. If that fails, the other end still sees the socket
        // end.
        let _ = timeout(LINGER, poll_fn(|context| self.poll_send(context))).await;
        linger(&mut self.tls).await;
        Ok(())
    }

    /// Sends and receives until the socket fails or falls silent.
    async fn exchange(&mut self) -> ConnectionError {
        let mut next_ping = self.began;
        let mut timer = pin!(sleep_until(next_ping));
        poll_fn(|context| {
            // Input goes first: it may explain why a write fails, and it ends a silence.
            if let Poll::Ready(error) = self.poll_receive(context) {
                return Poll::Ready(lost(&error));
            }
            while timer.as_mut().poll(context).is_ready() {
                let now = Instant::now();
                let silence_max = self.shared.with(|mux| mux.silence_max(self.idle_timeout));
                let lost_at = self.grace_ends.max(self.last_heard + silence_max);
                if now >= lost_at {
                    return Poll::Ready(ConnectionError::TimedOut);
                }
                if now >= next_ping {
                    next_ping = now + self.keep_alive;
                    self.shared.with(|mux| mux.ping(now - self.began));
                }
                timer.as_mut().reset(next_ping.min(lost_at));
            }
            match self.poll_send(context) {
                Poll::Ready(Err(error)) => Poll::Ready(lost(&error)),
                _ => Poll::Pending,
            }
        })
        .await
    }

    /// Reads what has arrived, or one part of a flood, so that output gets its turn.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        for _ in 0..READS_MAX {
            let input = match ready!(Pin::new(&mut self.tls).poll_fill_buf(context)) {
                Ok([]) => return Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
                Ok(input) => input,
                Err(error) => return Poll::Ready(error),
            };
            self.last_heard = Instant::now();
            self.shared.with(|mux| mux.receive(input, self.last_heard - self.began));
            let bytes = input.len();
            Pin::new(&mut self.tls).consume(bytes);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes until nothing is left. Takes the next burst only when the socket has the last one, so
    /// that data waits in the multiplexer, where votes go first.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.written < self.out.len() {
                let rest = &self.out[self.written..];
                self.written += ready!(Pin::new(&mut self.tls).poll_write(context, rest))?;
            }
            ready!(Pin::new(&mut self.tls).poll_flush(context))?;
            self.out.clear();
            self.written = 0;
            self.shared.with(|mux| mux.emit(&mut self.out, context.waker()));
            if self.out.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // The task may be aborted, and handles must not wait for it.
        self.shared.with(|mux| mux.end(ConnectionError::LocallyClosed));
    }
}

/// The number of TLS records that are read before the driver writes again.
const READS_MAX: usize = 16;

/// Closes a socket so that the last bytes arrive. Unread input would make the kernel reset the
/// connection, and the other end could lose them.
pub(crate) async fn linger(socket: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let drained = async {
        socket.shutdown().await?;
        tokio::io::copy(socket, &mut tokio::io::sink()).await
    };
    // The connection has ended, so a failure changes nothing.
    let _ = timeout(LINGER, drained).await;
}

/// Translates the error with which a socket has ended.
pub(crate) fn lost(error: &io::Error) -> ConnectionError {
    use io::ErrorKind::*;

    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(alert)) => ConnectionError::AlertReceived {
            alert: u8::from(*alert),
            reason: "its log has the reason".into(),
        },
        Some(rustls::Error::InvalidMessage(_)) => ConnectionError::Other(
            "does not speak TLS; check that the address is not one for HTTP".into(),
        ),
        Some(error) => ConnectionError::AlertSent {
            is_other_version: *error == rustls::Error::NoApplicationProtocol,
            reason: error.to_string(),
        },
        None => match error.kind() {
            UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe => {
                ConnectionError::Reset
            }
            TimedOut => ConnectionError::TimedOut,
            ConnectionRefused => ConnectionError::Other(
                "does not listen; check that it runs, and that its transport is \"tcp\"".into(),
            ),
            _ => ConnectionError::Other(format!("cannot be reached: {error}")),
        },
    }
}
