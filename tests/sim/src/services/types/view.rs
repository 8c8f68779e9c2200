//! Everything that can be seen of a replicated value.
//!
//! The encoding lacks the fields that serde skips, so a view also has the `Debug` form. That form
//! lists a hash table in any order, so its lines are compared in any order.

use std::collections::BTreeSet;
use std::fmt::Debug;

use quorate_replicator::LogTime;
use quorate_shard::state::{Replicated, wire};

/// The indentation of one level in the `Debug` form.
const INDENT: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct View {
    /// The canonical encoding, or why there is none.
    pub(crate) encoded: Result<Vec<u8>, String>,
    pub(crate) deadline: Option<LogTime>,
    text: String,
}

impl View {
    pub(crate) fn of<T: Replicated + Debug>(value: &T) -> Self {
        let encoded = wire::Encoding::Marked.encode(value).map_err(|error| error.to_string());
        let deadline = value.next_deadline();
        Self { encoded, deadline, text: without_signs_of_zero(&format!("{value:#?}")) }
    }

    /// Returns the lines of the `Debug` form, sorted.
    pub(crate) fn lines(&self) -> Vec<&str> {
        let mut lines: Vec<_> = self.text.lines().collect();
        lines.sort_unstable();
        lines
    }

    /// Returns a clause that names a field in which the views of `owner` and `peer` differ.
    pub(crate) fn difference(&self, owner: &str, other: &Self, peer: &str) -> String {
        let (own, others) = (fields(&self.text), fields(&other.text));
        match (own.difference(&others).next(), others.difference(&own).next()) {
            (Some(own), Some(other)) => format!("{owner} has `{own}`, and {peer} has `{other}`"),
            (Some(own), None) => format!("{owner} has `{own}`, which {peer} lacks"),
            (None, Some(other)) => format!("{owner} lacks `{other}`, which {peer} has"),
            (None, None) if self.deadline != other.deadline => format!(
                "the next deadline of {owner} is {:?}, and that of {peer} is {:?}",
                self.deadline, other.deadline
            ),
            (None, None) => format!("{owner} and {peer} differ in their order or their encoding"),
        }
    }
}

impl PartialEq for View {
    fn eq(&self, other: &Self) -> bool {
        (&self.encoded, self.deadline) == (&other.encoded, other.deadline)
            && (self.text == other.text || self.lines() == other.lines())
    }
}

impl Eq for View {}

/// Removes the sign of each negative zero in `text`, because a restart may lose it. A sign that
/// does survive still shows in the encoding.
fn without_signs_of_zero(text: &str) -> String {
    if !text.contains("-0") {
        return text.into();
    }
    let ends_number = |it: char| !matches!(it, '-' | '.' | '0'..='9');
    let is_signed = |word: &str| wire::is_negative_zero(word.trim_end_matches(ends_number));
    text.split_inclusive(ends_number).map(|word| &word[usize::from(is_signed(word))..]).collect()
}

/// Returns the innermost values of a `Debug` form, each with its path: `jobs.7.tags[0]: "new"`.
fn fields(text: &str) -> BTreeSet<String> {
    // The path of each enclosing value, and the number of its items so far if it is a list.
    let mut parents: Vec<(String, Option<usize>)> = Vec::new();
    let mut fields = BTreeSet::new();
    for line in text.lines() {
        let item = line.trim_start();
        parents.truncate((line.len() - item.len()) / INDENT);
        let item = item.trim_end_matches(',');
        if matches!(item, "}" | "]" | ")") {
            continue;
        }
        let (path, value) = match (parents.last_mut(), item.split_once(": ")) {
            (Some((path, Some(items))), _) => {
                *items += 1;
                (format!("{path}[{}]", *items - 1), item)
            }
            (Some((path, None)), Some((name, value))) => (format!("{path}.{name}"), value),
            (Some((path, None)), None) => (path.clone(), item),
            (None, _) => ("self".to_owned(), item),
        };
        if value.ends_with(['{', '[', '(']) {
            parents.push((path, value.ends_with('[').then_some(0)));
        } else {
            fields.insert(format!("{path}: {value}"));
        }
    }
    fields
}
