//! During a driver switch, keeps a single validator's generated key together with its data.
//!
//! The crate `quorate` writes the key and the genesis to `validator-STORE` in the data directory.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use quorate_storage::{Disk as _, RealDisk};

/// Stored; must not change.
const PREFIX: &str = "validator-";

/// Durably copies the files of `store`, if it has any, with their permissions.
pub(crate) fn copy(data_dir: &Path, store: [u8; 16], to: &Path) -> io::Result<()> {
    let name = name(u128::from_be_bytes(store));
    let (from, to) = (data_dir.join(&name), RealDisk::new(to.join(&name)));
    if !from.try_exists()? {
        return Ok(());
    }
    to.create_dir_all("")?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.root().join(entry.file_name());
        fs::copy(entry.path(), &copy)?;
        File::open(copy)?.sync_all()?;
    }
    to.sync_dir("")
}

/// Removes the files of all stores but `active`. Ignores errors, because no node reads leftovers.
pub(crate) fn remove_others(data_dir: &Path, active: [u8; 16]) {
    let names = RealDisk::new(data_dir).list("").unwrap_or_default();
    let stores =
        names.iter().filter_map(|it| u128::from_str_radix(it.strip_prefix(PREFIX)?, 16).ok());
    for store in stores.filter(|store| store.to_be_bytes() != active) {
        let _ = fs::remove_dir_all(data_dir.join(name(store)));
    }
}

fn name(store: u128) -> String {
    format!("{PREFIX}{store:032x}")
}
