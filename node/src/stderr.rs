//! Writes messages and the log to standard error.

use std::io::{self, IsTerminal as _, Write};
use std::time::SystemTime;

use tracing_subscriber::EnvFilter;

/// Sets up logging, by default for warnings only. A long-running process adds timestamps, as
/// [`eprint_dated`] does.
pub(crate) fn start_logging(verbose: u8, is_long_running: bool) {
    let default = match verbose {
        0 => "warn",
        1 => "quorate=info,warn",
        _ => "debug",
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let format = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    // Warnings stay short; verbose output includes the time and the module.
    match verbose {
        0 if is_long_running && !io::stderr().is_terminal() => format.with_target(false).init(),
        0 => format.without_time().with_target(false).init(),
        _ => format.init(),
    }
}

/// Writes a line to standard error in one call, because the processes of `quorate dev` share it.
/// The caller supplies the newline.
pub(crate) fn eprint_line(line: &str) {
    // A closed standard error is no reason to stop.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Writes a line to standard error, with a timestamp unless it goes to a terminal.
pub(crate) fn eprint_dated(line: &str) {
    if io::stderr().is_terminal() {
        eprint_line(line);
    } else {
        eprint_line(&format!("{} {line}", humantime::format_rfc3339_millis(SystemTime::now())));
    }
}
