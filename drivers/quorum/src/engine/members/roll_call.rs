//! Finds out which validators vote now.
//!
//! A running process is not enough: its validator may have lost its disk or its key. Only a
//! validator that votes answers the query of a [read](crate::engine::reads), in every release.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::{Now, Output};
use quorate_replicator::NodeId;

use crate::engine::reads::ROLL_CALL;
use crate::engine::send;
use crate::engine::view::View;
use crate::message;

/// Minimum time between two queries.
const INTERVAL: Duration = Duration::from_millis(400);

/// How long an answer counts.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct RollCall {
    ask_at: Now,
    /// When each validator has last answered, and with which height.
    answers: BTreeMap<NodeId, (Now, u64)>,
}

impl RollCall {
    /// Asks the other validators, unless it has just done so.
    pub(super) fn ask(&mut self, view: &View, out: &mut Output) {
        if self.ask_at <= view.now {
            self.ask_at = view.now + INTERVAL;
            send::urgent(view.others(), message::read(&view.chain, ROLL_CALL), out);
        }
    }

    pub(super) fn record(&mut self, node: NodeId, height: u64, view: &View) {
        self.answers.insert(node, (view.now, height));
    }

    /// Returns the height of `node`, if it votes.
    pub(super) fn height_of(&self, node: NodeId, view: &View) -> Option<u64> {
        let (at, height) = self.answers.get(&node)?;
        (view.now < *at + ANSWER_AGE_MAX).then_some(*height)
    }
}
