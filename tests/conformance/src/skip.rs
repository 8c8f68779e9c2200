//! The notice of a test that cannot run on this machine.

use std::io::{self, Write as _};

/// Prints `SKIP` with the reason. `cargo test` would hide a `println!` of a test that passes.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let _ = writeln!(io::stderr(), "SKIP {}: {reason}", thread.name().unwrap_or_default());
}

/// Reports a case of a suite that does not apply to the implementation under test.
pub(crate) fn skip_case(case: &str, reason: &str) {
    skip(&format!("{case}: {reason}"));
}
