//! Shows progress on standard error: a bar on a terminal, and plain lines otherwise.

use std::time::{Duration, Instant};

use crate::terminal::escape::one_line;
use crate::terminal::progress;
use crate::terminal::stderr::eprint_line;

/// Time between plain lines, unless `--report-every` is set.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Progress through an input of known size.
#[derive(Debug)]
pub(crate) struct ImportProgress {
    bar: Option<progress::ProgressDisplay>,
    /// If set, write one line per this many frames instead of one every few seconds.
    every: Option<u64>,
    bytes_total: u64,
    begun: Instant,
    reported_at: Instant,
    reported: u64,
}

impl ImportProgress {
    pub(crate) fn new(bytes_total: u64, every: Option<u64>) -> Self {
        let bar = every.is_none().then(|| progress::ProgressDisplay::bar(bytes_total)).flatten();
        let now = Instant::now();
        Self { bar, every, bytes_total, begun: now, reported_at: now, reported: 0 }
    }

    /// Records the total frames answered and input bytes read.
    pub(crate) fn update(&mut self, frames: u64, bytes: u64) {
        if let Some(bar) = &self.bar {
            progress::report(format_args!("{frames} frames"));
            bar.advance_to(bytes);
            return;
        }
        let due = match self.every {
            Some(every) => frames - self.reported >= every,
            None => self.reported_at.elapsed() >= LINE_INTERVAL,
        };
        if due {
            self.reported = frames;
            self.reported_at = Instant::now();
            let percent = (bytes * 100).checked_div(self.bytes_total).unwrap_or(100);
            let seconds = self.begun.elapsed().as_secs_f64();
            self.log(&format!("{frames} frames answered, {percent} % of the file, {seconds:.1} s"));
        }
    }

    /// Writes a line, which may quote the input.
    pub(crate) fn log(&self, line: &str) {
        eprint_line(&format!("{}\n", one_line(line)));
    }
}
