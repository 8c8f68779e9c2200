//! Valid object names. None of them leads out of the store, on any file system or server.

/// File systems allow 255 bytes.
const SEGMENT_BYTES_MAX: usize = 200;

pub(crate) fn is_valid(name: &str) -> bool {
    name.split('/').all(|segment| {
        (1..=SEGMENT_BYTES_MAX).contains(&segment.len())
            && !segment.starts_with('.')
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    })
}
