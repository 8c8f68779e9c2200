//! A file reader that tracks the current line and column.

use std::io::{self, BufRead};

use crate::keys::ndjson::BadLine;

/// A line and a byte column, both starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) line: u64,
    pub(super) column: Option<usize>,
}

impl Location {
    pub(super) const fn of_line(line: u64) -> Self {
        Self { line, column: None }
    }

    pub(super) fn problem(self, reason: impl ToString) -> BadLine {
        BadLine { line: self.line, column: self.column, reason: reason.to_string() }
    }
}

/// Why the rest of a file cannot be read.
#[derive(Debug)]
pub(super) enum Unreadable {
    Io(io::Error),
    /// The end of a record is in doubt, and so are all later records.
    Malformed(BadLine),
}

impl From<io::Error> for Unreadable {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<BadLine> for Unreadable {
    fn from(problem: BadLine) -> Self {
        Self::Malformed(problem)
    }
}

#[derive(Debug)]
pub(super) struct Cursor<R> {
    reader: R,
    line: u64,
    column: usize,
    bytes: u64,
    /// Whether the last byte was CR, so that an LF ends the same line.
    is_after_cr: bool,
}

impl<R: BufRead> Cursor<R> {
    pub(super) const fn new(reader: R) -> Self {
        Self { reader, line: 1, column: 1, bytes: 0, is_after_cr: false }
    }

    /// Returns the location of the next byte.
    pub(super) const fn location(&self) -> Location {
        Location { line: self.line, column: Some(self.column) }
    }

    /// Returns the number of bytes read.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.reader.fill_buf()?.first().copied())
    }

    /// Returns the buffered bytes without consuming them. They are empty at the end of the file.
    pub(super) fn buffer(&mut self) -> io::Result<&[u8]> {
        self.reader.fill_buf()
    }

    /// Consumes the first `count` bytes of the buffer. A line ends with LF, CRLF or CR.
    #[inline]
    pub(super) fn advance(&mut self, count: usize) -> io::Result<()> {
        for byte in &self.reader.fill_buf()?[..count] {
            self.column += 1;
            if matches!(byte, b'\r' | b'\n') {
                // The LF of a CRLF does not count, because its CR has already ended the line.
                self.line += u64::from(*byte == b'\r' || !self.is_after_cr);
                self.column = 1;
            }
            self.is_after_cr = *byte == b'\r';
        }
        self.reader.consume(count);
        self.bytes += count as u64;
        Ok(())
    }

    /// Consumes and returns the next byte, or returns `None` at the end of the file.
    pub(super) fn next(&mut self) -> io::Result<Option<u8>> {
        let byte = self.peek()?;
        self.advance(usize::from(byte.is_some()))?;
        Ok(byte)
    }

    /// Consumes the next byte if it is `byte`.
    pub(super) fn skip(&mut self, byte: u8) -> io::Result<bool> {
        Ok(self.peek()? == Some(byte) && self.next()?.is_some())
    }

    pub(super) fn skip_while(&mut self, is_skipped: impl Fn(u8) -> bool) -> io::Result<()> {
        while self.peek()?.is_some_and(&is_skipped) {
            self.next()?;
        }
        Ok(())
    }
}
