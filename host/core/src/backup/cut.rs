//! The instant at which a backup ends.

use quorate_driver_api::StateHash;
use quorate_replicator::{LogTime, Position, Timeline};
use quorate_storage::Entry;

/// Where a group stands between two turns.
#[derive(Debug)]
pub struct Cut {
    /// The timeline of the group.
    pub timeline: Timeline,
    pub(crate) position: Position,
    pub(crate) history: StateHash,
    /// The estimate of log time, which is later than the last batch in an idle group.
    pub(crate) log_time: LogTime,
    /// The newest decided entries. The log may still return other candidates in their place.
    pub(crate) recent: Vec<Entry>,
}
