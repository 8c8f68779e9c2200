//! The task of one subscription: it calls the handler and keeps the cursor.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use quorate_host_core::{SubscriptionEndReason, SubscriptionId};
use quorate_replicator::{
    Accepted, Cursor, Handler, Position, SubscriptionControl as _, SubscriptionEnd,
};
use tokio::sync::{mpsc, watch};

use crate::calls::routing::Departure;
use crate::calls::subscription_control::Control;
use crate::threads::command::{Command, ForGroup};
use crate::threads::inbox::Inbox;
use crate::threads::waiters::SubscriptionEvent;

/// Cleans up when a subscription ends, even if its handler panics or its runtime shuts down.
struct EndGuard {
    ids: Vec<(usize, SubscriptionId)>,
    control: Arc<Control>,
    handler: Option<Arc<dyn Handler>>,
    inbox: Arc<Inbox<Command>>,
    end: Option<SubscriptionEnd>,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        for (group, id) in self.ids.drain(..) {
            self.inbox.report_to_thread(Command::Group(group, ForGroup::Unsubscribe(id)));
        }
        // Drop the handler first: the owner may assume that it is gone once the end is reported.
        self.handler = None;
        let end = self.end.take().unwrap_or_else(|| {
            let error = match std::thread::panicking() {
                true => "the handler panicked",
                false => "the tokio runtime in which the node was opened has shut down",
            };
            SubscriptionEnd::Failed { cursor: self.control.cursor(), error: error.into() }
        });
        self.control.finish(end);
    }
}

/// Handles chunks until the subscription ends, then drops the handler.
pub(crate) fn run(
    ids: Vec<(usize, SubscriptionId)>,
    control: Arc<Control>,
    handler: Arc<dyn Handler>,
    events: mpsc::UnboundedReceiver<SubscriptionEvent>,
    inbox: Arc<Inbox<Command>>,
    closing: watch::Receiver<bool>,
    departure: Option<Departure>,
) -> impl Future<Output = ()> {
    // A runtime that has shut down drops the future without polling it.
    let guard = EndGuard { ids, control, handler: Some(handler), inbox, end: None };
    handle_chunks(guard, events, closing, departure)
}

async fn handle_chunks(
    mut guard: EndGuard,
    events: mpsc::UnboundedReceiver<SubscriptionEvent>,
    closing: watch::Receiver<bool>,
    departure: Option<Departure>,
) {
    let EndGuard { control, handler, inbox, .. } = &guard;
    let handler = handler.as_deref().expect("only the drop of the guard takes the handler");
    let (cancelled, given) = (control.cancelled.subscribe(), control.cursor());
    let mut task = Task { control, handler, inbox, events, cancelled, closing, given };
    let Err(end) = task.run(departure).await;
    guard.end = Some(task.last_call(end).await);
}

struct Task<'a> {
    control: &'a Control,
    handler: &'a dyn Handler,
    inbox: &'a Inbox<Command>,
    events: mpsc::UnboundedReceiver<SubscriptionEvent>,
    cancelled: watch::Receiver<bool>,
    closing: watch::Receiver<bool>,
    /// The cursor of the handler's last call. Only a call without frames updates all its groups,
    /// so that the cost of a chunk does not grow with their number.
    given: Cursor,
}

