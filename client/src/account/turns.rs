//! Shares the threads of the ports among principals.
//!
//! The runtime serves tasks in order, so a thousand long calls of one principal would delay every
//! other call a thousand times. Once a principal has used its *slice* of time, its tasks therefore
//! wait here until the other ready tasks have run.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::time::Instant;

const SLICE_MICROS: u64 = 1000;

/// Shorter polls do not count, because queuing them would cost about as much as they do.
const POLL_MICROS_FREE: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Turns {
    used_micros: AtomicU64,
    /// Present while a [`Dispenser`] runs.
    waiting: Mutex<Option<VecDeque<Waker>>>,
}

impl Turns {
    pub(super) fn poll<F: Future + Unpin>(
        self: &Arc<Self>,
        work: &mut F,
        context: &mut Context<'_>,
    ) -> Poll<F::Output> {
        if self.used_micros.load(Relaxed) >= SLICE_MICROS {
            self.enqueue(context.waker());
            return Poll::Pending;
        }
        let began = Instant::now();
        let polled = Pin::new(work).poll(context);
        if let micros @ POLL_MICROS_FREE.. = began.elapsed().as_micros() as u64 {
            self.used_micros.fetch_add(micros, Relaxed);
        }
        polled
    }

    fn enqueue(self: &Arc<Self>, waker: &Waker) {
        let mut waiting = self.waiting.lock();
        let is_first = waiting.is_none();
        waiting.get_or_insert_default().push_back(waker.clone());
        drop(waiting);
        if is_first {
            tokio::spawn(Dispenser(Arc::clone(self)).run());
        }
    }
}

/// Starts each new time slice. It runs as a separate task, because the calls of a stalled client
/// are not polled.
struct Dispenser(Arc<Turns>);

impl Dispenser {
    async fn run(self) {
        let mut count = 16_usize;
        loop {
            tokio::task::yield_now().await;
            let was_used_up = self.0.used_micros.swap(0, Relaxed) >= SLICE_MICROS;
            count = if was_used_up { count.div_ceil(2) } else { count.saturating_mul(4) };
            match self.0.waiting.lock().as_mut().filter(|waiting| waiting.len() > count) {
                Some(waiting) => waiting.drain(..count).for_each(Waker::wake),
                None => return,
            }
        }
    }
}

impl Drop for Dispenser {
    fn drop(&mut self) {
        let rest = self.0.waiting.lock().take();
        rest.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn call_of_another_principal_overtakes_a_queue_of_long_ones() {
        let (turns, done) = (Arc::<Turns>::default(), Arc::<AtomicU64>::default());
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..50 {
            let (turns, done) = (Arc::clone(&turns), Arc::clone(&done));
            let mut work = Box::pin(async move {
                // Stands for computing.
                std::thread::sleep(Duration::from_micros(SLICE_MICROS));
                done.fetch_add(1, Relaxed);
            });
            calls.spawn(poll_fn(move |context| turns.poll(&mut work, context)));
        }
        assert_eq!(tokio::spawn(async move { done.load(Relaxed) }).await.unwrap(), 1);
        assert_eq!(calls.join_all().await.len(), 50);
    }
}
