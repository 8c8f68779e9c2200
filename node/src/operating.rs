//! The commands that operate a running cluster.

pub(crate) mod access;
mod any_json;
pub(crate) mod member;
pub(crate) mod namespace;
pub(crate) mod namespace_args;
pub(crate) mod release;
pub(crate) mod release_args;
pub(crate) mod split;
#[allow(clippy::print_stdout, reason = "`--watch` clears the screen")]
pub(crate) mod status;
pub(crate) mod types;
