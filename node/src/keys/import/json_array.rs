//! Splits a JSON array, or a sequence of objects, into its elements, and holds only one in memory.

use std::io::BufRead;

use quorate::ndjson::json_reason;
use serde::de::IgnoredAny;

use super::cursor::{Cursor, Location, Unreadable};
use crate::keys::ndjson::{BadLine, LINE_BYTES_MAX};

#[derive(Debug)]
pub(super) struct Elements<R> {
    cursor: Cursor<R>,
    buffer: Vec<u8>,
    is_closed: bool,
    is_array: bool,
}

impl<R: BufRead> Elements<R> {
    /// Reads the opening bracket of an array.
    pub(super) fn new(reader: R) -> Result<Self, Unreadable> {
        let mut cursor = Cursor::new(reader);
        cursor.skip_while(is_space)?;
        let is_array = cursor.skip(b'[')?;
        if !is_array && cursor.peek()? != Some(b'{') {
            return Err(cursor
                .location()
                .problem("expected `[`, which begins a JSON array, or `{`")
                .into());
        }
        cursor.skip_while(is_space)?;
        let is_closed = cursor.skip(b']')?;
        Ok(Self { cursor, buffer: Vec::new(), is_closed, is_array })
    }

    /// Returns the next element, which is valid JSON, and where it begins.
    pub(super) fn next(&mut self) -> Result<Option<(Location, &[u8])>, Unreadable> {
        self.cursor.skip_while(is_space)?;
        let start = self.cursor.location();
        if self.is_closed || !self.is_array && self.cursor.peek()?.is_none() {
            return match self.cursor.peek()? {
                None => Ok(None),
                Some(_) => Err(start.problem("unexpected text after the end of the array").into()),
            };
        }
        let end = self.read_element()?;
        let syntax = serde_json::from_slice::<IgnoredAny>(&self.buffer);
        let problem = match (syntax, end) {
            (Err(error), _) if !error.is_eof() => located(&error, start),
            (_, None) if self.buffer.len() > LINE_BYTES_MAX => {
                start.problem(format!("the element is longer than {LINE_BYTES_MAX} bytes"))
            }
            (_, None) if !self.is_array => start.problem("the file ends before this object does"),
            (_, None) => self.cursor.location().problem("the file ends before the array does"),
            (Err(_), Some(_)) => start.problem("expected an element"),
            (Ok(_), Some(end)) => {
                self.is_closed = self.is_array && end == b']';
                return Ok(Some((start, &self.buffer)));
            }
        };
        Err(problem.into())
    }

    /// Fills the buffer, and returns the comma or bracket that ends the element, if there is one.
    fn read_element(&mut self) -> Result<Option<u8>, Unreadable> {
        self.buffer.clear();
        let (mut depth, mut strings) = (0_usize, Strings::default());
        while self.buffer.len() <= LINE_BYTES_MAX
            && let Some(byte) = self.cursor.next()?
        {
            match byte {
                _ if strings.contains(byte) => {}
                b',' | b']' if depth == 0 && self.is_array => return Ok(Some(byte)),
                b'}' | b']' if depth == 1 && !self.is_array => {
                    self.buffer.push(byte);
                    return Ok(Some(byte));
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.saturating_sub(1),
                _ => {}
            }
            self.buffer.push(byte);
        }
        Ok(None)
    }
}

/// Returns valid JSON without the white space between its tokens.
pub(super) fn minified(json: &[u8]) -> Vec<u8> {
    let mut strings = Strings::default();
    json.iter().copied().filter(|byte| strings.contains(*byte) || !is_space(*byte)).collect()
}

/// Tracks which bytes of a JSON text are in strings.
#[derive(Debug, Default)]
pub(super) struct Strings {
    pub(super) is_open: bool,
    is_escaped: bool,
}

impl Strings {
    /// Returns whether the next byte of the text belongs to a string.
    pub(super) fn contains(&mut self, byte: u8) -> bool {
        let was_open = self.is_open;
        self.is_open ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = was_open && byte == b'\\' && !self.is_escaped;
        was_open || self.is_open
    }
}

const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Converts the position of an error in an element to its location in the file.
fn located(error: &serde_json::Error, start: Location) -> BadLine {
    let lines = error.line().saturating_sub(1) as u64;
    let before = if lines == 0 { start.column.unwrap_or(1) - 1 } else { 0 };
    let column = Some(before + error.column()).filter(|column| *column > 0);
    Location { line: start.line + lines, column }.problem(json_reason(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str) -> Result<Vec<String>, BadLine> {
        let read = || {
            let (mut elements, mut found) = (Elements::new(text.as_bytes())?, Vec::new());
            while let Some((_, element)) = elements.next()? {
                found.push(String::from_utf8(minified(element)).unwrap());
            }
            Ok(found)
        };
        read().map_err(|error| match error {
            Unreadable::Malformed(problem) => problem,
            Unreadable::Io(error) => panic!("{error}"),
        })
    }

    #[test]
    fn brackets_and_spaces_in_strings_are_text() {
        let text = " [ {\"a\": \"] ,\\\"}\", \"b\": [1, {}]},\r\n \"\\\\\" , 1.50 ]\n";
        assert_eq!(split(text).unwrap(), [r#"{"a":"] ,\"}","b":[1,{}]}"#, r#""\\""#, "1.50"]);
        assert!(split("[ ]").unwrap().is_empty());
    }

    #[test]
    fn malformed_array_is_refused_with_line_and_column() {
        let long = format!("[\"{}\"]", "x".repeat(LINE_BYTES_MAX));
        for (text, problem) in [
            ("7", "1:1: expected `[`"),
            ("[{},\n{}", "2:3: the file ends before the array does"),
            ("[{},]", "1:5: expected an element"),
            ("[{} {}]", "1:5: trailing characters"),
            ("[{}, {\n \"a\" 1}]", "2:6: expected `:`"),
            ("[{}]\n[{}]", "2:1: unexpected text after the end"),
            (&long, "1:2: the element is longer than"),
        ] {
            let found = split(text).unwrap_err().to_string();
            assert!(found.starts_with(problem), "{problem}: {found}");
        }
    }
}
