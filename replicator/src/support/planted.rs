//! The hook for the deliberate bugs of `tests/planted`.

/// Marks the site of a deliberate bug. Expands to nothing, except in the build of
/// `tests/planted/run`.
#[macro_export]
macro_rules! planted {
    ($($hook:tt)*) => {
        #[cfg(quorate_planted)]
        quorate_planted::hook!($($hook)*);
    };
}
