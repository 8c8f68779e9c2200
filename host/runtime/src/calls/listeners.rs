//! Event streams. Each listener has a bounded queue that keeps the newest events.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use futures_core::Stream;
use quorate_replicator::{Event, EventStream};

use crate::threads::sync::{Mutex, MutexGuard, PoisonError};

/// The maximum number of events queued for one listener.
const WAITING_MAX: usize = 256;

/// The listeners to a node's events.
#[derive(Debug, Default)]
pub(crate) struct Listeners(Mutex<Listening>);

#[derive(Debug, Default)]
struct Listening {
    queues: Vec<Weak<Queue>>,
    closed: bool,
}

#[derive(Debug, Default)]
struct Queue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    events: VecDeque<Event>,
    missed: u64,
    closed: bool,
    reader: Option<Waker>,
}

impl Listeners {
    /// Returns a stream of all future events.
    pub(crate) fn listen(&self) -> EventStream {
        let mut listening = lock(&self.0);
        let queue = Arc::new(Queue::default());
        lock(&queue.0).closed = listening.closed;
        listening.queues.push(Arc::downgrade(&queue));
        Box::pin(Listener(queue))
    }

    /// Sends `event` to every listener. A full queue drops its oldest event.
    pub(crate) fn notify(&self, event: &Event) {
        self.each(|queue| {
            if queue.events.len() == WAITING_MAX {
                queue.events.pop_front();
                queue.missed += 1;
            }
            queue.events.push_back(event.clone());
        });
    }

    /// Ends all streams after their queued events.
    pub(crate) fn end(&self) {
        lock(&self.0).closed = true;
        self.each(|queue| queue.closed = true);
    }

    fn each(&self, mut change: impl FnMut(&mut QueueState)) {
        lock(&self.0).queues.retain(|queue| {
            let Some(queue) = queue.upgrade() else { return false };
            let mut queue = lock(&queue.0);
            change(&mut queue);
            if let Some(reader) = queue.reader.take() {
                reader.wake();
            }
            true
        });
    }
}

#[derive(Debug)]
struct Listener(Arc<Queue>);

impl Stream for Listener {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        let mut queue = lock(&self.0.0);
        if queue.missed > 0 {
            let events = std::mem::take(&mut queue.missed);
            return Poll::Ready(Some(Event::Missed { events }));
        }
        match queue.events.pop_front() {
            Some(event) => Poll::Ready(Some(event)),
            None if queue.closed => Poll::Ready(None),
            None => {
                queue.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Every update is a single step, so a poisoned state is still consistent.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;
    use crate::threads::sync::{Condvar, explore, once, thread};

    fn next(stream: &mut EventStream) -> Poll<Option<Event>> {
        stream.as_mut().poll_next(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_slow_listener_keeps_the_newest_and_learns_how_many_it_missed() {
        once(|| {
            let listeners = Listeners::default();
            let mut stream = listeners.listen();
            for full in [true, false].into_iter().cycle().take(WAITING_MAX + 3) {
                listeners.notify(&Event::Storage { full });
            }
            assert_eq!(next(&mut stream), Poll::Ready(Some(Event::Missed { events: 3 })));
            for index in 0..WAITING_MAX {
                let full = (index + 3) % 2 == 0;
                assert_eq!(next(&mut stream), Poll::Ready(Some(Event::Storage { full })));
            }
            assert_eq!(next(&mut stream), Poll::Pending);
            listeners.end();
            assert_eq!(next(&mut stream), Poll::Ready(None));
            assert_eq!(next(&mut listeners.listen()), Poll::Ready(None));
        });
    }

    /// A waker for a blocked thread.
    #[derive(Default)]
    struct Sleeper(Mutex<bool>, Condvar);

    impl Wake for Sleeper {
        fn wake(self: Arc<Self>) {
            *lock(&self.0) = true;
            self.1.notify_one();
        }
    }

    #[test]
    fn a_listener_that_sleeps_is_woken_by_each_event_and_by_the_end() {
        explore(|| {
            let listeners = Arc::new(Listeners::default());
            let mut stream = listeners.listen();
            let producer = {
                let listeners = Arc::clone(&listeners);
                thread::spawn(move || {
                    listeners.notify(&Event::Storage { full: true });
                    listeners.notify(&Event::Storage { full: false });
                    listeners.end();
                })
            };
            // A late listener must at least see the end of the stream.
            let late = {
                let listeners = Arc::clone(&listeners);
                thread::spawn(move || collect_events(&mut listeners.listen()))
            };
            let full = |event: &Event| matches!(event, Event::Storage { full: true });
            let received: Vec<_> = collect_events(&mut stream).iter().map(full).collect();
            assert_eq!(received, [true, false]);
            assert!(late.join().unwrap().len() <= 2);
            producer.join().unwrap();
        });
    }

    /// Collects events until the stream ends.
    fn collect_events(stream: &mut EventStream) -> Vec<Event> {
        let sleeper = Arc::new(Sleeper::default());
        let waker = Waker::from(Arc::clone(&sleeper));
        let mut received = Vec::new();
        loop {
            match stream.as_mut().poll_next(&mut Context::from_waker(&waker)) {
                Poll::Ready(Some(event)) => received.push(event),
                Poll::Ready(None) => return received,
                Poll::Pending => {
                    let woken = sleeper.1.wait_while(lock(&sleeper.0), |woken| !*woken);
                    *woken.unwrap_or_else(PoisonError::into_inner) = false;
                }
            }
        }
    }
}
