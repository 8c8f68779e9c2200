//! A subscriber that records the frames it receives, and stalls or fails on demand.

use async_trait::async_trait;
use parking_lot::Mutex;
use quorate_replicator::{
    Accepted, Bytes, Cursor, FrameId, FrameRole, Handler, HandlerError, Position,
};
use tokio::sync::watch;

use crate::eventually::eventually;

/// Records the mutations that it receives.
///
/// Frames that open or close sessions are ignored, because a driver may or may not deliver them.
#[derive(Debug, Default)]
pub(super) struct Collector {
    state: Mutex<State>,
    /// Calls wait while this is set.
    stalled: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    got: Vec<Accepted>,
    /// The cursor of the last call that has succeeded.
    cursor: Option<Cursor>,
    /// The call that reaches this many mutations fails.
    fail_at: Option<usize>,
    calls: u64,
    running: bool,
    broken: Option<&'static str>,
}

impl Collector {
    /// Creates a collector that fails the call which would bring its total to `count` mutations.
    pub(super) fn failing_at(count: usize) -> Self {
        let collector = Self::default();
        collector.state.lock().fail_at = Some(count);
        collector
    }

    pub(super) fn stall(&self, stalled: bool) {
        self.stalled.send_replace(stalled);
    }

    pub(super) fn count(&self) -> usize {
        self.state.lock().got.len()
    }

    pub(super) fn cursor(&self) -> Option<Cursor> {
        self.state.lock().cursor.clone()
    }

    pub(super) fn calls(&self) -> u64 {
        self.state.lock().calls
    }

    pub(super) fn positions(&self) -> Vec<(Position, FrameId)> {
        self.state
            .lock()
            .got
            .iter()
            .map(|accepted| (accepted.position, accepted.frame.id))
            .collect()
    }

    /// Waits for `count` mutations, checks them, and returns their positions and ids.
    pub(super) async fn wait(&self, case: &str, count: usize) -> Vec<(Position, FrameId)> {
        let clause = format!("{case}: every accepted frame in scope reaches the subscriber");
        eventually(&clause, || self.count() >= count).await;
        self.check(case);
        self.positions()
    }

    fn check(&self, case: &str) {
        let state = self.state.lock();
        if let Some(clause) = state.broken {
            panic!("{case}: {clause}");
        }
        for pair in state.got.windows(2) {
            let (before, after) = (&pair[0], &pair[1]);
            assert!(
                before.position < after.position || before.position.group != after.position.group,
                "{}: a subscriber receives each frame once, in the order of positions; {} at {} \
                 came after {} at {}",
                case,
                after.frame.id,
                after.position,
                before.frame.id,
                before.position
            );
        }
    }

    async fn collect(&self, batch: &[Accepted]) -> Result<(), HandlerError> {
        let _running = Running::begin(self);
        // The collector owns the sender, so waiting cannot fail.
        let _ = self.stalled.subscribe().wait_for(|stalled| !stalled).await;
        let mut state = self.state.lock();
        if batch.iter().any(|accepted| accepted.position.group != batch[0].position.group) {
            state.broken = Some("a handler's batch holds frames of one group");
        }
        let mutations: Vec<_> = batch
            .iter()
            .filter(|accepted| accepted.frame.role() == FrameRole::Mutation)
            .cloned()
            .collect();
        if state.fail_at.is_some_and(|count| state.got.len() + mutations.len() >= count) {
            // The subscription cases match this text, so it must not change.
            return Err(HandlerError::new("the collector failed on purpose"));
        }
        state.got.extend(mutations);
        Ok(())
    }
}

#[async_trait]
impl Handler for Collector {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        if batch.iter().any(|accepted| !cursor.covers(accepted.position)) {
            self.state.lock().broken = Some("a handler's cursor follows its batch");
        }
        if !batch.is_empty() {
            self.collect(batch).await?;
        }
        self.state.lock().cursor = Some(cursor.clone());
        Ok(())
    }
}

/// A guard that detects concurrent handler calls.
struct Running<'a>(&'a Collector);

impl<'a> Running<'a> {
    fn begin(collector: &'a Collector) -> Self {
        let mut state = collector.state.lock();
        state.calls += 1;
        if std::mem::replace(&mut state.running, true) {
            state.broken = Some("handler calls never overlap");
        }
        Self(collector)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.state.lock().running = false;
    }
}
