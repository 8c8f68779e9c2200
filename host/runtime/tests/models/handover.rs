//! A subscriber gets each chunk once, in order and one at a time, and the end is reported.

use std::sync::Arc;

use async_trait::async_trait;
use quorate_host_core::{Chunk, SubscriptionEndReason, SubscriptionId};
use quorate_replicator::{
    Accepted, Bytes, Cursor, Frame, FrameId, GroupId, Handler, HandlerError, Position, Scope,
    SessionId, ShardKey, SubscriptionControl as _, SubscriptionEnd,
};
use tokio::sync::{mpsc, watch};

use crate::command::{Command, ForGroup};
use crate::inbox::Round;
use crate::runners::{DONE, explore_guests};
use crate::subscriber;
use crate::subscription_control::Control;
use crate::sync::{Mutex, thread};
use crate::waiters::SubscriptionEvent;

const CHUNKS: u64 = 3;

#[derive(Debug, Default)]
struct Seen(Mutex<Vec<u64>>);

#[async_trait]
impl Handler for Seen {
    async fn handle_with_cursor(
        &self,
        frames: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        // Let other threads run while the handler works.
        shuttle::future::yield_now().await;
        self.0.lock().unwrap().extend(frames.iter().map(|frame| frame.position.index));
        Ok(())
    }
}

fn position(index: u64) -> Position {
    Position { group: GroupId::new(0), epoch: 0, index, slot: 0 }
}

fn accepted(index: u64) -> Accepted {
    let id = FrameId { session: SessionId::new([1; 16]), serial: index };
    let shard = ShardKey::new("acme", "orders").unwrap();
    Accepted { position: position(index), frame: Frame::new(id, shard, vec![1]) }
}

/// Models the rounds: sends each chunk once the previous one is handled, and then the end.
fn deliver(
    events: mpsc::UnboundedSender<SubscriptionEvent>,
    id: SubscriptionId,
    delivered: Arc<Mutex<u64>>,
) -> impl FnMut(&mut Vec<Command>) -> Round {
    let send_next = move || {
        let mut delivered = delivered.lock().unwrap();
        let event = if *delivered < CHUNKS {
            *delivered += 1;
            let (frames, reached) = (vec![accepted(*delivered)], position(*delivered));
            SubscriptionEvent::Chunk(Chunk { subscription: id, frames, reached }, None)
        } else {
            SubscriptionEvent::Over(SubscriptionEndReason::Faulted { cause: "the end".to_owned() })
        };
        // The send fails if the task has ended.
        let _ = events.send(event);
    };
    send_next();
    move |commands| {
        for command in commands.drain(..) {
            match command {
                Command::Group(0, ForGroup::Handled(of)) if of == id => send_next(),
                Command::Group(0, ForGroup::Unsubscribe(of)) if of == id => return Round::Last,
                other => panic!("{other:?}"),
            }
        }
        DONE
    }
}

fn subscription(cancels: bool, closes: bool) {
    explore_guests(move |guests| {
        let inbox = guests.inbox(2);
        let (events, receiver) = mpsc::unbounded_channel();
        let control = Arc::new(Control::new(Scope::All, 0..1, Cursor::default(), Arc::default()));
        let seen = Arc::new(Seen::default());
        let (closing, closes_at) = watch::channel(false);
        let id = SubscriptionId(7);
        let delivered = Arc::new(Mutex::new(0));
        let engine = guests.run(&inbox, deliver(events, id, Arc::clone(&delivered)));
        let handler: Arc<dyn Handler> = Arc::clone(&seen) as Arc<dyn Handler>;
        let task = subscriber::run(
            vec![(0, id)],
            Arc::clone(&control),
            handler,
            receiver,
            Arc::clone(&inbox),
            closes_at,
            None,
        );
        let task = shuttle::future::spawn(task);
        let owner = {
            let control = Arc::clone(&control);
            thread::spawn(move || {
                if cancels {
                    control.cancel();
                }
                if closes {
                    closing.send_replace(true);
                }
                let end = shuttle::future::block_on(control.ended());
                (end, closing)
            })
        };
        shuttle::future::block_on(task).unwrap();
        let (end, _closing) = owner.join().unwrap();
        engine.join().unwrap();
        let delivered = *delivered.lock().unwrap();
        let seen = seen.0.lock().unwrap();
        assert!(seen.iter().copied().eq(1..=seen.len() as u64), "a gap, or twice: {seen:?}");
        let (cursor, whole) = match end {
            SubscriptionEnd::Cancelled { cursor } => (cursor, false),
            SubscriptionEnd::Faulted { cursor, cause } => {
                assert_eq!(cause, "the end");
                (cursor, true)
            }
            other => panic!("{other:?}"),
        };
        let reached = cursor.position(GroupId::new(0)).map_or(0, |reached| reached.index);
        // A cancelled handler may have finished its last chunk. The next subscription repeats it.
        assert!(reached <= seen.len() as u64 && seen.len() as u64 <= delivered.min(reached + 1));
        assert_eq!(control.cursor(), cursor);
        if whole {
            assert_eq!((reached, seen.len() as u64), (CHUNKS, CHUNKS));
        }
        assert!(whole || cancels || closes, "it ended by itself");
    });
}

#[test]
fn every_chunk_is_handled_once_and_the_end_is_reported() {
    subscription(false, false);
}

#[test]
fn a_subscription_that_is_cancelled_ends_where_its_cursor_says() {
    subscription(true, false);
}

#[test]
fn a_subscription_of_a_node_that_closes_ends_where_its_cursor_says() {
    subscription(false, true);
}
