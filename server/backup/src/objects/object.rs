//! An entry of a listing.

use std::time::SystemTime;

/// An object in a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// The name within the folder.
    pub name: String,
    /// The size.
    pub bytes: u64,
    /// When the object was written, by the clock of the store.
    pub modified: SystemTime,
}
