//! A subscription as a stream of frames.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use futures_core::Stream;

use crate::{Accepted, Handler, HandlerError, SubscribeError, Subscription};

/// Accepted frames in order; made by [`accepted`](crate::ReplicatorExt::accepted).
#[derive(Debug)]
pub struct AcceptedStream {
    handover: Arc<Handover>,
    subscription: Subscription,
}

impl AcceptedStream {
    /// Starts a stream, whose handler `subscribe` receives.
    pub(crate) async fn start<F: Future<Output = Result<Subscription, SubscribeError>>>(
        subscribe: impl FnOnce(Arc<dyn Handler>) -> F,
    ) -> Result<Self, SubscribeError> {
        let handover = Arc::new(Handover::default());
        let subscription = subscribe(Arc::new(StreamHandler(Arc::clone(&handover)))).await?;
        Ok(Self { handover, subscription })
    }

    /// Returns the underlying subscription, which reports the cursor and why the stream ended.
    ///
    /// A frame counts as handled once the stream has yielded the last frame of its batch.
    pub fn subscription(&self) -> &Subscription {
        &self.subscription
    }
}

impl Stream for AcceptedStream {
    type Item = Accepted;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Accepted>> {
        let mut state = self.handover.lock();
        if let Some(accepted) = state.batch.pop_front() {
            if state.batch.is_empty() {
                state.wake_handler();
            }
            return Poll::Ready(Some(accepted));
        }
        if state.ended {
            return Poll::Ready(None);
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

/// One batch on its way from the subscription to the stream.
#[derive(Debug, Default)]
struct Handover(Mutex<HandoverState>);

#[derive(Debug, Default)]
struct HandoverState {
    batch: VecDeque<Accepted>,
    ended: bool,
    reader: Option<Waker>,
    handler: Option<Waker>,
}

impl Handover {
    fn lock(&self) -> std::sync::MutexGuard<'_, HandoverState> {
        // Nothing panics while the lock is held, so the state is consistent even if poisoned.
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl HandoverState {
    fn wake_handler(&mut self) {
        if let Some(waker) = self.handler.take() {
            waker.wake();
        }
    }
}

/// The handler that feeds a stream. Dropping it, as the subscription does, ends the stream.
#[derive(Debug)]
struct StreamHandler(Arc<Handover>);

impl Drop for StreamHandler {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.ended = true;
        if let Some(waker) = state.reader.take() {
            waker.wake();
        }
    }
}

#[async_trait]
impl Handler for StreamHandler {
    async fn handle(&self, batch: &[Accepted]) -> Result<(), HandlerError> {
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
