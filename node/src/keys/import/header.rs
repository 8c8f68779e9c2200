//! Finds the header of a table, below any title and comments.

use super::csv::{Dialect, Rows};

/// Maximum number of lines above a header.
const LINES_ABOVE_MAX: usize = 100;

/// Where the header of a table is, and how it is written.
#[derive(Debug)]
pub(super) struct Header {
    /// The number of lines above it.
    pub(super) lines_above: usize,
    /// Whether those have text that a user could miss.
    pub(super) skips_text: bool,
    pub(super) dialect: Dialect,
    pub(super) is_usable: bool,
}

/// A line that is not blank, read as a header.
struct Candidate {
    header: Header,
    is_comment: bool,
    /// The number of fields that are not empty.
    width: usize,
}

impl Header {
    /// Returns the first line of `start`, the beginning of a file, for which `is_usable` holds. If
    /// there is none, returns the line that looks most like a header.
    pub(super) fn find(start: &[u8], is_usable: impl Fn(&[String]) -> bool) -> Self {
        let mut above: Vec<Candidate> = Vec::new();
        // A header can begin with `#`, but a comment can also list the columns.
        let mut commented = None;
        for (lines_above, rest) in line_starts(start).take(LINES_ABOVE_MAX + 1).enumerate() {
            if rest.starts_with(b"{") && !above.is_empty() {
                break;
            }
            let dialect = Dialect::detect(rest, &is_usable);
            let fields = match Rows::new(rest, dialect).next() {
                Ok(Some((1, fields))) if !fields[0].starts_with("sep=") => fields,
                Ok(_) => continue,
                Err(_) => dialect.guess_fields(rest),
            };
            let skips_text = !above.is_empty();
            let header = Self { lines_above, skips_text, dialect, is_usable: is_usable(&fields) };
            let width = fields.iter().filter(|field| !field.trim().is_empty()).count();
            let line = Candidate { header, is_comment: rest.starts_with(b"#"), width };
            if line.header.is_usable && !above.last().is_some_and(|it| it.is_row_above(&line)) {
                if !line.is_comment {
                    return line.header;
                }
                commented = Some(above.len());
            } else if commented.is_some() && !line.is_comment {
                break;
            }
            above.push(line);
        }
        let first_row = above.iter().position(|line| !line.is_comment && line.width > 1);
        let best = above.into_iter().nth(commented.or(first_row).unwrap_or(0));
        best.map_or_else(
            || Self {
                lines_above: 0,
                skips_text: false,
                dialect: Dialect::detect(start, &is_usable),
                is_usable: false,
            },
            |line| line.header,
        )
    }
}

impl Candidate {
    /// Returns whether both are rows of one table. `line` then only has a column's name as a value.
    fn is_row_above(&self, line: &Self) -> bool {
        let (upper, lower) = (&self.header, &line.header);
        !self.is_comment
            && self.width > 1
            && (self.width, upper.dialect) == (line.width, lower.dialect)
            && upper.lines_above + 1 == lower.lines_above
    }
}

/// Returns the text from the start of each line on. A line ends with LF, CRLF or CR.
fn line_starts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(text), |rest| {
        let end = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n'))?;
        Some(&rest[end + if rest[end..].starts_with(b"\r\n") { 2 } else { 1 }..])
    })
}
