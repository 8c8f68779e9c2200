//! Multiplexes calls on one lane. Requests are sent in order; answers arrive in any order.
//!
//! Callers share one table with three tasks: one writes requests, one reads answers, and one fails
//! the calls that are overdue. A call has no task or timer of its own.
//!
//! A *lane* is a long-lived stream from the client to a node. Calls are numbered as they are
//! queued.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::ShardKey;
use quorate_transport_quic::{Lane, LaneReceiver, LaneSender};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::heights::Heights;
use crate::long_polls;
use crate::protocol::{EncodedRequest, Parts, Received, Request};

/// Bytes of requests per write. The rest stay queued, where their callers can still cancel them.
const WRITE_BYTES: usize = 1 << 20;

/// The timeout of a request whose answer no caller awaits.
const UNAWAITED_TIMEOUT: Duration = Duration::from_secs(10);

/// The client's end of a lane of calls.
#[derive(Debug)]
pub(crate) struct Calls {
    waiting: Arc<Waiting>,
    heights: Arc<Heights>,
}

/// Why a call got no answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// The request, of this size, does not fit into a message.
    TooLarge(usize),
    /// The connection ended before the request was written.
    NotSent,
    /// The connection ended. The node may have read the request.
    Lost,
    /// The call timed out. The node may have read the request.
    Deadline,
}

type Outcome = Result<Bytes, Unanswered>;

impl Calls {
    /// Spawns the lane's tasks on `tasks`. The lane works until one of them ends.
    pub(crate) fn start(lane: Lane, tasks: &mut JoinSet<String>) -> Self {
        let (sender, receiver) = lane.split();
        let waiting = Arc::new(Waiting::default());
        let heights = Arc::new(Heights::default());
        tasks.spawn(write(sender, Arc::clone(&waiting)));
        tasks.spawn(read(receiver, End(Arc::clone(&waiting)), Arc::clone(&heights)));
        tasks.spawn(expire(Arc::clone(&waiting)));
        Self { waiting, heights }
    }

    /// Returns the heights that the node has sent on this lane.
    pub(crate) fn heights(&self) -> &Heights {
        &self.heights
    }

    /// Sends a request, and waits for the answer.
    pub(crate) async fn ask(&self, request: &Request, deadline: Instant) -> Outcome {
        let within = deadline.saturating_duration_since(Instant::now());
        let encoded = EncodedRequest::new(within, request).map_err(Unanswered::TooLarge)?;
        let mut entry = self.waiting.add(encoded, deadline)?;
        entry.polled = long_polls::polled(request);
        entry.outcome().await
    }

    /// Sends a request whose answer no caller awaits.
    pub(crate) fn send(&self, request: &Request) {
        self.waiting.send(request);
    }
}

/// The calls that wait for their answers.
#[derive(Debug, Default)]
struct Waiting {
    table: Mutex<Table>,
    /// Wakes the writer when the first request is queued.
    queued: Notify,
    /// Wakes the timer when a call has the earliest deadline.
    sooner: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// By call number.
    calls: HashMap<u64, Pending>,
    next_number: u64,
    /// The requests from this number on are queued.
    next_to_write: u64,
    /// The number of calls answered since the last write.
    answered: u64,
    /// A lower bound on all deadlines. It is recomputed only when reached, so a call that is
    /// answered in time does not touch the timer.
    earliest: Option<Instant>,
    ended: bool,
}

#[derive(Debug)]
struct Pending {
    /// The request, until it is written. Cancelling the call drops it, so it uses neither memory
    /// nor bandwidth.
    message: Option<Bytes>,
    deadline: Instant,
    responder: oneshot::Sender<Outcome>,
}

impl Pending {
    fn finish(self, outcome: Outcome) {
        // The caller may just have cancelled the call.
        let _ = self.responder.send(outcome);
    }
}

