//! The report of a simulation that has failed.

use std::fmt;

use super::driver::Driver;
use super::examination::Finding;

/// The most characters that are printed of a command, a value or a problem.
const CHARACTERS_MAX: usize = 1000;

/// A failed seed. It prints the command at fault, the likely cause, and how to repeat the run.
pub struct Failure {
    name: &'static str,
    driver: Driver,
    seed: u64,
    finding: Box<Finding>,
}

impl Failure {
    pub(super) fn new(name: &'static str, driver: Driver, seed: u64, finding: Finding) -> Self {
        Self { name, driver, seed, finding: Box::new(finding) }
    }

    /// Returns the seed that has failed.
    pub const fn seed(&self) -> u64 {
        self.seed
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, driver, seed, finding } = self;
        writeln!(f, "the simulation of `{name}` failed with seed {seed}")?;
        let mut line = |label: &str, text: &str| {
            let more = if text.chars().count() > CHARACTERS_MAX { "..." } else { "" };
            writeln!(f, "{label:>14}: {text:.CHARACTERS_MAX$}{more}")
        };
        for (label, text) in &finding.history {
            line(label, text)?;
        }
        let (cause, advice) = finding.cause.explain();
        line("problem", &finding.problem)?;
        line("likely cause", cause)?;
        line("to do", advice)?;
        write!(f, "{:>14}: .driver(Driver::{driver:?}).seeds([{seed}])", "repeat it with")
    }
}

// A test that returns or unwraps the failure prints this form.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}
