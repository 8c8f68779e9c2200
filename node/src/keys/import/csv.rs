//! Splits CSV into rows, as RFC 4180 defines it, and holds only one of them in memory.
//!
//! The crate `csv` accepts a quote that is never closed. It would take the following rows for one
//! field without an error, however large they are.

use std::io::{self, BufRead};

use super::cursor::{Cursor, Location, Unreadable};
use crate::keys::ndjson::LINE_BYTES_MAX;

/// The delimiters that spreadsheets and databases write.
const DELIMITERS: [u8; 4] = *b",;\t|";

/// As in Excel. It bounds the memory that a row of empty fields takes.
const FIELDS_MAX: usize = 16_384;

/// How the fields of a file are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    delimiter: u8,
    /// Whether spaces after a delimiter belong to the delimiter, as in `id, name`.
    is_padded: bool,
    /// Whether quotes enclose fields. In plain TSV, they are text.
    has_quoting: bool,
}

impl Dialect {
    /// Tabs separate the fields, and all else is text.
    pub(super) const TSV: Self = Self { delimiter: b'\t', is_padded: false, has_quoting: false };

    pub(super) const fn has_tabs(self) -> bool {
        self.delimiter == b'\t'
    }

    /// Returns the dialect that suits the header in `start`, the beginning of a file. One in which
    /// `is_usable` holds for the header comes first, and then the one with most columns.
    pub(super) fn detect(start: &[u8], is_usable: impl Fn(&[String]) -> bool) -> Self {
        let header = |dialect| Some(Rows::new(start, dialect).next().ok()??.1);
        let rank = |dialect: &Self| match header(*dialect) {
            Some(names) => (is_usable(&names), true, names.len()),
            None => {
                let names = dialect.guess_fields(start);
                (is_usable(&names), false, names.len())
            }
        };
        // The last of equal dialects wins, which is the comma.
        let padded = DELIMITERS.into_iter().rev().map(|it| Self {
            delimiter: it,
            is_padded: true,
            has_quoting: true,
        });
        let padded = padded.max_by_key(rank);
        let padded = padded.expect("there are delimiters");
        let plain = Self { is_padded: false, ..padded };
        let has_padding = |names: Vec<String>| {
            names.len() > 1 && names[1..].iter().all(|name| name.starts_with(' '))
        };
        if header(plain).is_none_or(has_padding) { padded } else { plain }
    }

    /// Splits a first line that is malformed. It may still be the header, and its error is then the
    /// one that the user needs.
    pub(super) fn guess_fields(self, start: &[u8]) -> Vec<String> {
        let line = start.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
        let text = |field| String::from_utf8_lossy(field).trim_matches([' ', '"']).to_owned();
        line.split(|byte| *byte == self.delimiter).take(FIELDS_MAX).map(text).collect()
    }
}

#[derive(Debug)]
pub(super) struct Rows<R> {
    cursor: Cursor<R>,
    dialect: Dialect,
    /// Whether any field so far began with a quote.
    has_quoted: bool,
    /// Whether any of those contained a quote, a delimiter or a line break.
    needed_quotes: bool,
}

/// The line on which a row begins, and its fields.
pub(super) type Row = (u64, Vec<String>);

impl<R: BufRead> Rows<R> {
    pub(super) const fn new(reader: R, dialect: Dialect) -> Self {
        Self { cursor: Cursor::new(reader), dialect, has_quoted: false, needed_quotes: false }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.cursor.bytes()
    }

    /// Skips lines whatever quotes they have.
    pub(super) fn skip_lines(&mut self, lines: usize) -> io::Result<()> {
        for _ in 0..lines {
            self.cursor.skip_while(|byte| !matches!(byte, b'\r' | b'\n'))?;
            self.cursor.skip(b'\r')?;
            self.cursor.skip(b'\n')?;
        }
        Ok(())
    }

    /// Reads a table with tabs from its header on, and returns whether its quotes are text.
    ///
    /// Spreadsheets quote such a table as CSV, and databases do not. The first evidence decides: a
    /// quoted header or a field that needs its quotes, or else a quote that CSV forbids.
    pub(super) fn has_quotes_as_text(mut self) -> io::Result<bool> {
        let mut is_header = true;
        loop {
            match self.next() {
                Ok(Some(_)) => {}
                Ok(None) | Err(Unreadable::Malformed(_)) => return Ok(self.has_quoted),
                Err(Unreadable::Io(error)) => return Err(error),
            }
            if self.needed_quotes || is_header && self.has_quoted {
                return Ok(false);
            }
            is_header = false;
        }
    }

