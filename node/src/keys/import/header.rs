//! Detects the header line and the delimiter of a table. If either is ambiguous, the error names
//! the option that sets it.
//!
//! A *title* is text above the header, which the import skips. A *dialect* is a delimiter and the
//! rules for quotes. A line that begins with `#` may be a comment.

use super::csv::{Dialect, Row, Rows};
use super::cursor::Location;
use crate::cli::{ImportArgs, ImportFormat};
use crate::keys::ndjson::BadLine;

/// How many lines may precede the header, unless `--header-line` gives its position.
pub(super) const LINES_ABOVE_MAX: usize = 100;

/// The maximum number of title lines above the header, not counting comments. More lines are
/// assumed to be another table.
const TITLE_LINES_MAX: usize = 20;

/// The delimiters that spreadsheets and databases write.
const DELIMITERS: &[u8] = b",;\t|";

/// A line that is parsed as a possible header.
#[derive(Debug)]
pub(super) struct Header {
    /// The delimiter and quoting with which the line was split.
    pub(super) dialect: Dialect,
    /// The line's number and fields.
    pub(super) row: Row,
    /// Whether there are non-blank lines above the header, which the import skips.
    pub(super) skips_text: bool,
}

/// A non-blank line: its number, and the file's text from the start of that line onwards.
type Line<'a> = (u64, &'a [u8]);

/// The first lines of a file, in which to search for the header.
pub(super) struct Top<'a> {
    /// The lines that could be the header, without blank ones.
    lines: Vec<Line<'a>>,
    /// The delimiters to try: the one that the options or the file declare, or else all usual ones.
    delimiters: Vec<u8>,
    /// Whether quotes enclose fields. It is `false` with `--format tsv`.
    has_quoting: bool,
}

