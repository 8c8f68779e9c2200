//! The hook for the deliberate bugs of `sim/planted`.

/// The same as `quorate_replicator::planted`, which this crate does not depend on.
macro_rules! planted {
    ($($hook:tt)*) => {
        #[cfg(quorate_planted)]
        quorate_planted::hook!($($hook)*);
    };
}
