//! The `quorate` command with a consensus driver of its own, in `custom_driver/primary.rs`.
//!
//! ```sh
//! cargo run --example custom_driver -- dev --driver primary --nodes 3
//! cargo run --example custom_driver -- --connect quorate-dev/client/client.toml status
//! ```
//!
//! `tests/conformance/tests/suites/example.rs` runs the engine suite on the driver.

#[path = "custom_driver/primary.rs"]
mod primary;

use std::process::ExitCode;

use quorate_node::App;
use quorate_node::quorate::builtin;

fn main() -> ExitCode {
    App::new("custom_driver").drivers(builtin::drivers().with(primary::Primary)).run()
}
