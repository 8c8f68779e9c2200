//! A step that all members leave out, because it panics.

use quorate_replicator::Position;
use quorate_replicator::application::Step;
use serde::{Deserialize, Serialize};

/// The reason for which a skipped command is rejected. It is hashed, and must not change.
pub(super) const SKIPPED: &str = "an operator has skipped this command, because it panics";

/// Identifies a step of a batch, so that it can be skipped.
// A note stores the fields in this order, which must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    /// The position by which operators refer to the step. A deadline or a migration is not a frame,
    /// so it uses the highest possible slot.
    pub position: Position,
    pub(crate) step: Step,
}
