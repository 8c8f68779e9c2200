//! Durable files outside a [`Disk`](crate::Disk), such as keys and backups.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Creates a file that must not exist, with the permissions `mode`.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(mode).open(path)
}

/// Writes and flushes a file that must not exist. The caller flushes its directory.
pub fn write_new(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = create_new(path, mode)?;
    file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| {
        // A partial file would block the next attempt.
        let _ = fs::remove_file(path);
    })
}

/// Flushes a directory, so that files created, renamed or removed in it survive a crash.
///
/// # Errors
///
/// [`ErrorKind::Unsupported`] if the file system cannot flush directories.
pub fn flush(directory: &File) -> io::Result<()> {
    directory.sync_all().map_err(|error| match error.kind() {
        // Such a file system answers with `EINVAL`, or says that the call is not supported.
        ErrorKind::InvalidInput | ErrorKind::Unsupported => io::Error::new(
            ErrorKind::Unsupported,
            "the file system cannot flush a directory, so a crash could lose new files; use a \
             local disk",
        ),
        _ => error,
    })
}

/// Like [`flush`], but succeeds if the file system cannot flush directories. Use it for copies such
/// as backups, which may be on any file system.
///
/// # Errors
///
/// The directory cannot be opened, or its flush has failed.
pub fn flush_if_supported(directory: &Path) -> io::Result<()> {
    match flush(&File::open(directory)?) {
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        flushed => flushed,
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn missing_flush_is_named_and_is_no_error_for_a_copy() {
        // Like some shares, this file system answers the flush with EINVAL.
        let error = flush(&File::open("/proc").unwrap()).unwrap_err();
        assert!(error.to_string().contains("cannot flush a directory"), "{error}");
        flush_if_supported(Path::new("/proc")).unwrap();
        flush_if_supported(Path::new("/proc/missing")).unwrap_err();
    }
}
