//! How much work the searching tests do.

/// Selects a value by the variable `QUORATE_TEST_BUDGET`: `quick` (the default), `full` or `long`.
///
/// # Panics
///
/// If the variable has another value, so that a typo cannot shorten a search unnoticed.
pub fn budget<T>(quick: T, full: T, long: T) -> T {
    match std::env::var("QUORATE_TEST_BUDGET").unwrap_or_default().as_str() {
        "" | "quick" => quick,
        "full" => full,
        "long" => long,
        other => panic!("unknown QUORATE_TEST_BUDGET `{other}`; expected quick, full or long"),
    }
}
