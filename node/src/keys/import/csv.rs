//! Reads the rows of a table one at a time, with their line numbers, and detects misplaced quotes.
//!
//! `csv_core` splits the fields, but accepts any quoting: after an unclosed quote, it reads the
//! rest of the file as one field. This module therefore checks each quoted field against its raw
//! bytes.

use std::io::{self, BufRead};

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::cursor::{Cursor, Location, Unreadable};
use super::text::INVALID_TEXT;
use crate::keys::ndjson::{BadLine, LINE_BYTES_MAX};

/// The maximum number of fields in a row, as in Excel. It bounds the memory of a row of empty
/// fields.
const FIELDS_MAX: usize = 16_384;

/// How the fields of a file are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    /// Whether spaces after a delimiter belong to the delimiter, as in `id, name`.
    pub(super) is_padded: bool,
    /// Whether quotes enclose fields. In plain TSV, they are text.
    pub(super) has_quoting: bool,
}

/// One row of a table, and how it uses quotes. The quotes help to tell CSV from plain TSV.
#[derive(Debug, Default)]
pub(super) struct Row {
    /// The line on which the row begins.
    pub(super) line: u64,
    pub(super) fields: Vec<String>,
    /// The first quoting or encoding error in the row. If set, `fields` and all later rows may be
    /// wrong.
    pub(super) flaw: Option<BadLine>,
    /// Whether a field begins with a quote.
    pub(super) has_quoted: bool,
    /// Whether a quoted field contains `""`, as a spreadsheet writes a quote.
    pub(super) has_doubled_quote: bool,
    /// Whether an unquoted field contains a quote. Spreadsheets never write that.
    pub(super) has_bare_quote: bool,
}

#[derive(Debug)]
pub(super) struct Rows<R> {
    cursor: Cursor<R>,
    dialect: Dialect,
    reader: Box<Reader>,
    field: Vec<u8>,
}

impl<R: BufRead> Rows<R> {
    /// Reads rows from the UTF-8 `text`. `dialect` gives the delimiter and the rules for quotes.
    pub(super) fn new(text: R, dialect: Dialect) -> Self {
        let Dialect { delimiter, has_quoting, .. } = dialect;
        let reader = ReaderBuilder::new().delimiter(delimiter).quoting(has_quoting).build().into();
        Self { cursor: Cursor::new(text), dialect, reader, field: Vec::new() }
    }

    /// Skips the lines above `line`, without interpreting their quotes.
    pub(super) fn skip_to(&mut self, line: u64) -> io::Result<()> {
        while self.cursor.location().line < line && self.cursor.next()?.is_some() {}
        Ok(())
    }

    /// Returns the next row that is not blank.
    pub(super) fn next(&mut self) -> Result<Option<Row>, Unreadable> {
        loop {
            self.cursor.skip_while(|byte| matches!(byte, b'\r' | b'\n'))?;
            if self.cursor.peek()?.is_none() {
                return Ok(None);
            }
            let mut row = Row { line: self.cursor.location().line, ..Row::default() };
            // Bound the row's size, so that an unclosed quote cannot pull the whole file into
            // memory.
            let limit = self.cursor.bytes() + LINE_BYTES_MAX as u64;
            // `read_field` returns `true` after the row's last field.
            while !self.read_field(&mut row, limit)? {
                if row.fields.len() == FIELDS_MAX {
                    let reason = format!("the row has more than {FIELDS_MAX} fields");
                    return Err(Location::of_line(row.line).problem(reason).into());
                }
                // In a padded table such as `id, name`, the spaces belong to the delimiter.
                self.cursor.skip_while(|byte| self.dialect.is_padded && byte == b' ')?;
            }
            if row.flaw.is_some() || row.fields.iter().any(|field| !field.trim().is_empty()) {
                return Ok(Some(row));
            }
        }
    }

