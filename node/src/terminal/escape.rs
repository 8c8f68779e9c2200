//! Keeps text that others wrote from acting on a terminal, a log or a shell.

use quorate_storage::shell_word;

/// Escapes backslashes, control characters and invalid UTF-8, so that a record is always one line.
pub(crate) fn escaped(bytes: impl AsRef<[u8]>) -> String {
    replace(bytes.as_ref(), |char| {
        (char.is_control() || char == '\\').then(|| char.escape_default().to_string())
    })
}

/// Escapes invalid UTF-8, and all control characters but tabs and line feeds. JSON stays valid.
pub(crate) fn printable(bytes: impl AsRef<[u8]>) -> String {
    replace(bytes.as_ref(), |char| {
        let is_layout = matches!(char, '\t' | '\n');
        (char.is_control() && !is_layout).then(|| format!("\\u{:04x}", u32::from(char)))
    })
}

/// Like [`printable`], but also escapes line feeds.
pub(crate) fn one_line(text: &str) -> String {
    printable(text).replace('\n', "\\n")
}

/// Quotes a name as the last argument of a command that the user may paste.
pub(crate) fn last_argument(name: &str) -> String {
    // `shell_word` would take a name that begins with a dash for a path.
    let rest = name.trim_start_matches('-');
    let dashes = &name[..name.len() - rest.len()];
    let end_of_options = if dashes.is_empty() { "" } else { "-- " };
    format!("{end_of_options}{dashes}{}", shell_word(rest))
}

fn replace(bytes: &[u8], escape: impl Fn(char) -> Option<String>) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match escape(char) {
                Some(escaped) => text.push_str(&escaped),
                None => text.push(char),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