impl<'a> Top<'a> {
    /// Collects the lines that could be the header, given `options`. With `--columns` alone, the
    /// table has no header, and only its first row is collected.
    ///
    /// `start` is the beginning of the file, as UTF-8.
    pub(super) fn new(start: &'a [u8], options: &ImportArgs) -> Self {
        let is_tsv = options.format == Some(ImportFormat::Tsv);
        // Excel can declare the delimiter in a first line such as `sep=;`.
        let declared = match start {
            [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] => Some(*delimiter),
            _ => None,
        };
        let delimiter = options.delimiter.or_else(|| is_tsv.then_some(b'\t')).or(declared);
        // A line of only delimiters, spaces and quotes counts as blank.
        let has_text = |(_, rest): &Line<'_>| {
            let mut line = rest.iter().take_while(|byte| !matches!(byte, b'\r' | b'\n'));
            line.any(|byte| !DELIMITERS.contains(byte) && !b" \"".contains(byte))
        };
        // Number the lines from 1, and skip the `sep=` line.
        let all = (1..).zip(line_starts(start)).skip(usize::from(declared.is_some()));
        let lines = match options.header_line {
            Some(header) => all.filter(|line| line.0 == header).take(1).filter(has_text).collect(),
            None if options.columns.is_some() => all.filter(has_text).take(1).collect(),
            None => all.take(LINES_ABOVE_MAX + 1).filter(has_text).collect(),
        };
        let delimiters = delimiter.map_or_else(|| DELIMITERS.into(), |it| vec![it]);
        Self { lines, delimiters, has_quoting: !is_tsv }
    }

    /// Finds the header: the line whose fields satisfy `is_usable`, and that is neither a title nor
    /// a data row. Fails if two lines qualify.
    pub(super) fn header(
        &self,
        is_usable: impl Fn(&[String]) -> bool,
    ) -> Result<Option<Header>, BadLine> {
        // `found` is the best candidate so far, and `has_rows` says whether a row of it has
        // followed.
        let (mut found, mut has_rows) = (None::<Header>, false);
        for (at, line) in self.lines.iter().enumerate() {
            let candidate = self.candidate(*line, &is_usable);
            // Look for a first candidate. A JSON object before it means that the file is not a
            // table.
            let Some(header) = &found else {
                if is_json(line.1) {
                    break;
                }
                found = candidate?;
                continue;
            };
            // There is a candidate already. This line may be one of its rows, or a competing
            // header.
            let fields = split(*line, header.dialect).fields;
            let is_row = header.fits(&fields);
            // A data row can contain a column's name as a value, such as `ID` for Idaho. Treat the
            // line as data if it contains a number and directly follows other rows.
            let is_data =
                is_row && has_rows && has_number(&fields) && self.lines[at - 1].0 + 1 == line.0;
            match candidate.transpose().filter(|_| !is_data) {
                // This line cannot be the header.
                None => has_rows |= is_row,
                // No rows follow the earlier candidate, so it was a title.
                Some(candidate) if !is_row && !has_rows => found = Some(candidate?),
                Some(_) => {
                    let (first, second) = (header.row.line, line.0);
                    return Err(Location::of_line(second).problem(format!(
                        "lines {first} and {second} could both be the header; pass --header-line \
                         {first} or --header-line {second}, or if each begins a table, import \
                         each by itself"
                    )));
                }
            }
        }
        // Check that skipping the lines above the header loses no rows.
        found.map(|header| self.below_title(header)).transpose()
    }

    /// Returns the line that looks most like a header, so that an error can list its columns. With
    /// `needs_row`, a line counts only if the next line has matching fields.
    pub(super) fn likeliest(&self, needs_row: bool) -> Option<Header> {
        // Split a line with the delimiter that yields the most non-empty fields.
        let widest = |line: &Line<'_>| self.splits(*line).max_by_key(|it| width(&it.row.fields));
        let lines = Vec::from_iter(self.lines.iter().filter(|line| !line.1.starts_with(b"#")));
        // Take the first line with several fields, ignoring comments. With `needs_row`, only the
        // first five lines count, so that a chance match deep in some other text is not taken for a
        // table.
        let mut headers = lines.iter().enumerate().filter_map(|(at, line)| {
            let header = widest(line).filter(|it| width(&it.row.fields) > 1)?;
            let fits = |next: &&Line<'_>| header.fits(&split(**next, header.dialect).fields);
            (!needs_row || at < 5 && lines.get(at + 1).is_some_and(fits)).then_some(header)
        });
        // Without `needs_row`, fall back to the first line, even if it has only one field.
        headers.next().or_else(|| widest(self.lines.first().filter(|_| !needs_row)?))
    }

    /// Returns `line` as a possible header if some delimiter splits it into fields that satisfy
    /// `is_usable`. Fails if two delimiters do.
    fn candidate(
        &self,
        line: Line<'_>,
        is_usable: impl Fn(&[String]) -> bool,
    ) -> Result<Option<Header>, BadLine> {
        let usable = self.splits(line).filter(|it| is_usable(&it.row.fields));
        // A delimiter that does not occur in the line leaves it whole, as one field. Such results
        // are all alike, so they are no ambiguity, and count only if no delimiter splits the line.
        let (mut split, whole): (Vec<_>, Vec<_>) = usable.partition(|it| it.row.fields.len() > 1);
        if let [one, other, ..] = &split[..] {
            let [one, other] = [one, other].map(|it| char::from(it.dialect.delimiter));
            let reason = format!("both {one:?} and {other:?} could separate; pass --delimiter");
            return Err(Location::of_line(line.0).problem(reason));
        }
        Ok(split.pop().or_else(|| whole.into_iter().next()))
    }

    /// Checks that the lines above `header` are only a title. If they look like another table, this
    /// fails, because the import would skip their rows.
    fn below_title(&self, header: Header) -> Result<Header, BadLine> {
        let (number, needed) = (header.row.line, width(&header.row.fields));
        // A full line is no comment, and has at least as many non-empty fields as the header.
        let is_full = |line: &Line<'_>| {
            !line.1.starts_with(b"# ") && width(&split(*line, header.dialect).fields) >= needed
        };
        // Two adjacent full lines look like a table, and the header counts as one of them. `table`
        // is the number of the first such line.
        let above = self.lines.iter().take_while(|line| line.0 < number);
        let full = above.clone().filter(|line| is_full(line)).map(|line| line.0).chain([number]);
        let table = Vec::from_iter(full).windows(2).find(|it| it[0] + 1 == it[1]).map(|it| it[0]);
        let title = Vec::from_iter(above.clone().filter(|line| !line.1.starts_with(b"#")));
        match table.or_else(|| (title.len() > TITLE_LINES_MAX).then(|| title[0].0)) {
            None => Ok(Header { skips_text: above.count() > 0, ..header }),
            Some(first) => Err(Location::of_line(first).problem(format!(
                "a table seems to begin here, but only line {number} has the required columns; \
                 check --key and --value, or pass --header-line {number} to skip all above it"
            ))),
        }
    }

    /// Parses `line` once with each possible delimiter.
    fn splits(&self, line: Line<'_>) -> impl Iterator<Item = Header> {
        self.delimiters.iter().map(move |delimiter| {
            let (delimiter, has_quoting) = (*delimiter, self.has_quoting);
            let mut dialect = Dialect { delimiter, is_padded: false, has_quoting };
            let mut row = split(line, dialect);
            // Detect spaces after the delimiters, as in `id, "a,b"`. The space hides the opening
            // quote, so the first split cuts that field in two. A piece that ends with a quote,
            // here `b"`, therefore also counts as padded.
            if has_quoting && row.fields.get(1).is_some_and(|name| name.starts_with(' ')) {
                let is_padded = |name: &String| name.starts_with(' ') || name.ends_with('"');
                dialect.is_padded = row.fields[1..].iter().all(is_padded);
                row = split(line, dialect);
            }
            Header { dialect, row, skips_text: false }
        })
    }
}

