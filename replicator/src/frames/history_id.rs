//! The id of the history in which a cursor is valid.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies the sequence of frames to which positions and cursors refer.
///
/// Every cluster counts its positions from the same start, so a [`Cursor`](crate::Cursor) does not
/// show which cluster it is from. Store this id beside it, and compare it with
/// [`Admin::history_id`](crate::Admin::history_id) before you subscribe again.
///
/// All nodes and clients of a cluster get the same id, also after restarts and a lossless driver
/// switch. A restore or a recovery changes it. So does a new start with empty data directories,
/// even with the same configuration and certificates. A plain copy of a data directory keeps it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HistoryId(#[serde(with = "serde_bytes")] [u8; 16]);

impl HistoryId {
    /// The id with these bytes.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }
}

/// Writes 32 hexadecimal digits. This form is stable, so a program may store it.
impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
