//! The file of named tokens: one `NAME TOKEN` or `NAME sha256:HASH` per line, and `#` before
//! comments.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use quorate_replicator::support::key_file;
use quorate_transport_quic::sha256_hex;

use crate::server::{ServerError, auth};

/// The largest file. Each request is compared with every token.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The shortest token. The server does not limit the rate of guesses.
const TOKEN_BYTES_MIN: usize = 32;

/// The most names that a message lists.
const NAMES_MAX: usize = 100;

/// Why a line of the tokens file is invalid. No message quotes the line, which may hold a secret.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("expected a name and a token, separated by a space")]
    NotTwoWords,
    #[error(transparent)]
    Name(#[from] auth::InvalidName),
    #[error(
        "a token has at least {TOKEN_BYTES_MIN} printable ASCII characters; `openssl rand -hex 32` \
         makes one"
    )]
    Token,
    #[error("a hash has 64 hexadecimal digits")]
    Hash,
    #[error("an earlier line has the same token")]
    Duplicate,
}

/// The valid tokens, each as its name and the SHA-256 hash of the token.
#[derive(Clone, Default)]
pub(crate) struct Tokens(Vec<(Arc<str>, String)>);

impl Tokens {
    /// Replaces the tokens with the valid ones in the file, even if this then returns an error.
    /// Deleting a token must revoke it, even if another line has a typo or the file's mode is
    /// wrong.
    ///
    /// If other users can access the file, it can remove tokens but not add any.
    pub(crate) fn reload(&mut self, path: &Path) -> Result<(), ServerError> {
        let had_tokens = !self.0.is_empty();
        let (listed, problem) = match read(path) {
            Ok((text, None)) => Self::parse(&text),
            // Other users can access the file, so keep only the tokens that were already valid.
            Ok((text, Some(mode))) => {
                let (mut listed, _) = Self::parse(&text);
                listed.0.retain(|token| self.0.contains(token));
                let advice = key_file::ADVICE;
                (listed, Some(format!("other users can access it (mode {mode:04o}); {advice}")))
            }
            Err(error) => (Self::default(), Some(error.to_string())),
        };
        *self = listed;
        let Some(mut problem) = problem else { return Ok(()) };
        // On a running server, say which tokens work until the operator fixes the file.
        if had_tokens {
            problem += &format!("; until then, {}", self.describe());
        }
        Err(ServerError::Tokens { path: path.into(), problem })
    }

    /// Says which tokens work.
    fn describe(&self) -> String {
        let names = Vec::from_iter(self.0.iter().take(NAMES_MAX).map(|(name, _)| &**name));
        match (names.join(", "), self.0.len() - names.len()) {
            _ if names.is_empty() => "no token works".into(),
            (names, 0) => format!("only these tokens work: {names}"),
            (names, more) => format!("only these tokens work: {names}, and {more} more"),
        }
    }

    /// Returns the tokens of the valid lines, and a message for the first problem. The message does
    /// not quote the line, because any word of it may be a secret.
    fn parse(mut text: &str) -> (Self, Option<String>) {
        let (mut tokens, mut first_problem) = (Self::default(), None);
        if text.len() as u64 > FILE_BYTES_MAX {
            // The file was read only up to the limit, so drop the last line, which may be cut off.
            text = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
            first_problem = Some(format!(
                "the file exceeds the limit of {FILE_BYTES_MAX} bytes; delete unused tokens, or \
                 give clients certificates"
            ));
        }
        // Some editors begin a file with a byte order mark.
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
        for (number, line) in lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#')) {
            if let Err(problem) = tokens.add(line) {
                first_problem.get_or_insert_with(|| format!("line {number}: {problem}"));
            }
        }
        (tokens, first_problem)
    }

    fn add(&mut self, line: &str) -> Result<(), LineError> {
        let [name, token] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(LineError::NotTwoWords);
        };
        auth::check_name(name)?;
        if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(LineError::Token);
        }
        let hash = token
            .strip_prefix("sha256:")
            .map_or_else(|| sha256_hex(token.as_bytes()), str::to_ascii_lowercase);
        if hash.len() != 64 || !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(LineError::Hash);
        }
        if self.0.iter().any(|(_, known)| *known == hash) {
            return Err(LineError::Duplicate);
        }
        self.0.push((name.into(), hash));
        Ok(())
    }

    /// Returns the name of a token. The time taken reveals nothing about the valid tokens.
    pub(crate) fn name_of(&self, token: &[u8]) -> Option<Arc<str>> {
        let given = sha256_hex(token);
        let mut found = None;
        for (name, hash) in &self.0 {
            if verify_slices_are_equal(hash.as_bytes(), given.as_bytes()).is_ok() {
                found = Some(name);
            }
        }
        // Refuse a short token even if its hash is listed: a script may have hashed an empty
        // variable.
        found.filter(|_| token.len() >= TOKEN_BYTES_MIN).cloned()
    }
}

