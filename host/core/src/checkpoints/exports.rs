//! Decides which checkpoints of a [database](crate::database) export its content.
//!
//! An export reads the whole database and takes as much disk space, so it is made on demand:
//!
//! - The engine wants to send a checkpoint that is only a position. The send waits for an export,
//!   and then fails, so that the engine asks for the newer checkpoint.
//! - The engine wants a seal. Nodes can compare only checkpoints at the same index, so the next
//!   regular checkpoint exports.
//! - A backup begins.

use std::time::Duration;

use quorate_driver_api::{Input, Now};
use quorate_replicator::{AdminError, NodeId};
use quorate_storage::Index;

use crate::calls::completion::{Completion, ResponderId};

/// How long an export stays if no other checkpoint replaces it. A transfer keeps its own copy open.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The pause after a failed export, which may have filled the disk until it failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Exports {
    /// The index of the newest checkpoint if it is an export, and when to replace it.
    stored: Option<(Index, Now)>,
    /// Whether the running checkpoint is an export.
    is_running: bool,
    /// Whether the next regular checkpoint exports.
    is_wanted: bool,
    /// The nodes whose snapshot waits for an export.
    receivers: Vec<NodeId>,
    backups: Vec<ResponderId>,
    /// Why the last export failed, and until when no other begins.
    failure: Option<(String, Now)>,
}

impl Exports {
    /// Returns the index of the newest checkpoint, if it is an export.
    pub(crate) fn stored(&self) -> Option<Index> {
        self.stored.map(|(index, _)| index)
    }

    pub(crate) const fn want(&mut self) {
        self.is_wanted = true;
    }

    pub(crate) fn receivers(&self) -> &[NodeId] {
        &self.receivers
    }

    pub(crate) fn add_receiver(&mut self, node: NodeId) {
        if !self.receivers.contains(&node) {
            self.receivers.push(node);
        }
    }

    pub(crate) fn add_backup(&mut self, responder: ResponderId) {
        self.backups.push(responder);
    }

    /// Returns what the snapshot for `node` waits for, if it waits.
    pub(crate) fn note_on(&self, node: NodeId) -> Option<String> {
        self.receivers.contains(&node).then(|| match &self.failure {
            Some((cause, _)) => format!("needs a snapshot, but the last attempt failed: {cause}"),
            None => "waits until the database has written a snapshot".into(),
        })
    }

    /// Returns when a checkpoint must begin for the sake of exports, unless one is running.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        if self.receivers.is_empty() && self.backups.is_empty() {
            return self.stored.map(|(_, until)| until);
        }
        Some(self.paused_until())
    }

    pub(crate) fn paused_until(&self) -> Now {
        self.failure.as_ref().map_or(Now::ZERO, |(_, until)| *until)
    }

    /// Records that a checkpoint begins, and returns whether it exports. `is_sealed` is whether the
    /// engine waits for its seal.
    pub(crate) fn begin(&mut self, now: Now, is_sealed: bool) -> bool {
        let is_awaited = is_sealed || !self.receivers.is_empty() || !self.backups.is_empty();
        // Once the stored export has expired, this checkpoint removes it. An earlier request for a
        // seal does not cause another export.
        let is_expired = self.stored.is_some_and(|(_, until)| until <= now);
        let is_wanted = std::mem::take(&mut self.is_wanted) && !is_expired;
        self.is_running = (is_awaited || is_wanted) && self.paused_until() <= now;
        self.is_running
    }

    /// Records that the running checkpoint will hold only its position.
    pub(crate) fn fail(&mut self, now: Now, cause: String, completed: &mut Vec<Completion>) {
        self.end(&AdminError::Unfinished { reason: cause.clone() }, completed);
        (self.is_running, self.failure) = (false, Some((cause, now + RETRY_AFTER)));
    }

    /// Records that the running checkpoint is stored. Returns the inputs for the engine.
    pub(crate) fn finish(
        &mut self,
        now: Now,
        index: Index,
        completed: &mut Vec<Completion>,
    ) -> Vec<Input> {
        self.stored = std::mem::take(&mut self.is_running).then_some((index, now + KEPT_FOR));
        if self.stored.is_none() {
            return Vec::new();
        }
        self.failure = None;
        completed.extend(self.backups.drain(..).map(|to| Completion::Admin(to, Ok(()))));
        self.receivers.drain(..).map(|to| Input::SnapshotSent { to, arrived: false }).collect()
    }

    /// Records that the database has installed the export at `index`, which can go at once.
    pub(crate) const fn installed(&mut self, now: Now, index: Index) {
        (self.stored, self.is_running) = (Some((index, now)), false);
    }

    /// Fails the backups that wait.
    pub(crate) fn end(&mut self, error: &AdminError, completed: &mut Vec<Completion>) {
        completed
            .extend(self.backups.drain(..).map(|to| Completion::Admin(to, Err(error.clone()))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_is_made_on_demand_and_expires() {
        let (mut exports, now, completed) = (Exports::default(), Now::ZERO, &mut Vec::new());
        assert!(exports.wake_at().is_none() && !exports.begin(now, false));
        exports.add_receiver(NodeId::new(2));
        assert!(exports.finish(now, 5, completed).is_empty(), "that checkpoint was a position");

        assert!(exports.wake_at() == Some(now) && exports.begin(now, false));
        let inputs = exports.finish(now, 6, completed);
        assert!(matches!(inputs[..], [Input::SnapshotSent { arrived: false, .. }]));
        assert_eq!((exports.stored(), exports.wake_at()), (Some(6), Some(KEPT_FOR)));

        exports.want();
        assert!(!exports.begin(KEPT_FOR, false));
        exports.finish(KEPT_FOR, 6, completed);
        assert_eq!((exports.stored(), exports.wake_at()), (None, None));
    }

    #[test]
    fn failed_export_fails_backups_and_is_repeated_for_receivers_after_a_pause() {
        let (mut exports, now, completed) = (Exports::default(), Now::ZERO, &mut Vec::new());
        exports.add_receiver(NodeId::new(2));
        exports.add_backup(ResponderId(1));
        assert!(exports.begin(now, false));
        exports.fail(now, "no room".into(), completed);
        assert!(exports.finish(now, 5, completed).is_empty());
        assert!(matches!(completed[..], [Completion::Admin(_, Err(_))]));
        assert!(exports.note_on(NodeId::new(2)).unwrap().contains("no room"));
        assert!(!exports.begin(now, true));
        assert!(exports.wake_at() == Some(RETRY_AFTER) && exports.begin(RETRY_AFTER, false));
    }
}
