//! Helpers that the crates of quorate share. They are not part of the stable API.

mod backoff;
pub(crate) mod calendar_time;
pub mod frozen_text;
pub mod host_port;
mod in_flight;
pub mod key_file;
pub mod msgpack;
pub mod new_path;
pub mod own_disk;
mod panics;
mod planted;

pub use backoff::Backoff;
pub use in_flight::InFlight;
pub use panics::panic_message;
