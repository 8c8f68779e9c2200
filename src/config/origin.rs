//! The origin of a setting.

use std::fmt;

/// Where the value of a key comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The key was not set.
    Default,
    /// The configuration file.
    File {
        /// The file name, as the caller passed it.
        file: String,
        /// The line number, starting at 1.
        line: usize,
    },
    /// An environment variable.
    Environment {
        /// The name of the variable.
        variable: String,
    },
    /// A command-line flag.
    Flag {
        /// The flag as written, such as `--data-dir`.
        flag: String,
    },
    /// The application's code.
    Code,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { file, line } => write!(f, "file {file}:{line}"),
            Self::Environment { variable } => write!(f, "environment {variable}"),
            Self::Flag { flag } => write!(f, "flag {flag}"),
            Self::Code => f.write_str("code"),
        }
    }
}

/// A configuration key with its effective value and origin.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explained {
    /// Section and key, such as `node.data_dir`.
    pub key: String,
    /// The effective value, in TOML syntax.
    pub value: String,
    /// Where the value was set.
    pub origin: Origin,
}

/// Formats a value in TOML syntax. Handles only the types that settings use.
pub(super) fn format_value(value: &toml::Value) -> String {
    use toml::Value;
    match value {
        Value::Integer(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        Value::String(text) => format!("{text:?}"),
        Value::Array(values) => {
            format!("[{}]", values.iter().map(format_value).collect::<Vec<_>>().join(", "))
        }
        other => format!("{other:?}"),
    }
}
