//! Measures wall time, CPU time and memory, using `/proc` instead of raw system calls.

use std::fs;
use std::time::{Duration, Instant};

/// Runs from [`start`](Self::start) to [`stop`](Self::stop).
#[derive(Debug)]
pub(crate) struct Meter {
    wall: Instant,
    process: Duration,
    machine: Duration,
}

/// The result of a [`Meter`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Metered {
    pub(crate) wall: Duration,
    /// Processor time of all threads of this process.
    pub(crate) process: Duration,
    /// Processor time of the whole machine.
    pub(crate) machine: Duration,
}

impl Metered {
    /// Returns the number of cores that other processes used.
    pub(crate) fn other_cores(&self) -> f64 {
        // Clamp at zero, because the two counters have different resolutions.
        self.machine.saturating_sub(self.process).div_duration_f64(self.wall)
    }
}

impl Meter {
    pub(crate) fn start() -> Self {
        Self { process: process(), machine: machine(), wall: Instant::now() }
    }

    pub(crate) fn stop(self) -> Metered {
        let wall = self.wall.elapsed();
        Metered {
            wall,
            process: process().saturating_sub(self.process),
            machine: machine().saturating_sub(self.machine),
        }
    }
}

/// Returns the resident memory of a process in bytes.
pub(crate) fn resident_bytes(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kib.unwrap_or_default() * 1024
}

/// Returns the CPU time of all live threads. No thread exits during a measurement.
fn process() -> Duration {
    let Ok(tasks) = fs::read_dir("/proc/self/task") else { return Duration::ZERO };
    let run = |task: fs::DirEntry| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    };
    Duration::from_nanos(tasks.flatten().filter_map(run).sum())
}

/// Returns the machine's non-idle CPU time, with a resolution of 10 ms.
fn machine() -> Duration {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = text.lines().next().unwrap_or_default().split_whitespace().skip(1);
    let ticks: Vec<u64> = ticks.filter_map(|ticks| ticks.parse().ok()).collect();
    // The columns are user, nice, system, idle, iowait, irq and softirq.
    let busy = [0, 1, 2, 5, 6].into_iter().filter_map(|column| ticks.get(column)).sum::<u64>();
    Duration::from_millis(busy * 10)
}
