//! Hooks with which the host handles panics and nondeterminism in replicated types or a database.
//!
//! The *host* is the node's runtime, which calls the state machine. A *replicated type* is a Rust
//! type of the application whose values the cluster stores. A *build* is a version of the program.

mod edit;
mod read_gate;

use std::error::Error;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

pub use edit::{Edit, Program};
pub use read_gate::{Applying, Read, ReadGate, Reading, RunningRead};
use serde::{Deserialize, Serialize};

use crate::{Frame, Position, RestoreError, TimelineId};

/// The maximum size in bytes, for each group, of the changed values that `Application::results`
/// encodes so that the next build of the program need not recompute them from the log.
pub const RESULTS_BYTES_MAX: usize = 64 << 10;

/// A state machine that runs code of the application.
pub trait Application {
    /// After a panic in `apply`, returns the step of the application that panicked.
    ///
    /// The machine must then still be able to restore a checkpoint, also an empty one.
    fn take_culprit(&mut self) -> Option<Culprit>;

    /// Makes the next batch leave out the [step](Step::Value) with this name.
    fn skip(&mut self, step: &str) {
        let _ = step;
    }

    /// Returns the review of the checkpoint that has just begun: whether it can be read back. If
    /// the review fails, the caller must not store this checkpoint, and must add its pairs to the
    /// next one.
    fn review(&mut self) -> Option<Review> {
        None
    }

    /// Passes the timeline of the checkpoint that the machine restores next. A wrapper's own reader
    /// may not forward [`CheckpointReader::timeline`](crate::CheckpointReader::timeline).
    fn restores_in(&mut self, timeline: TimelineId) {
        let _ = timeline;
    }

    /// Passes the log position of the checkpoint that the machine has just restored.
    fn restored_at(&mut self, position: Position) {
        let _ = position;
    }

    /// Passes the protocol version of that checkpoint.
    fn restored_under(&mut self, protocol: u8) {
        let _ = protocol;
    }

    /// Returns how each replicated type of this program differs from its values in the restored
    /// checkpoint. Only the types that are active in the checkpoint are listed.
    fn edits(&self) -> Vec<Edit> {
        Vec::new()
    }

    /// Returns a fingerprint of this program's replicated types, which changes when they change.
    fn program(&self) -> u64 {
        0
    }

    /// Returns the index of the last batch that has run application code since the restored
    /// checkpoint, or 0.
    fn last_step(&self) -> u64 {
        0
    }

    /// Encodes the values that have changed since the stored checkpoint at index `checkpoint`.
    ///
    /// A node without peers saves these *results* for the next build of the program, whose code
    /// might compute other values when it replays the log.
    ///
    /// Returns `(index, bytes)`, where `bytes` covers all changes after the log index `index`.
    /// Usually `index` is `checkpoint`. If the changed values exceed [`RESULTS_BYTES_MAX`], they
    /// are left out, and `index` moves past their changes.
    fn results(&mut self, checkpoint: u64) -> (u64, Vec<u8>) {
        (checkpoint, Vec::new())
    }

    /// Checks the values that an earlier build has saved with `results`, without adopting them.
    ///
    /// Returns how this program's types differ from those values, such as fields that it would
    /// drop. Fails if this program cannot decode the values.
    fn judge_results(&self, _values: &[u8]) -> Result<Vec<Edit>, RestoreError> {
        Ok(Vec::new())
    }

    /// Adopts the values that an earlier build has saved with `results`. They overwrite the state
    /// machine's values, which this program's code may have computed differently from the log.
    /// Fails if this program cannot decode them.
    fn take_results(&mut self, _values: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }

    /// Returns whether a start from the last checkpoint would run steps of the application again.
    fn would_replay(&self) -> bool {
        false
    }

    /// Returns whether a frame has a command for the application's code.
    fn is_command(&self, frame: &Frame) -> bool {
        let _ = frame;
        false
    }

    /// Names the steps that have run in these recent batches, in a noun phrase.
    fn steps_in(&self, batches: RangeInclusive<u64>) -> Option<String> {
        let _ = batches;
        None
    }

    /// Returns the gate that the application's reads must enter, if such reads can block `apply`.
    fn read_gate(&self) -> Option<Arc<ReadGate>> {
        None
    }
}

/// A part of a batch that runs code of the application. Nodes store this enum, and send it to their
/// peers.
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
    /// Describes the step in a noun phrase that names its replicated type and its namespace.
    pub description: String,
}

/// The result of checking a checkpoint: its digests, or the application's error if it cannot be
/// read back. The cell is set once all pairs of the checkpoint have been read.
pub type Review = Arc<OnceLock<Result<Digests, Box<dyn Error + Send + Sync>>>>;

/// Hashes of the application's state. Nodes compare them, but they are not part of the history
/// hash.
#[derive(Clone)]
pub struct Digests {
    /// Identifies the program that encoded the state. Digests are comparable only if this number is
    /// equal, because another program may encode the same state differently.
    pub program: u64,
    /// The digest of the whole state.
    pub total: u64,
    /// Lists the name and the digest of each part of the state, in order. The argument limits the
    /// number of parts.
    pub parts: Arc<ListParts>,
}

type ListParts = dyn Fn(usize) -> Vec<(String, u64)> + Send + Sync;

impl fmt::Debug for Digests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Digests").field("total", &self.total).finish_non_exhaustive()
    }
}
