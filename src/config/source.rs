//! The text of a configuration, and locations in it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::origin::{Explained, Origin};

/// Settings that no longer exist. Their error points to `snapshot.bytes_per_second`.
const REMOVED_RATES: [&str; 2] =
    ["transport.quic.limits.bulk_bytes_per_second", "transport.tcp.limits.bulk_bytes_per_second"];

/// A configuration text, and its name for error messages.
#[derive(Clone, Debug)]
pub(super) struct SourceText {
    pub(super) name: String,
    pub(super) text: Arc<str>,
    /// The base for relative paths; `None` means the working directory.
    pub(super) directory: Option<PathBuf>,
}

impl SourceText {
    /// Records in `origins` where in the text each key of `table` is set, including nested keys.
    ///
    /// `path` is the dotted name of `table`, and empty for the root. Fails on a setting that no
    /// longer exists, and on an integer beyond `i64`.
    pub(super) fn note_origins(
        &self,
        path: &str,
        table: &DeTable<'_>,
        origins: &mut BTreeMap<String, Origin>,
    ) -> Result<(), ConfigError> {
        for (key, value) in table {
            let path = match path {
                "" => key.get_ref().to_string(),
                path => format!("{path}.{}", key.get_ref()),
            };
            if REMOVED_RATES.contains(&&*path) {
                let problem = format!("{path} no longer exists; set snapshot.bytes_per_second");
                return Err(self.problem(key.span(), problem));
            }
            match value.get_ref() {
                DeValue::Table(table) => self.note_origins(&path, table, origins)?,
                // The `toml` crate can parse integers beyond `i64`, but cannot serialize them.
                DeValue::Integer(number)
                    if i64::from_str_radix(number.as_str(), number.radix()).is_err() =>
                {
                    let problem = format!("{path} must be {} or less", i64::MAX);
                    return Err(self.problem(value.span(), problem));
                }
                _ => drop(origins.insert(path, self.origin(&key.span()))),
            }
        }
        Ok(())
    }

    /// Returns the name, span and contents of each table `[section.NAME]`.
    pub(super) fn plugged(&self, section: &str) -> Vec<(String, Range<usize>, DeTable<'_>)> {
        // The text was parsed when the configuration was read.
        let Ok(root) = DeTable::parse(&self.text) else { return Vec::new() };
        let section = root.into_inner().remove(section).map(Spanned::into_inner);
        let Some(DeValue::Table(section)) = section else { return Vec::new() };
        let tables = section.into_iter().filter_map(|(name, value)| match value.into_inner() {
            DeValue::Table(table) => Some((name.get_ref().to_string(), name.span(), table)),
            _ => None,
        });
        tables.collect()
    }

    /// Appends the keys of `table` and its nested tables to `lines`.
    pub(super) fn explain(&self, name: &str, table: DeTable<'_>, lines: &mut Vec<Explained>) {
        for (key, value) in table {
            let (key_span, value_span) = (key.span(), value.span());
            let key = format!("{name}.{}", key.into_inner());
            match value.into_inner() {
                DeValue::Table(table) => self.explain(&key, table, lines),
                _ => lines.push(Explained {
                    key,
                    value: self.text[value_span].to_string(),
                    origin: self.origin(&key_span),
                }),
            }
        }
    }

    fn origin(&self, span: &Range<usize>) -> Origin {
        Origin::File { file: self.name.clone(), line: self.line_column(span.start).0 }
    }

    pub(super) fn problem(&self, span: Range<usize>, problem: String) -> ConfigError {
        let (line, column) = self.line_column(span.start);
        let text = self.text.lines().nth(line - 1).unwrap_or_default();
        let width = self.text.get(span).map_or(1, |marked| {
            marked.lines().next().unwrap_or_default().chars().count().clamp(1, 80)
        });
        let margin = " ".repeat(line.to_string().len());
        let indent = " ".repeat(column - 1);
        let carets = "^".repeat(width);
        let excerpt = format!("{margin} |\n{line} | {text}\n{margin} | {indent}{carets}");
        ConfigError::Text { file: self.name.clone(), line, column, problem, excerpt }
    }

    /// Converts a byte offset to a line and a character column, both starting at 1.
    fn line_column(&self, at: usize) -> (usize, usize) {
        let before = self.text.get(..at).unwrap_or(&self.text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        (before.matches('\n').count() + 1, before[line_start..].chars().count() + 1)
    }
}
