//! Records which values a type skips while it is decoded.
//!
//! A thread-local does this, because a wrapper of the decoder would compile each type again.

use std::cell::Cell;
use std::collections::BTreeSet;

thread_local! {
    static IGNORED: Cell<Option<BTreeSet<usize>>> = const { Cell::new(None) };
}

/// Runs `decode`, and also returns the addresses of the outermost values that serde has ignored
/// meanwhile.
pub fn recording_ignored<T>(decode: impl FnOnce() -> T) -> (T, BTreeSet<usize>) {
    let outer = IGNORED.replace(Some(BTreeSet::new()));
    (decode(), IGNORED.replace(outer).unwrap_or_default())
}

/// Runs `skip`, which ignores the value at the start of `bytes`.
pub(super) fn skipping<T>(bytes: &[u8], skip: impl FnOnce() -> T) -> T {
    let (addresses, skipped) = (IGNORED.take(), skip());
    if let Some(mut addresses) = addresses {
        addresses.insert(bytes.as_ptr().addr());
        IGNORED.set(Some(addresses));
    }
    skipped
}
