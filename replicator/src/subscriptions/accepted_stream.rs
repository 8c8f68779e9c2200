//! A subscription as a stream of frames.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::Stream;
use parking_lot::Mutex;

use crate::{
    Accepted, Cursor, Handler, HandlerError, SubscribeError, Subscription, SubscriptionEnd,
};

/// Accepted frames in order; made by [`accepted`](crate::ReplicatorExt::accepted).
pub struct AcceptedStream {
    handover: Arc<Handover>,
    subscription: Subscription,
    /// The last frame that the stream has yielded in each group.
    yielded: Cursor,
    /// `None` once the subscription has ended. The mutex only makes the stream `Sync`.
    end: Option<Mutex<Pin<Box<dyn Future<Output = SubscriptionEnd> + Send>>>>,
}

impl AcceptedStream {
    /// Starts a stream, whose handler `subscribe` receives.
    pub(crate) async fn start<F: Future<Output = Result<Subscription, SubscribeError>>>(
        subscribe: impl FnOnce(Arc<dyn Handler>) -> F,
    ) -> Result<Self, SubscribeError> {
        let handover = Arc::new(Handover::default());
        let subscription = subscribe(Arc::new(StreamHandler(Arc::clone(&handover)))).await?;
        let end = Some(Mutex::new(Box::pin(subscription.ended_owned()) as _));
        Ok(Self { handover, subscription, yielded: Cursor::beginning(), end })
    }

    /// Returns the complete cursor after the last frame that the stream has yielded.
    ///
    /// Store the cursor together with the results of that frame. The cursor also advances while the
    /// subscription's scope has no new frames.
    pub fn cursor(&self) -> Cursor {
        let mut cursor = self.subscription.cursor();
        cursor.merge(&self.yielded);
        cursor
    }

    /// Returns the underlying subscription, which reports why the stream ended.
    ///
    /// A frame counts as handled once the stream has yielded the last frame of its batch.
    pub fn subscription(&self) -> &Subscription {
        &self.subscription
    }
}

impl Stream for AcceptedStream {
    type Item = Accepted;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Accepted>> {
        let Self { handover, yielded, end, .. } = self.get_mut();
        // The end is checked first, so that no batch can arrive unseen before it.
        end.take_if(|end| end.get_mut().as_mut().poll(context).is_ready());
        let mut state = handover.lock();
        if let Some(accepted) = state.batch.pop_front() {
            if state.batch.is_empty() {
                state.wake_handler();
            }
            yielded.advance(accepted.position);
            return Poll::Ready(Some(accepted));
        }
        state.reader = Some(context.waker().clone());
        if end.is_some() { Poll::Pending } else { Poll::Ready(None) }
    }
}

impl fmt::Debug for AcceptedStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AcceptedStream").field(&self.subscription).finish()
    }
}

/// One batch on its way from the subscription to the stream.
#[derive(Debug, Default)]
struct Handover(Mutex<HandoverState>);

#[derive(Debug, Default)]
struct HandoverState {
    batch: VecDeque<Accepted>,
    reader: Option<Waker>,
    handler: Option<Waker>,
}

impl Handover {
    fn lock(&self) -> parking_lot::MutexGuard<'_, HandoverState> {
        self.0.lock()
    }
}

impl HandoverState {
    fn wake_handler(&mut self) {
        if let Some(waker) = self.handler.take() {
            waker.wake();
        }
    }
}

/// The handler that feeds a stream.
#[derive(Debug)]
struct StreamHandler(Arc<Handover>);

#[async_trait]
impl Handler for StreamHandler {
    /// Hands `batch` to the stream, and waits until the stream's reader has taken every frame. A
    /// slow reader thus slows the subscription, and only one batch is buffered.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        if batch.is_empty() {
            return Ok(());
        }
        {
            let mut state = self.0.lock();
            state.batch.extend(batch.iter().cloned());
            if let Some(waker) = state.reader.take() {
                waker.wake();
            }
        }
        std::future::poll_fn(|context| {
            let mut state = self.0.lock();
            if state.batch.is_empty() {
                return Poll::Ready(());
            }
            state.handler = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
        Ok(())
    }
}
