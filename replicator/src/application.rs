//! What the host needs to contain the mistakes of an application's types or database.

mod read_gate;

use std::fmt;
use std::sync::{Arc, OnceLock};

pub use read_gate::{Applying, Read, ReadGate, Reading, RunningRead};
use serde::{Deserialize, Serialize};

use crate::Position;

/// A state machine that runs code of the application.
pub trait Application {
    /// After a panic in `apply`, returns the step of the application that has raised it.
    ///
    /// The machine must then still be able to restore a checkpoint, also an empty one.
    fn take_culprit(&mut self) -> Option<Culprit>;

    /// Makes the next batch leave out the [step](Step::Value) with this name.
    fn skip(&mut self, step: &str) {
        let _ = step;
    }

    /// Returns the review of the checkpoint that has just begun. The caller must not store a
    /// checkpoint whose review has failed, and must add its pairs to the next one.
    fn review(&mut self) -> Option<Review> {
        None
    }

    /// Names the position of the checkpoint that the machine has just restored.
    fn restored_at(&mut self, position: Position) {
        let _ = position;
    }

    /// Returns the gate that the application's reads hold, if they block `apply`.
    fn read_gate(&self) -> Option<Arc<ReadGate>> {
        None
    }
}

/// A part of a batch that runs code of the application. It is stored, and sent to peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// The command in this slot.
    Frame(u32),
    /// The deadline or the migration of a value, under a name that the machine chooses.
    Value(String),
}

/// A step that has panicked.
#[derive(Clone, Debug)]
pub struct Culprit {
    /// The step.
    pub step: Step,
    /// A noun phrase with its type and its namespace.
    pub description: String,
}

/// The digests of a checkpoint, or why it cannot be read back. It is set once all pairs of the
/// checkpoint have been read.
pub type Review = Arc<OnceLock<Result<Digests, String>>>;

/// Hashes of the application's state. Nodes compare them, but they never enter the history.
#[derive(Clone)]
pub struct Digests {
    /// Nodes with another number may encode the same state differently.
    pub program: u64,
    /// The digest of the whole state.
    pub total: u64,
    /// Lists at most so many parts, in order, each with its name and its digest.
    pub parts: Arc<ListParts>,
}

type ListParts = dyn Fn(usize) -> Vec<(String, u64)> + Send + Sync;

impl fmt::Debug for Digests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Digests").field("total", &self.total).finish_non_exhaustive()
    }
}
