//! Sends what a connection writes in one step with one system call.
//!
//! The HTTP/2 library flushes after each body of 256 bytes or more, although the next response is
//! often ready. A [`Coalesced`] socket therefore postpones its flushes to the end of the step.
//!
//! The socket also limits the bytes that one step reads, so that no connection keeps its thread for
//! long.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 32 << 10;

/// A step ends once it has read this much.
const STEP_BYTES: usize = 128 << 10;

/// A socket that only [`drive`](Self::drive) flushes, and the bytes that the step has read. All
/// clones belong to one task.
#[derive(Debug)]
pub(crate) struct Coalesced<S>(Arc<(Mutex<BufWriter<S>>, AtomicUsize)>);

impl<S: AsyncWrite + Unpin> Coalesced<S> {
    /// Runs the future that `speak` makes of `socket`, and flushes whenever that waits or ends.
    pub(crate) async fn drive<F: Future<Output = io::Result<()>>>(
        socket: S,
        speak: impl FnOnce(Self) -> F,
    ) -> io::Result<()> {
        let own = Self(Arc::new((BufWriter::with_capacity(BUFFER_BYTES, socket).into(), 0.into())));
        let (mut speaking, mut ended) = (pin!(speak(Self(Arc::clone(&own.0)))), None);
        poll_fn(|context| {
            own.0.1.store(0, Relaxed);
            if ended.is_none()
                && let Poll::Ready(result) = speaking.as_mut().poll(context)
            {
                ended = Some(result);
            }
            ready!(Pin::new(&mut *own.lock()).poll_flush(context))?;
            ended.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl<S> Coalesced<S> {
    fn lock(&self) -> MutexGuard<'_, BufWriter<S>> {
        self.0.0.lock()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalesced<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (read, before) = (&self.0.1, buffer.filled().len());
        if read.load(Relaxed) >= STEP_BYTES {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let polled = Pin::new(&mut *self.lock()).poll_read(context, buffer);
        read.fetch_add(buffer.filled().len() - before, Relaxed);
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalesced<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_shutdown(context)
    }
}
