//! Programs that a machine may lack.

use std::env;

/// Returns whether `program` is on the `PATH`.
pub(crate) fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Prints `SKIP` and returns `true` if `program` is missing.
pub(crate) fn skips_without(program: &str) -> bool {
    let is_missing = !is_installed(program);
    if is_missing {
        quorate_conformance::skip(&format!("{program} is not installed"));
    }
    is_missing
}
