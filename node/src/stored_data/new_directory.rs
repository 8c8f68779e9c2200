//! Parses an argument that names a path to create, and refuses likely mistakes such as an
//! unexpanded `~`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use quorate_replicator::support::new_path;

pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| new_path::check(&path).map(|()| path))
}
