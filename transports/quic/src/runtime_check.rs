//! Checks that the caller's tokio runtime can run a network transport.

use std::panic::catch_unwind;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::NetworkError;

/// Checks that the calling thread is in a tokio runtime with timers and I/O.
///
/// tokio reveals disabled timers or I/O only by a panic. This function catches it, but the panic
/// hook still runs, and a program built with `panic = "abort"` ends.
///
/// # Errors
///
/// [`NetworkError::Runtime`] names the missing part.
pub fn check_runtime() -> Result<(), NetworkError> {
    let missing = |problem| Err(NetworkError::Runtime { problem });
    if Handle::try_current().is_err() {
        return missing("no tokio runtime is running");
    }
    if catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_err() {
        return missing("the tokio runtime has no timers");
    }
    #[cfg(unix)]
    if catch_unwind(|| drop(tokio::net::UnixDatagram::unbound())).is_err() {
        return missing("the tokio runtime has no I/O driver");
    }
    Ok(())
}
