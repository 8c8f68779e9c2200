//! Reads and replaces the small files of a cluster. A failure names the file.

use std::io::Write as _;
use std::path::Path;
use std::{fs, io};

use crate::exit::Failure;
use crate::terminal::output_file::{self, Access, OutputFile};

/// Atomically replaces a file that is not secret.
pub(crate) fn replace(path: &Path, text: impl AsRef<[u8]>) -> Result<(), Failure> {
    output_file::replace(path, text.as_ref()).map_err(|error| Failure::file(path, &error))
}

pub(crate) fn replace_secret(path: &Path, text: &str) -> Result<(), Failure> {
    let output = OutputFile::create(path, Access::Secret);
    let written =
        output.and_then(|it| it.file().write_all(text.as_bytes()).and_then(|()| it.commit()));
    written.map_err(|error| Failure::file(path, &error))
}

/// Reads a file that counts as empty if it is missing.
pub(crate) fn read_if_present(file: &Path) -> Result<String, Failure> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(|error| Failure::file(file, &error)),
    }
}
