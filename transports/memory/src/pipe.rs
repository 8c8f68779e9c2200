//! The in-flight messages of one channel from one node to another.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{Channel, Inbound, NodeId, SendError};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::counters::Counters;
use crate::link::{Fate, Link, LinkFaults};

/// A bounded queue ordered by arrival time. The sender fills it, and one receiver task drains it.
#[derive(Debug)]
pub(crate) struct Pipe {
    from: NodeId,
    channel: Channel,
    /// The origin of the arrival times in the queue.
    start: Instant,
    messages_max: usize,
    bytes_max: usize,
    // Held only for a few queue operations, and never across an await.
    state: Mutex<PipeState>,
    /// Wakes the receiver task when the head of the queue changes.
    filled: Notify,
}

#[derive(Debug)]
struct PipeState {
    /// Whether newly sent messages can be delivered.
    open: bool,
    link: Link,
    faults: LinkFaults,
    /// Ordered by arrival time, then by send order.
    queue: VecDeque<(Duration, Bytes)>,
    /// This count and `bytes` cover the queue plus the message being delivered.
    messages: usize,
    bytes: usize,
    counters: Counters,
}

/// The result of polling the head of the queue.
enum Head {
    Message(Bytes),
    At(Instant),
    Empty,
}

impl Pipe {
    pub(crate) fn new(
        from: NodeId,
        channel: Channel,
        link: Link,
        faults: LinkFaults,
        start: Instant,
        config: &crate::HubConfig,
    ) -> Self {
        let state = PipeState {
            open: false,
            link,
            faults,
            queue: VecDeque::new(),
            messages: 0,
            bytes: 0,
            counters: Counters::default(),
        };
        Self {
            from,
            channel,
            start,
            messages_max: config.queue_messages_max,
            bytes_max: config.queue_bytes_max,
            state: Mutex::new(state),
            filled: Notify::new(),
        }
    }

    /// Queues a message, subject to the link's faults. Its delay begins at the present time of
    /// `runtime`.
    pub(crate) fn send(&self, message: Bytes, runtime: &Handle) -> Result<(), SendError> {
        let wake = {
            let mut guard = self.lock();
            let state = &mut *guard;
            let full = state.messages >= self.messages_max
                || (state.messages > 0 && state.bytes + message.len() > self.bytes_max);
            if full {
                state.counters.refused += 1;
                return Err(SendError::QueueFull);
            }
            state.counters.sent += 1;
            if !state.open {
                state.counters.lost += 1;
                return Ok(());
            }
            let fate = if state.faults.is_none() {
                Fate::Once(state.link.at_once())
            } else {
                // Outside of the runtime, as on an engine thread, tokio reads the machine's clock.
                let _context = runtime.enter();
                state.link.fate(&state.faults, self.start.elapsed())
            };
            match fate {
                Fate::Lost => {
                    state.counters.lost += 1;
                    false
                }
                Fate::Once(at) => state.enqueue(at, message),
                Fate::Twice(at, again) => {
                    let wake = state.enqueue(at, message.clone());
                    if state.messages < self.messages_max {
                        state.counters.duplicated += 1;
                        state.enqueue(again, message);
                    }
                    wake
                }
            }
        };
        if wake {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Delivers arriving messages to `inbound` until the task is aborted.
    pub(crate) async fn deliver(self: Arc<Self>, inbound: Arc<dyn Inbound>) {
        loop {
            match self.head() {
                Head::Message(message) => {
                    let mut guard =
                        DeliveryGuard { pipe: &self, bytes: message.len(), delivered: false };
                    inbound.message(self.from, self.channel, message).await;
                    guard.delivered = true;
                    drop(guard);
                    // Yield periodically, so that an always-ready receiver does not starve other
                    // tasks.
                    tokio::task::coop::consume_budget().await;
                }
                Head::At(moment) => tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(moment) => {}
                    () = self.filled.notified() => {}
                },
                Head::Empty => self.filled.notified().await,
            }
        }
    }

    /// Opens or closes the pipe. Closing drops queued messages, but not the one being delivered.
    pub(crate) fn set_open(&self, open: bool) {
        let mut guard = self.lock();
        let state = &mut *guard;
        state.open = open;
        if !open {
            state.link.clear();
            let lost = std::mem::take(&mut state.queue);
            state.messages -= lost.len();
            state.bytes -= lost.iter().map(|(_, message)| message.len()).sum::<usize>();
            state.counters.lost += lost.len() as u64;
        }
    }

    /// Replaces the fault settings. Messages already in flight are unaffected.
    pub(crate) fn set_faults(&self, faults: LinkFaults) {
        self.lock().faults = faults;
    }

    pub(crate) fn counters(&self) -> Counters {
        let state = self.lock();
        Counters { under_way: state.messages as u64, ..state.counters }
    }

    fn head(&self) -> Head {
        let mut state = self.lock();
        let Some((at, _)) = state.queue.front() else { return Head::Empty };
        // Read the clock only for delayed messages.
        if !at.is_zero() && *at > self.start.elapsed() {
            return Head::At(self.start + *at);
        }
        let (_, message) = state.queue.pop_front().expect("the queue has a head");
        Head::Message(message)
    }

    fn lock(&self) -> MutexGuard<'_, PipeState> {
        self.state.lock()
    }
}

impl PipeState {
    /// Inserts a message, and returns whether it became the head of the queue.
    fn enqueue(&mut self, at: Duration, message: Bytes) -> bool {
        self.messages += 1;
        self.bytes += message.len();
        let position = match self.queue.back() {
            Some((last, _)) if *last > at => self.queue.partition_point(|(other, _)| *other <= at),
            _ => self.queue.len(),
        };
        self.queue.insert(position, (at, message));
        position == 0
    }
}

/// A guard for the message being delivered. Dropping it updates the counters, even on cancellation.
struct DeliveryGuard<'a> {
    pipe: &'a Pipe,
    bytes: usize,
    delivered: bool,
}

impl Drop for DeliveryGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.pipe.lock();
        state.messages -= 1;
        state.bytes -= self.bytes;
        if self.delivered {
            state.counters.delivered += 1;
        } else {
            state.counters.lost += 1;
        }
    }
}
