//! Paths in the commands that messages suggest.

use std::path::Path;

/// Formats a path as one argument of a POSIX shell command, with quotes only where needed.
pub fn shell_word(path: impl AsRef<Path>) -> String {
    let mut word = path.as_ref().display().to_string();
    if word.starts_with('-') {
        // Quotes do not stop a program from parsing it as an option.
        word.insert_str(0, "./");
    }
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:,@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_only_what_a_shell_would_interpret() {
        for (path, word) in [
            ("/var/lib/n-1/node.toml", "/var/lib/n-1/node.toml"),
            ("my data", "'my data'"),
            ("it's", r"'it'\''s'"),
            ("$HOME/*", "'$HOME/*'"),
            ("~", "'~'"),
            ("-data", "./-data"),
            ("", "''"),
        ] {
            assert_eq!(shell_word(path), word);
        }
    }
}
