//! Distinguishes JSON values that span several lines from NDJSON, which may have a truncated line.

use std::io::{self, BufRead, Read as _};

use super::json_array::Strings;
use crate::keys::ndjson::LINE_BYTES_MAX;

/// How many lines after an unclosed bracket are checked for a continuation. One is not enough,
/// because the first may be a whole object, as in NDJSON.
const LINES_AHEAD: u8 = 2;

/// Returns whether a line leaves a bracket open, and the next ones continue it.
pub(super) fn spans_lines(mut reader: impl BufRead) -> io::Result<bool> {
    let (mut line, mut lines_left) = (Vec::new(), 0_u8);
    loop {
        line.clear();
        if (&mut reader).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
            return Ok(false);
        } else if !line.ends_with(b"\n") && reader.skip_until(b'\n')? > 0 {
            continue;
        }
        let (text, mut strings) = (line.trim_ascii(), Strings::default());
        let outside = text.iter().filter(|byte| !strings.contains(**byte));
        let depth: i64 =
            outside.map(|it| i64::from(b"{[".contains(it)) - i64::from(b"}]".contains(it))).sum();
        let continues = depth < 0 || text.ends_with(b",") || b" \t\",".contains(&line[0]);
        lines_left = match text {
            [] => lines_left,
            _ if lines_left > 0 && continues => return Ok(true),
            _ if depth > 0 && !strings.is_open => LINES_AHEAD,
            _ => lines_left.saturating_sub(1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_style_of_printing_spans_lines_and_a_truncated_line_does_not() {
        let spans = |text: &str| spans_lines(text.replace('|', "\r\n").as_bytes()).unwrap();
        for text in
            [r#"{||  "a": 1|}"#, r#"{"a":[|{}|]}"#, r#"{}|{"a":[|{},|{}"#, r#"{"a":[|{}|,{}"#]
        {
            assert!(spans(text), "{text}");
        }
        for text in [r#"{"a":|{}|{}|}"#, r#"{"a":"x|y"}|{}"#, r#" {"a":"{"}| {}"#] {
            assert!(!spans(text), "{text}");
        }
    }
}
