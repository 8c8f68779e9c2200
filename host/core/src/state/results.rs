//! Lets the next build of a program keep the results of the steps that no checkpoint covers.
//!
//! No hash covers the values of types, and a single node has no peer that knows them. So it records
//! the changed values after each batch. Another build replays the log, and then takes these values
//! in place of its own.

use std::ops::Range;

use bytes::Bytes;
use quorate_driver_api::StateHash;
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

/// The values that the steps of a program have left. This is stored, so it must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Results {
    /// The last applied batch.
    pub index: Index,
    /// The results of the steps up to this index are missing. Either a checkpoint has them, or they
    /// were too large.
    pub base: Index,
    pub(super) history: StateHash,
    /// The values that have changed after `base`, in the encoding of the application.
    pub values: Bytes,
}

/// How this build may replay the log that it has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Past {
    /// The results of another build, which replace those of the replay.
    pub taken: Option<Results>,
    /// The batches whose steps it may run. Any other step fails the replay.
    pub replayable: Range<Index>,
    /// The last index of that log.
    pub end: Index,
}

impl Past {
    /// Tells the operator what to do if the results of another build cannot be kept.
    pub const ADVICE: &str = "start the earlier program, and end it with `Node::close`. Or, to \
        apply the last commands again with the rules of this program, add the override \"replay\" \
        to the file CONSENT in the data directory";
}

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// `None` unless the shell keeps results.
    pub(crate) past: Option<Past>,
    /// The index of the stored checkpoint, while the node is alone.
    pub(crate) checkpoint: Option<Index>,
    /// The last step whose results the shell has. `None` if it has none.
    pub(crate) recorded: Option<Index>,
}
