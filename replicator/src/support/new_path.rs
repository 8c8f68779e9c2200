//! Checks the path of a new directory for likely mistakes.
//!
//! scp or a shell would expand `nas:/backups`, `~/data` and `$DATA`, but quorate does not. It would
//! treat them as relative paths, and silently keep data in the working directory. To use such a
//! name on purpose, prefix it with `./`.

use std::path::{Component, Path};

use crate::{ErrorKind, into_error};

/// Why a path is probably a mistake. The message omits the path, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnusualPath {
    /// The path is relative, and its first component has this suspicious character, such as `~`.
    #[error(
        "is no plain relative path, because of the {0:?} in its first part: quorate expands no `~` \
         or variable, and reaches no HOST:PATH. Use an absolute path, or begin with `./` for a \
         local directory of that name"
    )]
    Relative(char),
    /// The path looks like a URL without its colon, such as `s3//bucket`.
    #[error(
        "looks like a URL without its `:`; add that, or begin with `./` for a local directory of \
         that name"
    )]
    Url,
    /// The path contains this control character.
    #[error("has the control character {0:?}, perhaps from the end of a line; remove it")]
    Control(char),
}

impl UnusualPath {
    /// Returns what the error means for the caller.
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

into_error!(UnusualPath);

/// Checks a path as the user has written it.
///
/// # Errors
///
/// The path looks like a URL, a remote path or an unexpanded variable, or has a control character.
pub fn check(path: &Path) -> Result<(), UnusualPath> {
    let text = path.to_string_lossy();
    if let Some(control) = text.chars().find(|it| it.is_control()) {
        return Err(UnusualPath::Control(control));
    }
    // A path that begins with `/`, `./` or `../` is taken as intended.
    let Some(Component::Normal(first)) = path.components().next() else { return Ok(()) };
    let first = first.to_string_lossy();
    // Refuse a leading symbol such as `~`, and the marks of a host, a variable or a Windows path.
    let start = first.chars().next().filter(|it| !it.is_alphanumeric() && !"._".contains(*it));
    if let Some(unusual) = start.or_else(|| first.chars().find(|it| ":$\\".contains(*it))) {
        return Err(UnusualPath::Relative(unusual));
    }
    // Refuse a backup URL with a forgotten colon, such as `s3//bucket`.
    let is_scheme = ["s3", "file"].iter().any(|it| first.eq_ignore_ascii_case(it));
    if is_scheme && text[first.len()..].starts_with("//") { Err(UnusualPath::Url) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_path_must_look_like_one() {
        for path in
            ["data", ".q", "_a/b:c", "größe", "2027/$", "./~", "../a:b", "/a:b", "s3/a", "a@b"]
        {
            assert_eq!(check(path.as_ref()), Ok(()), "{path}");
        }
        for (path, unusual) in [
            ("ann@nas:/srv", UnusualPath::Relative(':')),
            ("s3:bucket", UnusualPath::Relative(':')),
            (r"C:\data", UnusualPath::Relative(':')),
            (r"\\nas\backups", UnusualPath::Relative('\\')),
            ("~/data", UnusualPath::Relative('~')),
            ("${DATA}/a", UnusualPath::Relative('$')),
            ("data-$NODE", UnusualPath::Relative('$')),
            ("\"/srv\"", UnusualPath::Relative('"')),
            (" /srv", UnusualPath::Relative(' ')),
            ("S3//bucket", UnusualPath::Url),
            ("/srv/data\r", UnusualPath::Control('\r')),
        ] {
            assert_eq!(check(path.as_ref()), Err(unusual), "{path}");
        }
    }
}
