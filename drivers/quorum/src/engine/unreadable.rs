//! The error for a data directory that this driver cannot use.

/// Returns the error message for stored data that this driver did not write.
pub(super) fn unreadable(what: &str) -> String {
    format!(
        "the {what} was not written by this driver with this genesis; check whether the data \
         directory was used with another driver or genesis"
    )
}
