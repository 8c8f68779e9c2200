//! The paths of segments and spares. They are stored and must not change.

/// The directory that holds the segments.
pub const LOG_DIR: &str = "log";

pub(super) fn segment_name(segment: u32) -> String {
    format!("{LOG_DIR}/segment-{segment:010}")
}

pub(super) fn spare_name(number: u64) -> String {
    format!("{LOG_DIR}/spare-{number:010}")
}

/// The name of a spare until it is filled.
pub(super) fn temporary_name(number: u64) -> String {
    format!("{LOG_DIR}/spare-{number:010}.tmp")
}