impl Waiting {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Registers a call, and queues its request.
    fn add(&self, request: EncodedRequest, deadline: Instant) -> Result<Entry<'_>, Unanswered> {
        let (responder, receiver) = oneshot::channel();
        let mut table = self.lock();
        if table.ended {
            return Err(Unanswered::NotSent);
        }
        let number = table.next_number;
        table.next_number += 1;
        let message = Some(request.numbered(number));
        table.calls.insert(number, Pending { message, deadline, responder });
        let is_first = number == table.next_to_write;
        let is_earliest = table.earliest.is_none_or(|earliest| deadline < earliest);
        if is_earliest {
            table.earliest = Some(deadline);
        }
        drop(table);
        if is_earliest {
            self.sooner.notify_one();
        }
        if is_first {
            self.queued.notify_one();
        }
        Ok(Entry { waiting: self, number, receiver, is_finished: false, polled: None })
    }

    /// Queues a request that stays in the table until its answer or its deadline.
    fn send(&self, request: &Request) {
        if let Ok(request) = EncodedRequest::new(UNAWAITED_TIMEOUT, request)
            && let Ok(mut entry) = self.add(request, Instant::now() + UNAWAITED_TIMEOUT)
        {
            entry.is_finished = true;
        }
    }

    /// Lets the callers that were just answered queue their next requests, so that they share a
    /// packet. Only tasks that are ready anyway run first, and a lone caller is not delayed.
    async fn gather(&self) {
        let mut queued_before = 0;
        loop {
            let (queued, answered) = {
                let table = self.lock();
                (table.next_number - table.next_to_write, table.answered)
            };
            if queued >= answered || queued == queued_before {
                return;
            }
            queued_before = queued;
            tokio::task::yield_now().await;
        }
    }

    /// Takes the queued requests for one write, oldest first, until they reach `WRITE_BYTES`. The
    /// result is empty if none remain.
    fn take(&self) -> Vec<Bytes> {
        let table = &mut *self.lock();
        // This counts the answers since the last write, and a new write begins now.
        table.answered = 0;
        let mut bytes = 0;
        let mut messages = Vec::new();
        while table.next_to_write < table.next_number && bytes < WRITE_BYTES {
            // A call that was cancelled or has timed out is no longer in the table.
            if let Some(call) = table.calls.get_mut(&table.next_to_write) {
                let message = call.message.take().expect("a queued call has its request");
                bytes += message.len();
                messages.push(message);
            }
            table.next_to_write += 1;
        }
        messages
    }

    /// Delivers an answer, or drops it if the call was cancelled.
    fn answer(&self, number: u64, answer: Bytes) {
        let mut table = self.lock();
        let Some(call) = table.calls.remove(&number) else { return };
        table.answered += 1;
        drop(table);
        call.finish(Ok(answer));
    }

    /// Fails the overdue calls, and returns when to check again.
    fn expire(&self, now: Instant) -> Option<Instant> {
        let mut table = self.lock();
        if table.earliest.is_some_and(|earliest| earliest <= now) {
            for (_, call) in table.calls.extract_if(|_, call| call.deadline <= now) {
                call.finish(Err(Unanswered::Deadline));
            }
            table.earliest = table.calls.values().map(|call| call.deadline).min();
        }
        table.earliest
    }
}

/// A registered call. Dropping it cancels the call.
struct Entry<'a> {
    waiting: &'a Waiting,
    number: u64,
    receiver: oneshot::Receiver<Outcome>,
    is_finished: bool,
    /// The namespace of a long poll, which the node holds until it is cancelled there, too.
    polled: Option<&'a ShardKey>,
}

impl Entry<'_> {
    async fn outcome(mut self) -> Outcome {
        let outcome = (&mut self.receiver).await;
        self.is_finished = true;
        outcome.unwrap_or(Err(Unanswered::Lost))
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let call = self.waiting.lock().calls.remove(&self.number);
        if let Some(shard) = self.polled
            && call.is_some_and(|call| call.message.is_none())
        {
            self.waiting.send(&long_polls::cancellation(shard, self.number));
        }
    }
}

/// Fails all waiting calls when the reader task ends, for any reason.
struct End(Arc<Waiting>);

impl Drop for End {
    /// Marks the lane as ended, and fails every waiting call. The error says whether the node may
    /// have received the request (`Lost`) or not (`NotSent`).
    fn drop(&mut self) {
        let mut table = self.0.lock();
        table.ended = true;
        let mut calls = Vec::from_iter(std::mem::take(&mut table.calls));
        // Fail the calls in their original order, so that the callers retry in that order.
        calls.sort_unstable_by_key(|(number, _)| *number);
        for (_, call) in calls {
            let is_queued = call.message.is_some();
            call.finish(Err(if is_queued { Unanswered::NotSent } else { Unanswered::Lost }));
        }
    }
}

async fn write(mut lane: LaneSender, waiting: Arc<Waiting>) -> String {
    loop {
        waiting.queued.notified().await;
        waiting.gather().await;
        loop {
            let messages = waiting.take();
            if messages.is_empty() {
                break;
            }
            if let Err(error) = lane.send(messages).await {
                return error.to_string();
            }
        }
    }
}

