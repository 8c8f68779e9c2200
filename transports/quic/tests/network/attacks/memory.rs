//! Measures the memory of this process.

/// Returns the resident memory (`VmRSS`) in bytes, or `None` if `/proc` does not report it.
pub(crate) fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

/// Measures memory growth from a baseline.
#[derive(Debug)]
pub(crate) struct Growth {
    since: Option<u64>,
}

impl Growth {
    pub(crate) fn from_here() -> Self {
        Self { since: resident_bytes() }
    }

    /// Returns the growth in bytes. Prints a notice and returns 0 if memory cannot be measured.
    pub(crate) fn bytes(&self, what: &str) -> u64 {
        let Some((before, now)) = self.since.zip(resident_bytes()) else {
            quorate_conformance::skip(&format!(
                "{what}: memory cannot be measured without /proc/self/status"
            ));
            return 0;
        };
        let growth = now.saturating_sub(before);
        println!("{what}: memory grew by {} KiB, to {} KiB", growth >> 10, now >> 10);
        growth
    }
}
