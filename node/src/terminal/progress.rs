//! The line at the bottom of a terminal that shows how far a long command has come.
//!
//! A process has at most one. Without a terminal on standard error, nothing is shown.

use std::io::{self, IsTerminal as _};
use std::time::Duration;
use std::{fmt, fs};

use indicatif::{HumanBytes, ProgressBar, ProgressState, ProgressStyle};
use parking_lot::{Mutex, MutexGuard};

use crate::terminal::escape::one_line;

/// Time between two updates of the line.
const TICK: Duration = Duration::from_millis(200);

static SHOWN: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Shows the line until it is dropped.
#[derive(Debug)]
pub(crate) struct ProgressDisplay(());

impl ProgressDisplay {
    /// Shows an activity with its duration, and with the latest [`report`].
    pub(crate) fn of(activity: &str) -> Option<Self> {
        Self::show(&format!("{{spinner}} {activity}  {{elapsed}}  {{wide_msg}}"), None)
    }

    /// Like [`of`](Self::of), for work on files. It also shows the bytes read and written.
    pub(crate) fn of_files(activity: &str) -> Option<Self> {
        Self::show(&format!("{{spinner}} {activity}  {{elapsed}}  {{files}}  {{wide_msg}}"), None)
    }

    /// Shows a bar, which [`advance_to`](Self::advance_to) fills.
    pub(crate) fn bar(total: u64) -> Option<Self> {
        Self::show("{wide_bar} {percent:>3} %  {msg}  {elapsed} of {duration}", Some(total))
    }

    pub(crate) fn advance_to(&self, position: u64) {
        shown().iter().for_each(|bar| bar.set_position(position));
    }

    fn show(template: &str, total: Option<u64>) -> Option<Self> {
        if !io::stderr().is_terminal() {
            return None;
        }
        let files = |_: &ProgressState, out: &mut dyn fmt::Write| {
            // Writing to the line's buffer cannot fail.
            let _ = out.write_str(&file_traffic().unwrap_or_default());
        };
        let style = ProgressStyle::with_template(template).expect("a fixed template");
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        bar.set_style(style.tick_chars("|/-\\ ").with_key("files", files));
        bar.tick();
        // A thread draws the line, because the command may block.
        bar.enable_steady_tick(TICK);
        *shown() = Some(bar);
        Some(Self(()))
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        shown().take().iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Shows what the command has done so far, in place of the previous report.
pub(crate) fn report(done: impl fmt::Display) {
    shown().iter().for_each(|bar| bar.set_message(one_line(&done.to_string())));
}

/// Returns whether anyone would see a [`report`].
pub(crate) fn is_shown() -> bool {
    shown().is_some()
}

/// Runs `write`, whose whole lines then appear above the progress.
pub(crate) fn hide_while<T>(write: impl FnOnce() -> T) -> T {
    let bar = shown().clone();
    match bar {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

fn shown() -> MutexGuard<'static, Option<ProgressBar>> {
    SHOWN.lock()
}

/// Describes how much this process has read and written, if the system counts that.
fn file_traffic() -> Option<String> {
    let counters = fs::read_to_string("/proc/self/io").ok()?;
    let bytes = |name| counters.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    let (read, written) = (HumanBytes(bytes("rchar: ")?), HumanBytes(bytes("wchar: ")?));
    Some(format!("{read} read, {written} written"))
}