impl Header {
    /// Returns whether `fields` could be a row under this header: it has a field for each column up
    /// to the last named one, and only empty fields after that.
    fn fits(&self, fields: &[String]) -> bool {
        let named = named(&self.row.fields);
        fields.len() >= named && fields[named..].iter().all(String::is_empty)
    }
}

/// Returns the number of fields without the empty ones at the end.
pub(super) fn named(fields: &[String]) -> usize {
    fields.iter().rposition(|name| !name.trim().is_empty()).map_or(0, |last| last + 1)
}

/// Returns whether a field begins with a digit, which suggests data rather than a header.
pub(super) fn has_number(fields: &[String]) -> bool {
    fields.iter().any(|field| field.starts_with(|first: char| first.is_ascii_digit()))
}

/// Returns whether a text begins like a JSON object.
pub(super) fn is_json(text: &[u8]) -> bool {
    // After the brace comes the quote of a field name, the closing brace, or the end of the text.
    matches!(text, [b'{', rest @ ..] if matches!(rest.trim_ascii_start(), [] | [b'"' | b'}', ..]))
}

/// Returns, for each line, the rest of `text` from that line on. Lines end with LF, CRLF or CR.
pub(super) fn line_starts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(text), |rest| {
        let end = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n'))?;
        Some(&rest[end + if rest[end..].starts_with(b"\r\n") { 2 } else { 1 }..])
    })
}

/// Returns the number of fields that are not blank.
fn width(fields: &[String]) -> usize {
    fields.iter().filter(|field| !field.trim().is_empty()).count()
}

/// Parses the row that begins at a line. A row that exceeds the size limits gets no fields.
fn split((line, rest): Line<'_>, dialect: Dialect) -> Row {
    let mut row = Rows::new(rest, dialect).next().ok().flatten().unwrap_or_default();
    // The parser has counted lines from the start of `rest`. Convert them to lines of the file.
    row.line = line;
    row.flaw.iter_mut().for_each(|flaw| flaw.line += line - 1);
    row
}