/// Checks the `text` that is about to be written to the tokens file at `path`.
///
/// # Errors
///
/// A server would not load it.
pub fn check_tokens(path: &Path, text: &str) -> Result<(), ServerError> {
    let (_, problem) = Tokens::parse(text);
    problem.map_or(Ok(()), |problem| Err(ServerError::Tokens { path: path.into(), problem }))
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").field("count", &self.0.len()).finish_non_exhaustive()
    }
}

/// Returns the text of the file, and its mode if that exposes it to other users. Reads at most one
/// byte beyond `FILE_BYTES_MAX`, by which the caller notices an oversized file.
fn read(path: &Path) -> io::Result<(String, Option<u32>)> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    let metadata = file.metadata()?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    // Decode lossily, so that invalid bytes invalidate only their own line.
    let text = String::from_utf8_lossy(&bytes).into_owned();
    Ok((text, key_file::exposed_mode(&metadata)))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reload_keeps_only_the_tokens_that_it_can_read() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut tokens) = (directory.path().join("tokens"), Tokens::default());
        let (ann, bob) = ("a".repeat(32), "b".repeat(32));
        let mut names_after = |content: Option<&[u8]>| {
            let _ = std::fs::remove_file(&path);
            if let Some(content) = content {
                let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
                file.unwrap().write_all(content).unwrap();
            }
            let is_clean = tokens.reload(&path).is_ok();
            (is_clean, Vec::from_iter(tokens.0.iter().map(|(name, _)| name.to_string())))
        };
        let (both, only_bob) = (format!("ann {ann}\nbob {bob}\n"), format!("bob {bob}\n"));
        for rest in [&b"replacement\n"[..], b"\xff \xfe\n", &[b'#'; 70_000]] {
            assert_eq!(
                names_after(Some(both.as_bytes())),
                (true, vec!["ann".into(), "bob".into()])
            );
            let edited = [only_bob.as_bytes(), rest].concat();
            assert_eq!(names_after(Some(&edited)), (false, vec!["bob".into()]));
        }
        assert_eq!(names_after(None), (false, Vec::new()));
    }

    proptest! {
        #[test]
        fn any_file_is_refused_or_admits_only_its_own_tokens(
            lines in vec(prop_oneof![".*", "#?[a-z/]{0,3}[ \t]+[!-~]{30,34}\r?"], 0..4),
            guess: Vec<u8>,
        ) {
            let text = lines.join("\n");
            let words = |line: &String| line.split_whitespace().map(String::from).collect();
            let lines: Vec<Vec<_>> = lines.iter().map(words).collect();
            match Tokens::parse(&text) {
                (tokens, None) => {
                    prop_assert_eq!(tokens.name_of(&guess), None);
                    for line in lines.iter().filter(|it| it.len() == 2 && !it[0].starts_with('#')) {
                        let name = tokens.name_of(line[1].as_bytes());
                        prop_assert_eq!(name.as_deref(), Some(&*line[0]));
                    }
                }
                (_, Some(problem)) => {
                    let mut secrets = lines.iter().flatten().filter(|word| word.len() >= 30);
                    prop_assert!(!secrets.any(|secret| problem.contains(secret)));
                }
            }
        }
    }
}
