//! The errors of a configuration.

use std::path::PathBuf;

use super::hint::hint;
use super::origin::Origin;

/// An error from loading or validating a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read configuration file {}: {problem}", .file.display())]
    File {
        /// The path of the file.
        file: PathBuf,
        /// The cause of the failure.
        problem: String,
    },
    /// The text is invalid at a known location.
    #[error("{file}:{line}:{column}: {problem}\n{excerpt}")]
    Text {
        /// The name of the file.
        file: String,
        /// The line number, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
        /// The problem and the expected input.
        problem: String,
        /// The source line, with the error underlined.
        excerpt: String,
    },
    /// A key has an invalid value.
    #[error("{key} = {value} ({origin}) {problem}")]
    Setting {
        /// Where the value was set.
        origin: Origin,
        /// The key, such as `node.id`.
        key: String,
        /// The invalid value.
        value: String,
        /// The problem and the expected value.
        problem: String,
    },
    /// An environment variable looks like a misspelt setting.
    #[error(
        "environment variable {variable} is unknown; {}",
        hint(.variable, .known).unwrap_or_default()
    )]
    UnknownVariable {
        /// The name of the variable.
        variable: String,
        /// The names of all supported variables.
        known: Vec<String>,
    },
}

quorate_replicator::into_error!(ConfigError, Invalid);
