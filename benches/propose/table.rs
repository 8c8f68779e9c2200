//! The figures that criterion does not show.

use std::time::Duration;

use crate::common::counting_disk::Counted;
use crate::common::median::median;
use crate::common::meter::Metered;

/// Shorter samples are discarded, because ramp-up and ramp-down dominate them.
const SAMPLE_MIN: Duration = Duration::from_millis(20);

/// All rows in the order in which they were measured.
#[derive(Debug, Default)]
pub(crate) struct Table(Vec<Row>);

/// The samples of one benchmark.
#[derive(Debug)]
pub(crate) struct Row {
    name: String,
    samples: Vec<Sample>,
    against: Option<(&'static str, f64)>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    frames: f64,
    wall: f64,
    process: f64,
    others: f64,
    synced: Counted,
}

impl Table {
    pub(crate) fn add(&mut self, row: Row) {
        if !row.samples.is_empty() {
            self.0.push(row);
        }
    }

    /// Sets the baseline of every row whose name contains `which` and that has none yet.
    pub(crate) fn compare(&mut self, which: &str, with: &'static str, rate: f64) {
        for row in &mut self.0 {
            if row.name.contains(which) && row.against.is_none() {
                row.against = Some((with, rate));
            }
        }
    }

    /// Prints medians over the samples.
    pub(crate) fn print(&self) {
        println!(
            "| bench | frames/s | CPU ns/frame | other cores | frames/sync | bytes/sync | syncs/s \
             | against | ratio |"
        );
        println!("|---|--:|--:|--:|--:|--:|--:|---|--:|");
        for row in &self.0 {
            let rate = row.median(|sample| sample.frames / sample.wall);
            let process = row.median(|sample| sample.process * 1e9 / sample.frames);
            let others = row.median(|sample| sample.others);
            let syncs = row.median(|sample| sample.synced.syncs as f64 / sample.wall);
            print!("| {} | {rate:.0} | {process:.0} | {others:.2} ", row.name);
            match row.bytes_per_sync() {
                Some(bytes) => {
                    print!("| {:.1} | {bytes} | {syncs:.0} ", row.frames_per_sync());
                }
                None => print!("| | | "),
            }
            match row.against {
                Some((with, against)) => {
                    println!("| {with} {against:.0}/s | {:.2} |", rate / against)
                }
                None => println!("| | |"),
            }
        }
    }
}

impl Row {
    pub(crate) fn new(name: String) -> Self {
        Self { name, samples: Vec::new(), against: None }
    }

    pub(crate) fn add(&mut self, frames: u64, metered: &Metered, synced: Counted) {
        if metered.wall < SAMPLE_MIN {
            return;
        }
        self.samples.push(Sample {
            frames: frames as f64,
            wall: metered.wall.as_secs_f64(),
            process: metered.process.as_secs_f64(),
            others: metered.other_cores(),
            synced,
        });
    }

    /// Sets a baseline of `rate` frames per second.
    pub(crate) fn compare(&mut self, with: &'static str, rate: f64) {
        self.against = Some((with, rate));
    }

    /// Returns the median rate in frames per second.
    pub(crate) fn rate(&self) -> Option<f64> {
        (!self.samples.is_empty()).then(|| self.median(|sample| sample.frames / sample.wall))
    }

    /// Returns the mean number of log bytes per sync, or `None` if there were no syncs.
    pub(crate) fn bytes_per_sync(&self) -> Option<usize> {
        let syncs = self.sum(|sample| sample.synced.syncs as f64);
        (syncs > 0.0).then(|| (self.sum(|sample| sample.synced.bytes as f64) / syncs) as usize)
    }

    /// Returns the mean number of frames per sync.
    pub(crate) fn frames_per_sync(&self) -> f64 {
        self.sum(|sample| sample.frames) / self.sum(|sample| sample.synced.syncs as f64).max(1.0)
    }

    fn sum(&self, what: impl Fn(&Sample) -> f64) -> f64 {
        self.samples.iter().map(what).sum()
    }

    fn median(&self, what: impl Fn(&Sample) -> f64) -> f64 {
        median(self.samples.iter().map(what))
    }
}
