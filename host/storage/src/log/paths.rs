//! The paths of segments and spares. They are stored and must not change.

use crate::layout::{LOG_DIR, SEGMENT_PREFIX};

pub(super) fn segment_name(segment: u32) -> String {
    format!("{LOG_DIR}/{SEGMENT_PREFIX}{segment:010}")
}

pub(super) fn spare_name(number: u64) -> String {
    format!("{LOG_DIR}/spare-{number:010}")
}

/// The name of a spare until it is filled.
pub(super) fn temporary_name(number: u64) -> String {
    format!("{LOG_DIR}/spare-{number:010}.tmp")
}
