//! Parses the location of backups: a path, `file:///PATH` or `s3://BUCKET/PREFIX`.

use std::io;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use quorate_replicator::support::new_path::{self, UnusualPath};

const FORMS: &str = "use a path, file:///PATH or s3://BUCKET/PREFIX";

/// Where a store keeps its objects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Location<'a> {
    /// An absolute path.
    Directory(PathBuf),
    /// `BUCKET/PREFIX`.
    S3(&'a str),
}

/// Why a text is not a valid backup location.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocationError {
    /// The path is probably a mistake, such as one with an unexpanded `~`.
    #[error("the location {0}; {FORMS}")]
    UnusualPath(UnusualPath),
    #[error("invalid file URL; expected file:///PATH in UTF-8")]
    FileUrl,
    #[error("unsupported location `{scheme}://…`; {FORMS}")]
    Scheme { scheme: String },
    /// The path cannot be made absolute.
    #[error("invalid directory {path:?}: {cause}")]
    Directory { path: String, cause: io::Error },
}

impl<'a> Location<'a> {
    /// Parses a path or a URL.
    ///
    /// Errors name only the scheme, because the rest of a URL may contain a password.
    pub(crate) fn parse(text: &'a str) -> Result<Self, LocationError> {
        match text.split_once("://") {
            None => match new_path::check(text.as_ref()) {
                Ok(()) => Self::directory(text),
                Err(unusual) => Err(LocationError::UnusualPath(unusual)),
            },
            Some(("file", rest)) => {
                let path = rest.strip_prefix("localhost").unwrap_or(rest);
                match percent_decode_str(path).decode_utf8() {
                    Ok(decoded) if path.starts_with('/') => Self::directory(&decoded),
                    _ => Err(LocationError::FileUrl),
                }
            }
            Some(("s3", path)) => Ok(Self::S3(path.trim_end_matches('/'))),
            Some((scheme, _)) => Err(LocationError::Scheme { scheme: scheme.into() }),
        }
    }

    fn directory(path: &str) -> Result<Self, LocationError> {
        let absolute = std::path::absolute(path);
        absolute
            .map(Self::Directory)
            .map_err(|cause| LocationError::Directory { path: path.into(), cause })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_file_urls_are_decoded_and_they_can_name_any_directory() {
        for (text, path) in [
            ("file:///a%20b/%C3%A4", "/a b/ä"),
            ("file://localhost/a", "/a"),
            ("file:///a/s3:/b", "/a/s3:/b"),
            ("/a%20b", "/a%20b"),
            ("/a/10:30/s3//b", "/a/10:30/s3/b"),
        ] {
            assert_eq!(Location::parse(text).unwrap(), Location::Directory(path.into()));
        }
        for text in ["file://host/a", "file://localhostile/a", "file:///%ff"] {
            assert!(Location::parse(text).is_err(), "{text}");
        }
    }
}
