//! The `quorate` command as a library, which makes an application's binary that command.
//!
//! [`App`] is the entry point, and `docs/tutorial.md` the introduction. This crate re-exports the
//! other crates that an application needs, so it is the only dependency on quorate. It leaves the
//! choice of the allocator to the application.

// These macros would bypass the escaping in `output` and `stderr`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod access;
mod address;
mod app;
mod audit;
mod backup;
mod bench;
mod certs;
mod change_file;
mod cli;
mod cluster;
mod cluster_status;
mod command_list;
mod config_command;
mod definition;
mod dev;
mod dispatch;
mod driver_command;
mod elect;
mod escape;
mod events;
mod exit;
mod export;
mod founding;
mod hold;
mod http;
mod import;
mod init_cluster;
mod invocation;
mod job;
mod kill_leader;
mod kv;
mod lease;
mod lock;
mod lock_args;
mod lock_client;
mod lock_show;
mod machine;
mod manual;
mod member;
mod namespace;
mod namespace_args;
mod ndjson;
mod open;
#[cfg(any(test, feature = "opentelemetry"))]
mod otel_variables;
#[cfg(feature = "opentelemetry")]
mod otlp;
mod output;
mod output_file;
mod process_tree;
mod processes;
mod program;
mod progress;
mod proof;
mod recover;
mod rehearse;
mod restore;
mod runtime;
#[cfg(test)]
mod scripted;
mod serve;
mod signals;
mod split;
#[allow(clippy::print_stdout, reason = "`--watch` clears the screen")]
mod status;
mod stderr;
mod stored;
mod supervisor;
mod target;
mod tasks;
mod tolerance;
mod txn;
mod types;
mod validator;
mod verify;
mod voting_power;
mod watch;
mod watchdog;
mod within;

pub use app::App;
/// The parser of the command line, for [`App::commands`].
pub use clap;
pub use invocation::Invocation;
pub use quorate;
pub use quorate_backup;
#[cfg(feature = "http")]
pub use quorate_http;
