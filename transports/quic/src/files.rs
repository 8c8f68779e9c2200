//! Certificate and key files. Keys are written for their owner only, and refused if exposed.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::Path;

use quorate_replicator::support::key_file;

use crate::{CredentialError, Secret};

/// The maximum file size, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Reads a certificate.
pub(crate) fn read_public(path: &Path) -> Result<String, CredentialError> {
    read(path, &open(path)?)
}

/// Reads a key, unless its permissions expose it to other users.
pub(crate) fn read_secret(path: &Path) -> Result<Secret, CredentialError> {
    let file = open(path)?;
    let metadata = file.metadata().map_err(|error| CredentialError::in_file(path, error))?;
    if let Some(mode) = key_file::exposed_mode(&metadata) {
        return Err(CredentialError::KeyReadable { path: path.into(), mode });
    }
    read(path, &file).map(Secret)
}

/// Writes a certificate into a new file.
pub(crate) fn write_public(path: &Path, text: &str) -> Result<(), CredentialError> {
    write(path, text, 0o644)
}

/// Writes a key into a new file of mode 0600.
pub(crate) fn write_secret(path: &Path, text: &str) -> Result<(), CredentialError> {
    write(path, text, 0o600)
}

fn open(path: &Path) -> Result<File, CredentialError> {
    if path.to_string_lossy().contains("-----BEGIN ") {
        let problem = "a setting that names a file has the text of a key or certificate instead";
        return Err(CredentialError::in_file(Path::new("…"), problem));
    }
    File::open(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => CredentialError::in_file(
            path,
            format_args!("{error}; correct the path, or make a new one with `quorate certs renew`"),
        ),
        _ => CredentialError::in_file(path, error),
    })
}

/// Reads the open `file` as UTF-8 text of at most `FILE_BYTES_MAX`. `path` is only for errors.
fn read(path: &Path, file: &File) -> Result<String, CredentialError> {
    let mut text = String::new();
    // Read one byte more than the limit, to detect a file that exceeds it.
    let read = file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text);
    let bytes = read.map_err(|error| match error.kind() {
        ErrorKind::InvalidData => CredentialError::in_file(
            path,
            "the file is no PEM text in UTF-8; convert DER or PKCS #12 with `openssl x509 -inform \
             der`, `openssl pkey -inform der` or `openssl pkcs12`",
        ),
        _ => CredentialError::in_file(path, error),
    })?;
    if bytes as u64 > FILE_BYTES_MAX {
        let problem = format!("the file exceeds the limit of {FILE_BYTES_MAX} bytes");
        return Err(CredentialError::in_file(path, problem));
    }
    Ok(text)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), CredentialError> {
    let problem = |error| CredentialError::in_file(path, error);
    let mut options = OpenOptions::new();
    // Never overwrite a file: it may be the only copy of a key.
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt as _;
        options.mode(mode);
    }
    #[cfg(not(unix))]
    let _ = mode;
    let mut file = options.open(path).map_err(problem)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.map_err(|error| {
        // A partial file is useless, and would block the next attempt.
        let _ = fs::remove_file(path);
        problem(error)
    })
}