impl Task<'_> {
    async fn run(&mut self, departure: Option<Departure>) -> Result<Infallible, SubscriptionEnd> {
        let control = self.control;
        let departs = |frames: &[Accepted]| departure.as_ref()?.find(frames);
        self.call(&[], None).await?;
        if let Some((_, error)) = departs(&[]) {
            return Err(SubscriptionEnd::Failed { cursor: control.cursor(), error });
        }
        loop {
            match self.next_event().await? {
                SubscriptionEvent::Chunk(chunk, replies) => {
                    let (frames, replies) = (&chunk.frames, replies.as_deref());
                    if let Some((index, error)) = departs(frames) {
                        // The handler's cursor stays before the move, so that a restart hits this
                        // error again. Only the `SubscriptionEnd` that reports the move has a later
                        // cursor.
                        let count = frames.partition_point(|it| it.position.index < index);
                        if let frames @ [.., last] = &frames[..count] {
                            self.deliver(frames, replies.map(|it| &it[..count]), last.position)
                                .await?;
                        }
                        let mut cursor = control.cursor();
                        cursor.advance(Position { index, ..chunk.reached });
                        return Err(SubscriptionEnd::Failed { cursor, error });
                    }
                    self.deliver(frames, replies, chunk.reached).await?;
                    let group = chunk.reached.group.number() as usize;
                    self.inbox.report(Command::Group(group, ForGroup::Handled(chunk.subscription)));
                }
                SubscriptionEvent::Over(SubscriptionEndReason::Compacted { oldest, snapshot }) => {
                    return Err(SubscriptionEnd::Compacted {
                        cursor: control.cursor(),
                        oldest,
                        snapshot,
                    });
                }
                SubscriptionEvent::Over(SubscriptionEndReason::Faulted { cause }) => {
                    return Err(SubscriptionEnd::Faulted { cursor: control.cursor(), cause });
                }
            }
        }
    }

    /// Passes the final cursor to the handler, without frames, if the subscription was cancelled,
    /// as when the node closes. Returns `end`, or the handler's failure.
    ///
    /// The handler can then persist that cursor. It needs the newest one to resume after a switch
    /// of the consensus driver, which does not carry the old log over.
    async fn last_call(&mut self, end: SubscriptionEnd) -> SubscriptionEnd {
        let SubscriptionEnd::Cancelled { cursor } = &end else { return end };
        self.given = cursor.clone();
        self.call(&[], None).await.err().unwrap_or(end)
    }

    /// Waits for the next event, and passes the cursor to the handler whenever that is due.
    async fn next_event(&mut self) -> Result<SubscriptionEvent, SubscriptionEnd> {
        loop {
            let is_last = tokio::select! {
                biased;
                _ = self.cancelled.wait_for(|cancelled| *cancelled) => true,
                () = self.control.progress_due.notified() => false,
                next = self.events.recv() => match next {
                    Some(event) => return Ok(event),
                    None => true,
                },
                _ = self.closing.wait_for(|closing| *closing) => true,
            };
            let cursor = self.control.cursor();
            if is_last {
                return Err(SubscriptionEnd::Cancelled { cursor });
            }
            if cursor != self.given {
                self.given = cursor;
                self.call(&[], None).await?;
            }
            // After a slow call the cursor is due again, but frames must get their turn.
            if let Ok(event) = self.events.try_recv() {
                return Ok(event);
            }
        }
    }

    async fn deliver(
        &mut self,
        frames: &[Accepted],
        replies: Option<&[Bytes]>,
        reached: Position,
    ) -> Result<(), SubscriptionEnd> {
        self.given.advance(reached);
        self.call(frames, replies).await?;
        self.control.reached(reached);
        Ok(())
    }

    /// Calls the handler, unless the subscription is cancelled.
    async fn call(
        &mut self,
        frames: &[Accepted],
        replies: Option<&[Bytes]>,
    ) -> Result<(), SubscriptionEnd> {
        let handled = tokio::select! {
            biased;
            _ = self.cancelled.wait_for(|cancelled| *cancelled) => None,
            _ = self.closing.wait_for(|closing| *closing), if !frames.is_empty() => None,
            handled = self.handler.handle_with_cursor(frames, replies, &self.given) => Some(handled),
        };
        let cursor = || self.control.cursor();
        let handled = handled.ok_or_else(|| SubscriptionEnd::Cancelled { cursor: cursor() })?;
        handled
            .map_err(|error| SubscriptionEnd::Failed { cursor: cursor(), error: error.to_string() })
    }
}