    /// Returns the next row that is not blank.
    pub(super) fn next(&mut self) -> Result<Option<Row>, Unreadable> {
        while self.cursor.peek()?.is_some() {
            let (line, limit) = (self.cursor.location().line, self.bytes() + LINE_BYTES_MAX as u64);
            let mut fields = vec![self.field(limit)?];
            while self.cursor.skip(self.dialect.delimiter)? {
                if fields.len() == FIELDS_MAX {
                    let reason = format!("the row has more than {FIELDS_MAX} fields");
                    return Err(Location::of_line(line).problem(reason).into());
                }
                self.cursor.skip_while(|byte| self.dialect.is_padded && byte == b' ')?;
                fields.push(self.field(limit)?);
            }
            self.cursor.skip(b'\r')?;
            self.cursor.skip(b'\n')?;
            if fields.iter().any(|field| !field.trim().is_empty()) {
                return Ok(Some((line, fields)));
            }
        }
        Ok(None)
    }

    /// Reads a field up to its delimiter or line end, which must come before the offset `limit`.
    fn field(&mut self, limit: u64) -> Result<String, Unreadable> {
        let start = self.cursor.location();
        let delimiter = self.dialect.delimiter;
        let is_end =
            |next: Option<u8>| next.is_none_or(|it| [delimiter, b'\r', b'\n'].contains(&it));
        let is_quoted = self.dialect.has_quoting && self.cursor.skip(b'"')?;
        self.has_quoted |= is_quoted;
        let mut field = Vec::new();
        while is_quoted || !is_end(self.cursor.peek()?) {
            let problem = match self.cursor.next()? {
                None => "the quote that begins here is never closed".into(),
                Some(_) if self.bytes() > limit => format!(
                    "the row is longer than {LINE_BYTES_MAX} bytes, or a quote is never closed"
                ),
                Some(b'"') if is_quoted && is_end(self.cursor.peek()?) => break,
                Some(b'"') if is_quoted && !self.cursor.skip(b'"')? => format!(
                    "the quoted field that begins here has a single quote in line {}; write \"\" \
                     for a quote within a field",
                    self.cursor.location().line
                ),
                Some(byte) => {
                    field.push(byte);
                    continue;
                }
            };
            return Err(start.problem(problem).into());
        }
        self.needed_quotes |= is_quoted && field.iter().any(|it| *it == b'"' || is_end(Some(*it)));
        String::from_utf8(field)
            .map_err(|_| start.problem("the field is not UTF-8; save the file as UTF-8").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &[u8]) -> Result<Vec<Row>, String> {
        let dialect = Dialect::detect(text, |header| header.iter().any(|name| name == "id"));
        let mut rows = Rows::new(text, dialect);
        let all = std::iter::from_fn(|| rows.next().transpose());
        all.collect::<Result<_, _>>().map_err(|error| match error {
            Unreadable::Malformed(problem) => problem.to_string(),
            Unreadable::Io(error) => panic!("{error}"),
        })
    }

    #[test]
    fn dialects_give_the_same_rows() {
        for text in [
            "id,a;b\n1,\"x, \"\"y\"\"\"\n",
            "id;\"a;b\"\r\n;\r\n\r\n1;x, \"y\"",
            "\"id\";\"a;b\"\r\n\"1\";\"x, \"\"y\"\"\"\r\n",
            "id\ta;b\r1\tx, \"y\"\r",
            "id, \"a;b\"\n1, \"x, \"\"y\"\"\"\n",
        ] {
            let rows: Vec<_> = split(text.as_bytes()).unwrap().into_iter().map(|it| it.1).collect();
            assert_eq!(rows, [["id", "a;b"], ["1", "x, \"y\""]], "{text:?}");
        }
    }

    #[test]
    fn fields_keep_spaces_and_line_breaks_and_rows_know_their_line() {
        let rows = split(b"id,a\r\n1,\"x\r\ny\"\r\n\r\n2, z \r\n").unwrap();
        let row = |line, id: &str, a: &str| (line, vec![id.to_owned(), a.to_owned()]);
        assert_eq!(rows[1..], [row(2, "1", "x\r\ny"), row(5, "2", " z ")]);
    }

    #[test]
    fn malformed_file_is_refused_with_line_and_column() {
        let wide = format!("id\n{}", ",".repeat(FIELDS_MAX));
        for (text, problem) in [
            (&b"id,a\n1,\"x\n2,y\n"[..], "2:3: the quote that begins here is never closed"),
            (
                b"id,a\n1,\"x\n2,\"y\"\n",
                "2:3: the quoted field that begins here has a single quote",
            ),
            (b"id,a\n1,M\xfcller\n", "2:3: the field is not UTF-8"),
            (wide.as_bytes(), "2: the row has more than"),
        ] {
            let found = split(text).unwrap_err();
            assert!(found.starts_with(problem), "{problem}: {found}");
        }
        let mut rows = Rows::new(&b"\"123456789\""[..], Dialect::detect(b"", |_| true));
        assert!(matches!(rows.field(8), Err(Unreadable::Malformed(_))));
    }
}