    /// Reads the next field into `row`, and returns whether it was the row's last one. Fails if the
    /// field extends beyond the byte offset `limit`.
    fn read_field(&mut self, row: &mut Row, limit: u64) -> Result<bool, Unreadable> {
        let (start, offset) = (self.cursor.location(), self.cursor.bytes());
        let is_quoted = self.dialect.has_quoting && self.cursor.peek()? == Some(b'"');
        // Unquote the field into `self.field`. `length` counts the bytes written there, and `tail`
        // holds the last two raw bytes. The terminator is the delimiter or line break after the
        // field, which is missing at the end of the file.
        let (mut length, mut tail) = (0, [0; 2]);
        let (ends_row, has_terminator) = loop {
            if length == self.field.len() {
                self.field.resize(2 * length + 256, 0);
            }
            let input = self.cursor.buffer()?;
            let (result, read, written) = self.reader.read_field(input, &mut self.field[length..]);
            input[read.saturating_sub(2)..read].iter().for_each(|byte| tail = [tail[1], *byte]);
            self.cursor.advance(read)?;
            length += written;
            match result {
                _ if self.cursor.bytes() > limit => {
                    let reason = format!(
                        "the row is longer than {LINE_BYTES_MAX} bytes, or a quote is never closed"
                    );
                    return Err(start.problem(reason).into());
                }
                ReadFieldResult::Field { record_end } => break (record_end, read > 0),
                ReadFieldResult::End => break (true, false),
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
            }
        };
        // Check the quoting. A well-formed quoted field has, as raw bytes, its content, a second
        // quote for each quote in it, and two enclosing quotes. Its last byte before any terminator
        // is a quote.
        let field = &self.field[..length];
        let quotes = field.iter().fold(0, |count, byte| count + usize::from(*byte == b'"'));
        let raw_length = (self.cursor.bytes() - offset) as usize - usize::from(has_terminator);
        let last_byte = tail[usize::from(!has_terminator)];
        let is_closed = raw_length == length + quotes + 2 && last_byte == b'"';
        let text = str::from_utf8(field);
        let flaw = match is_quoted && !is_closed {
            // The file has ended, and only the closing quote is missing.
            true if !has_terminator && raw_length == length + quotes + 1 => {
                Some("the quote that begins here is never closed".into())
            }
            true => Some(
                "the quoted field that begins here has a single quote, or is never closed; write \
                 \"\" for a quote within a field"
                    .into(),
            ),
            false => text.is_err().then(|| format!("the field {INVALID_TEXT}")),
        };
        row.has_quoted |= is_quoted;
        row.has_doubled_quote |= is_quoted && is_closed && quotes > 0;
        row.has_bare_quote |= !is_quoted && quotes > 0;
        // Keep only the row's first flaw.
        row.flaw = row.flaw.take().or_else(|| Some(start.problem(flaw?)));
        row.fields.push(text.map_or_else(|_| String::from_utf8_lossy(field).into(), String::from));
        Ok(ends_row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAS: Dialect = Dialect { delimiter: b',', is_padded: false, has_quoting: true };

    /// Returns each row with its line number, or only the first error.
    fn split(text: &[u8], capacity: usize) -> Vec<String> {
        let mut rows = Rows::new(io::BufReader::with_capacity(capacity, text), COMMAS);
        let mut all = Vec::new();
        loop {
            match rows.next() {
                Ok(None) => return all,
                Ok(Some(Row { flaw: Some(flaw), .. })) | Err(Unreadable::Malformed(flaw)) => {
                    return vec![flaw.to_string()];
                }
                Ok(Some(row)) => all.push(format!("{} {:?}", row.line, row.fields)),
                Err(Unreadable::Io(error)) => panic!("{error}"),
            }
        }
    }

    #[test]
    fn fields_keep_spaces_and_line_breaks_and_rows_know_their_line() {
        for capacity in 1..=5 {
            let rows = split(b"1,\"x\r\ny\"\r\n,\r\r\n2, z \n\"\"\"\",", capacity);
            assert_eq!(rows, [r#"1 ["1", "x\r\ny"]"#, r#"5 ["2", " z "]"#, r#"6 ["\"", ""]"#]);
        }
    }

    #[test]
    fn flaw_has_its_line_and_column() {
        let (wide, long) = (",".repeat(FIELDS_MAX), format!("\"{}", "\n".repeat(LINE_BYTES_MAX)));
        for (text, problem) in [
            (&b"id,a\n1,\"x\n2,y\n"[..], "2:3: the quote that begins here is never closed"),
            (b"id,a\n1,\"x\n2,\"y\"\n", "2:3: the quoted field that begins here has a single"),
            (b"id,a\n1,M\xffller\n", "2:3: the field has bytes that are invalid"),
            (wide.as_bytes(), "1: the row has more than"),
            (long.as_bytes(), "1:1: the row is longer than"),
        ] {
            let found = split(text, 4096).remove(0);
            assert!(found.starts_with(problem), "{problem}: {found}");
        }
    }

    #[test]
    fn quoted_field_has_a_flaw_unless_rfc_4180_allows_it() {
        for bits in 0..1 << 8 {
            for length in 0..=8 {
                let rest = String::from_iter((0..length).map(|at| ['a', '"'][bits >> at & 1]));
                let inner = rest.strip_suffix('"');
                let is_valid = inner.is_some_and(|it| !it.replace("\"\"", "").contains('"'));
                for end in ["", "\n", ",x"] {
                    let text = format!("x,\"{rest}{end}");
                    let row = Rows::new(text.as_bytes(), COMMAS).next().unwrap().unwrap();
                    assert_eq!(row.flaw.is_none(), is_valid, "{text:?}");
                }
            }
        }
    }
}
