//! Measures the memory of the test process.

use std::process::{self, Command};

/// Returns the resident memory of this process in bytes.
pub(crate) fn resident() -> u64 {
    // macOS has no `/proc`, and a Linux container may have no `ps`.
    let kibibytes = if cfg!(target_os = "linux") {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap().replace("kB", "")
    } else {
        let ps = Command::new("ps").args(["-o", "rss=", "-p", &process::id().to_string()]).output();
        String::from_utf8(ps.unwrap().stdout).unwrap()
    };
    kibibytes.trim().parse::<u64>().unwrap() << 10
}
