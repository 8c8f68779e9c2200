//! The argument that names a directory to create.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use quorate_replicator::support::new_path;

pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| new_path::check(&path).map(|()| path))
}
