//! The `quorate` command as a library, which makes an application's binary that command.
//!
//! [`App`] is the entry point, and `docs/tutorial.md` the introduction. This crate re-exports the
//! other crates that an application needs, so it is the only dependency on quorate. It leaves the
//! choice of the allocator to the application.

// These macros would bypass the escaping in `output` and `stderr`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod app;
mod cli;
mod dispatch;
mod duration_error;
mod effect_threads;
mod events;
mod exit;
mod help;
mod invocation;
mod keys;
mod locks;
mod machine;
mod mistakes;
mod nodes;
mod operating;
mod plug_ins;
mod process;
mod program;
mod quorum;
mod running;
mod setup;
mod stored_data;
mod tasks;
mod terminal;

pub use app::App;
/// The parser of the command line, for [`App::commands`].
pub use clap;
pub use invocation::Invocation;
pub use quorate;
pub use quorate_backup;
#[cfg(feature = "etcd")]
pub use quorate_etcd_gateway;
#[cfg(feature = "http")]
pub use quorate_http;

#[cfg(doctest)]
#[doc = include_str!("../../docs/cli.md")]
struct Manual;
