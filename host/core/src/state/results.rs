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

/// The values of replicated types that commands have changed since the last checkpoint.
///
/// A node without peers saves them in a file. After a code change, the new build adopts them,
/// because its own replay of the log could compute other values. The format must not change.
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
    /// The batches in which this build may run application code again: a command, a timer or a
    /// migration. That is safe if the same build ran the batch before, or if `taken` replaces its
    /// values. Application code in any other batch up to `end` fails the replay.
    pub replayable: Range<Index>,
    /// The last index of the log at startup.
    pub end: Index,
}

impl Past {
    /// The advice for the operator if a replay with changed code could alter what acknowledged
    /// commands have done.
    pub const ADVICE: &str = "start the earlier program, and end it with `Node::close`. Or, to \
        apply the last commands again with the rules of this program, add the override \"replay\" \
        to the file CONSENT in the data directory";
}

/// Tracks what a node without peers has saved in its results file. That file has the values that
/// commands have computed since the last checkpoint, so that a code change cannot alter them.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// How to replay the log found at startup. `None` if the runtime stores no results.
    pub(crate) past: Option<Past>,
    /// The index of the stored checkpoint, or `None` if the node has peers and so records nothing.
    pub(crate) checkpoint: Option<Index>,
    /// The index of the last batch that ran application code, as of the last update of the file.
    /// The file needs another update when that index changes. `None` if there is no file.
    pub(crate) recorded: Option<Index>,
}