async fn read(mut lane: LaneReceiver, end: End, heights: Arc<Heights>) -> String {
    let mut parts = Parts::default();
    loop {
        let message = match lane.next().await {
            Ok(Some(message)) => message,
            Ok(None) => return "the node ended the lane".into(),
            Err(error) => return error.to_string(),
        };
        match parts.push(message) {
            Ok(Received::Answer(number, answer)) => end.0.answer(number, answer),
            // Store the height before delivering the answers that refer to it.
            Ok(Received::Height(height)) => heights.add(*height),
            Ok(Received::Part) => {}
            Err(malformed) => return format!("cannot decode the answer: {malformed}"),
        }
    }
}

/// Fails each call at its deadline. Never returns.
async fn expire(waiting: Arc<Waiting>) -> String {
    loop {
        let sooner = waiting.sooner.notified();
        match waiting.expire(Instant::now()) {
            Some(earliest) => drop(tokio::time::timeout_at(earliest, sooner).await),
            None => sooner.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use quorate_shard::kv::ReadOptions;

    use super::*;
    use crate::protocol::read_request;

    const SECOND: Duration = Duration::from_secs(1);

    /// Registers a call with a request of at least `bytes`.
    fn add(waiting: &Waiting, bytes: usize, within: Duration) -> Entry<'_> {
        let (shard, key) = (ShardKey::new("acme", "orders").unwrap(), vec![7; bytes].into());
        let request = Request::Get { shard, key, options: ReadOptions::default() };
        let request = EncodedRequest::new(within, &request).unwrap();
        waiting.add(request, Instant::now() + within).unwrap()
    }

    /// Returns the call numbers of the next write.
    fn take(waiting: &Waiting) -> Vec<u64> {
        waiting.take().into_iter().map(|message| read_request(message).unwrap().0).collect()
    }

    #[test]
    fn cancelled_requests_are_not_written() {
        let waiting = Waiting::default();
        let calls = [1, 2, WRITE_BYTES, 1, 1].map(|bytes| add(&waiting, bytes, SECOND));
        let [_first, given_up, _large, late, _last] = calls;
        drop(given_up);
        assert_eq!(take(&waiting), [0, 2]);
        // Cancelled during the first write.
        drop(late);
        assert_eq!(take(&waiting), [4]);
        assert!(waiting.take().is_empty());
    }

    #[tokio::test]
    async fn only_written_requests_are_lost_with_the_lane() {
        let waiting = Arc::new(Waiting::default());
        let written = add(&waiting, 1, SECOND);
        assert_eq!(take(&waiting), [0]);
        let queued = add(&waiting, 1, SECOND);
        drop(End(Arc::clone(&waiting)));
        assert_eq!(written.outcome().await, Err(Unanswered::Lost));
        assert_eq!(queued.outcome().await, Err(Unanswered::NotSent));
        let late = EncodedRequest::new(SECOND, &Request::Taken).unwrap();
        assert_eq!(waiting.add(late, Instant::now()).err(), Some(Unanswered::NotSent));
    }

    #[tokio::test(start_paused = true)]
    async fn each_call_times_out_at_its_own_deadline() {
        let waiting = Arc::new(Waiting::default());
        tokio::spawn(expire(Arc::clone(&waiting)));
        let start = Instant::now();
        let long = add(&waiting, 1, 9 * SECOND);
        // The timer is set for the long call before the shorter ones arrive.
        tokio::task::yield_now().await;
        let (short, answered) = (add(&waiting, 1, 5 * SECOND), add(&waiting, 1, SECOND));
        waiting.answer(answered.number, "done".into());
        assert_eq!(answered.outcome().await, Ok("done".into()));
        for (call, seconds) in [(short, 5), (long, 9)] {
            assert_eq!(call.outcome().await, Err(Unanswered::Deadline));
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
        assert_eq!(add(&waiting, 1, SECOND).outcome().await, Err(Unanswered::Deadline));
    }

    #[test]
    fn writer_yields_only_while_answered_callers_return() {
        let waiting = Waiting::default();
        let answer = |callers: usize| {
            let calls: Vec<_> = (0..callers).map(|_| add(&waiting, 1, SECOND)).collect();
            take(&waiting).into_iter().for_each(|number| waiting.answer(number, Bytes::new()));
            drop(calls);
        };
        answer(1);
        let lone = add(&waiting, 1, SECOND);
        assert_eq!(waiting.gather().now_or_never(), Some(()));
        drop(lone);

        answer(3);
        let mut gathering = pin!(waiting.gather());
        let _first = add(&waiting, 1, SECOND);
        assert_eq!(gathering.as_mut().now_or_never(), None);
        let _second = add(&waiting, 1, SECOND);
        assert_eq!(gathering.as_mut().now_or_never(), None);
        assert_eq!(gathering.now_or_never(), Some(()), "the third caller has not returned");
    }
}
