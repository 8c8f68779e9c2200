//! Keeps the panic of one run from ending the others.

use quorate_host_core::catch_panic;
use quorate_sim::Violation;

/// Turns a panic of `run` into a violation, so that its seed is reported.
pub(crate) fn caught<T>(run: impl FnOnce() -> Result<T, Violation>) -> Result<T, Violation> {
    catch_panic(run).map_err(|panic| Violation { what: format!("a panic: {panic}") })?
}
