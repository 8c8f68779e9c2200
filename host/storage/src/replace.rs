//! Replaces a small file atomically.

use std::io;

use crate::disk::{Disk, OpenMode, remove_if_exists};

/// Gives the file `name` in the root of `disk` this content, durably.
///
/// A crash during the call leaves the old content or the new one.
pub fn replace_file(disk: &dyn Disk, name: &str, content: &[u8]) -> io::Result<()> {
    let temporary = format!("{name}.tmp");
    remove_if_exists(disk, &temporary)?;
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    file.write_at(0, content)?;
    file.sync()?;
    disk.rename(&temporary, name)?;
    disk.sync_dir("")
}

#[cfg(all(test, feature = "sim-disk"))]
mod tests {
    use super::*;
    use crate::disk::{Keep, SimDisk};

    #[test]
    fn power_cut_leaves_the_old_content_only_before_the_call_returns() {
        for (seed, keep) in (0..).zip([Keep::None, Keep::All, Keep::Random, Keep::Random]) {
            for operations in 0.. {
                let disk = SimDisk::new(seed);
                replace_file(&disk, "NOTE", b"old").unwrap();
                disk.cut_at(disk.ops() + operations);
                let has_returned = replace_file(&disk, "NOTE", b"new").is_ok();
                let found = &disk.fork(keep).files()["NOTE"];
                let is_right = found == b"new" || (found == b"old" && !has_returned);
                assert!(is_right, "seed {seed}, cut after {operations} operations: {found:?}");
                if has_returned {
                    break;
                }
            }
        }
    }
}
