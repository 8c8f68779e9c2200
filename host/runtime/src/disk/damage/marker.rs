//! The file `DAMAGE`, which makes the next start read everything. Each line is a finding.
//!
//! The file does not prevent a start. A successful start reports the findings, and removes the
//! file.

use quorate_storage::{Disk, OpenMode, replace_file};

/// Stored; must not change.
const NAME: &str = "DAMAGE";

const BYTES_MAX: u64 = 1 << 20;

/// Returns the findings, or `None` if the directory is not marked.
pub(crate) fn read(disk: &dyn Disk) -> Option<Vec<String>> {
    let file = disk.open(NAME, OpenMode::Read).ok()?;
    let mut bytes = vec![0; file.len().unwrap_or(0).min(BYTES_MAX) as usize];
    if file.read_at(0, &mut bytes).is_err() {
        return Some(vec![format!("{NAME} is unreadable")]);
    }
    Some(
        String::from_utf8_lossy(&bytes)
            .lines()
            .map(|it| it.replace(char::is_control, " "))
            .collect(),
    )
}

pub(crate) fn write(disk: &dyn Disk, findings: &[String]) {
    let text: String = findings.iter().map(|it| it.replace('\n', " ") + "\n").collect();
    if let Err(error) = replace_file(disk, NAME, text.as_bytes()) {
        tracing::warn!("cannot write {NAME}: {error}");
    }
}

/// Adds the findings that the file lacks.
pub(super) fn add(disk: &dyn Disk, findings: &[String]) {
    let mut all = read(disk).unwrap_or_default();
    let new = Vec::from_iter(findings.iter().filter(|it| !all.contains(it)).cloned());
    if !new.is_empty() {
        all.extend(new);
        write(disk, &all);
    }
}

pub(crate) fn remove(disk: &dyn Disk) {
    if let Err(error) = disk.remove(NAME).and_then(|()| disk.sync_dir("")) {
        tracing::warn!("cannot remove {NAME}: {error}");
    }
}
