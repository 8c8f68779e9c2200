//! Parses an argument that names a path to create, and refuses likely mistakes such as an
//! unexpanded `~`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use quorate_replicator::support::new_path;

/// Returns a clap parser for a path to create. It refuses paths such as `~/data`, `$DATA` and
/// `nas:/backups`, which would silently become directories below the working directory.
pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| new_path::check(&path).map(|()| path))
}
