//! A handler that stores each frame together with its cursor, as the manual advises.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{
    Accepted, Cursor, GroupId, Handler, HandlerError, Position, Replicator, Scope, SubscribeError,
    Subscription, SubscriptionEnd,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::violation::{Checked, violation};

/// Returns a payload that begins with `number`, and repeats its last byte.
pub(super) fn payload(number: u64, padding: usize) -> Vec<u8> {
    [&number.to_be_bytes()[..], &vec![number as u8; padding]].concat()
}

fn number_of(payload: &[u8]) -> Option<u64> {
    let (number, padding) = payload.split_first_chunk::<8>()?;
    padding.iter().all(|it| *it == number[7]).then(|| u64::from_be_bytes(*number))
}

#[derive(Clone, Debug, Default)]
pub(super) struct Store {
    pub(super) cursor: Cursor,
    /// The index, the slot and the number of each frame, in the order of the calls.
    frames: BTreeMap<GroupId, Vec<(u64, u32, u64)>>,
}

impl Store {
    /// Checks that the frames are in order, that none is repeated, and that all `accepted` are
    /// there.
    pub(super) fn check(&self, accepted: &BTreeMap<u64, Position>) -> Checked {
        let mut places = BTreeMap::new();
        for (group, frames) in &self.frames {
            if !frames.is_sorted_by(|a, b| (a.0, a.1) < (b.0, b.1)) {
                return violation(format!("has a frame of {group} twice, or out of order"));
            }
            for (index, slot, number) in frames {
                if places.insert(*number, (*group, *index, *slot)).is_some() {
                    return violation(format!("has frame {number} at two positions"));
                }
            }
        }
        let is_missing = |(number, at): &(&u64, &Position)| {
            places.get(*number) != Some(&(at.group, at.index, at.slot))
        };
        match accepted.iter().find(is_missing) {
            Some((number, at)) => violation(format!("lacks frame {number}, accepted at {at}")),
            None => Ok(()),
        }
    }

    /// Returns whether both stores have the same frames, as far as both go.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        self.frames.iter().all(|(group, ours)| {
            let theirs = other.frames.get(group).map_or(&[][..], Vec::as_slice);
            ours.starts_with(theirs) || theirs.starts_with(ours)
        })
    }

    fn is_behind(&self, copy: &Self) -> bool {
        let place = |it: Position| (it.index, it.slot);
        copy.cursor
            .positions()
            .any(|it| self.cursor.position(it.group).map(place) < Some(place(it)))
    }
}

#[derive(Debug, Default)]
struct Inner {
    store: Store,
    is_slow: bool,
    /// Whether the store may have frames of a history that a restore has ended.
    is_doubted: bool,
}

#[derive(Debug)]
struct Shared {
    inner: Mutex<Inner>,
    is_stalled: watch::Sender<bool>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

#[async_trait]
impl Handler for Shared {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        if !batch.is_empty() {
            let _ = self.is_stalled.subscribe().wait_for(|it| !it).await;
            if self.lock().is_slow {
                sleep(Duration::from_millis(300)).await;
            }
        }
        let store = &mut self.lock().store;
        for Accepted { position, frame } in batch {
            let number = number_of(&frame.payload).filter(|_| cursor.covers(*position));
            let number = number.ok_or_else(|| HandlerError::new(format!("{position} is wrong")))?;
            let frames = store.frames.entry(position.group).or_default();
            frames.push((position.index, position.slot, number));
        }
        store.cursor = cursor.clone();
        Ok(())
    }
}

/// The handler of one node. Its store survives the node.
pub(super) struct View {
    shared: Arc<Shared>,
    subscription: Option<Subscription>,
}

impl View {
    pub(super) fn new(store: Store) -> Self {
        let inner = Mutex::new(Inner { store, ..Inner::default() });
        let shared = Shared { inner, is_stalled: watch::Sender::new(false) };
        Self { shared: Arc::new(shared), subscription: None }
    }

    pub(super) fn store(&self) -> Store {
        self.shared.lock().store.clone()
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.shared.is_stalled.send_replace(is_stalled);
    }

    pub(super) fn set_slow(&self, is_slow: bool) {
        self.shared.lock().is_slow = is_slow;
    }

    pub(super) fn is_doubted(&self) -> bool {
        self.shared.lock().is_doubted
    }

    pub(super) fn doubt(&self) {
        self.shared.lock().is_doubted = true;
    }

    pub(super) fn forget_subscription(&mut self) {
        self.subscription = None;
    }

    pub(super) async fn has_handled(&self, position: Position) -> bool {
        let Some(subscription) = &self.subscription else { return false };
        timeout(Duration::from_secs(5), subscription.wait_handled(position)).await == Ok(Ok(()))
    }

    /// Subscribes unless a subscription runs. Returns whether the handler had to load `copy`.
    pub(super) async fn follow(&mut self, node: &dyn Replicator, copy: &Store) -> Checked<bool> {
        if let Some(subscription) = &self.subscription {
            match timeout(Duration::ZERO, subscription.ended()).await {
                Err(_) => return Ok(false),
                Ok(SubscriptionEnd::Compacted { .. }) => return self.load(copy).map(|()| true),
                Ok(end) => return violation(format!("a subscription has ended: {end}")),
            }
        }
        let cursor = self.shared.lock().store.cursor.clone();
        match node.subscribe(Scope::All, cursor, Arc::clone(&self.shared) as _).await {
            Ok(subscription) => {
                self.subscription = Some(subscription);
                self.shared.lock().is_doubted = false;
            }
            Err(SubscribeError::Compacted { .. }) => return self.load(copy).map(|()| true),
            Err(SubscribeError::Unreachable { .. }) => {}
            Err(error) => return violation(format!("a handler cannot subscribe: {error}")),
        }
        Ok(false)
    }

    fn load(&mut self, copy: &Store) -> Checked {
        let mut inner = self.shared.lock();
        if !std::mem::take(&mut inner.is_doubted) && !inner.store.is_behind(copy) {
            let (cursor, released) = (&inner.store.cursor, &copy.cursor);
            return violation(format!("frames {cursor} are lost; the release was {released}"));
        }
        (inner.store, self.subscription) = (copy.clone(), None);
        Ok(())
    }
}
