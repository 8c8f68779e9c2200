//! Reads a file in the [line format](quorate::ndjson) of `import` and `export`.

use std::io::{self, BufRead};

use quorate::limits::FRAME_BYTES_MAX;
pub(crate) use quorate::ndjson::{BadLine, Line, canonical, parse};

/// Maximum line length in bytes. It fits the largest frame in base64 or as heavily escaped text.
pub(crate) const LINE_BYTES_MAX: usize = 8 * FRAME_BYTES_MAX;

/// Reads lines one at a time into one buffer, which never grows beyond [`LINE_BYTES_MAX`].
#[derive(Debug)]
pub(crate) struct Lines<R> {
    reader: R,
    buffer: Vec<u8>,
    number: u64,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, buffer: Vec::new(), number: 0 }
    }

    /// Returns the next non-blank line and its number. An overlong line is skipped and reported as
    /// bad.
    pub(crate) fn next(
        &mut self,
        parse: impl FnOnce(&[u8], u64) -> Result<Line, BadLine>,
    ) -> io::Result<Option<(u64, Result<Line, BadLine>)>> {
        loop {
            self.buffer.clear();
            let limit = LINE_BYTES_MAX as u64 + 1;
            let read =
                io::Read::take(&mut self.reader, limit).read_until(b'\n', &mut self.buffer)?;
            if read == 0 {
                return Ok(None);
            }
            self.number += 1;
            let whole = self.buffer.last() == Some(&b'\n');
            if !whole && self.buffer.len() > LINE_BYTES_MAX {
                self.reader.skip_until(b'\n')?;
                let reason = format!("is longer than {LINE_BYTES_MAX} bytes");
                let bad = BadLine { line: self.number, column: None, reason };
                return Ok(Some((self.number, Err(bad))));
            }
            if !self.buffer.trim_ascii().is_empty() {
                return Ok(Some((self.number, parse(&self.buffer, self.number))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_line_is_skipped_and_the_next_one_read() {
        let good = r#"{"org":"o","ns":"n","op":"del","key":"k"}"#;
        let mut input = vec![b'x'; LINE_BYTES_MAX + 1];
        input.extend_from_slice(format!("\n\n{good}\r\n{good}").as_bytes());
        let mut lines = Lines::new(&input[..]);
        let (number, line) = lines.next(parse).unwrap().unwrap();
        assert_eq!(number, 1);
        assert_eq!(
            line.unwrap_err().to_string(),
            format!("1: is longer than {LINE_BYTES_MAX} bytes")
        );
        for expected in [3, 4] {
            let (number, line) = lines.next(parse).unwrap().unwrap();
            assert_eq!((number, line.unwrap().key.as_str()), (expected, "k"));
        }
        assert!(lines.next(parse).unwrap().is_none());
    }
}
