//! What commands write: results, messages and progress.

pub(crate) mod escape;
pub(crate) mod output;
pub(crate) mod output_file;
pub(crate) mod progress;
pub(crate) mod stderr;
