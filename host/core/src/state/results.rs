//! Preserves the results of acknowledged commands when a single node restarts with a new build.
//!
//! A restart replays the log after the last checkpoint, and changed code could compute other values
//! than before. Nothing would notice: no hash covers the values of replicated types, and a single
//! node has no peer to compare with. The node therefore records the changed values after each
//! batch. A new build replays the log, and then replaces its own values with the recorded ones.

use std::ops::Range;

use bytes::Bytes;
use quorate_driver_api::StateHash;
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

/// The values of replicated types that a build has computed since its last checkpoint. This is
/// stored, so its format must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Results {
    /// The last applied batch.
    pub index: Index,
    /// `values` omits the changes up to this index. Either a checkpoint has them, or they were too
    /// large to record.
    pub base: Index,
    /// The running hash of all outcomes up to `index`. A replay must reach the same hash before it
    /// adopts `values`.
    pub(super) history: StateHash,
    /// The values that have changed after `base`, in the encoding of the application.
    pub values: Bytes,
}

/// How this build may replay the log that it finds at startup, which another build may have
/// written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Past {
    /// The values that the previous build has recorded. They replace those that the replay
    /// computes.
    pub taken: Option<Results>,
    /// The batches whose steps (commands, deadlines and migrations) this build may run again. A
    /// step in any other batch fails the replay.
    pub replayable: Range<Index>,
    /// The last index of the log at startup.
    pub end: Index,
}

impl Past {
    /// The advice for the operator if the results of the previous build cannot be preserved.
    pub const ADVICE: &str = "start the earlier program, and end it with `Node::close`. Or, to \
        apply the last commands again with the rules of this program, add the override \"replay\" \
        to the file CONSENT in the data directory";
}

/// Tracks which results a single node has recorded.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// How to replay the log found at startup. `None` if the runtime stores no results.
    pub(crate) past: Option<Past>,
    /// The index of the stored checkpoint, or `None` if the node has peers and so records nothing.
    pub(crate) checkpoint: Option<Index>,
    /// The index of the last batch with a command or other application code whose results were
    /// passed to the runtime for storing. `None` if the runtime has no results.
    pub(crate) recorded: Option<Index>,
}
