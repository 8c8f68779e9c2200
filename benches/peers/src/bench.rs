//! What all rows share: settings, programs, a temporary directory, and the report.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::arguments::Arguments;
use crate::common::cluster::target_directory;
use crate::programs::Programs;
use crate::report::Report;
use crate::{facts, interrupt};

/// One run of this program.
pub(crate) struct Bench {
    pub(crate) arguments: Arguments,
    pub(crate) programs: Programs,
    pub(crate) report: Report,
    directory: TempDir,
    selected: usize,
}

impl Bench {
    pub(crate) fn new(arguments: Arguments) -> Result<Self> {
        let parent = arguments.dir.clone().unwrap_or_else(target_directory);
        let directory = parent.canonicalize().and_then(tempfile::tempdir_in);
        let directory =
            directory.with_context(|| format!("cannot store data in {}", parent.display()))?;
        let programs = Programs::new(&arguments)?;
        let facts = facts::gather(&arguments, &programs, directory.path());
        let page = arguments.out.clone().unwrap_or_else(|| target_directory().join("peers.html"));
        let report = Report::new(page, facts);
        Ok(Self { arguments, programs, report, directory, selected: 0 })
    }

    /// Measures the row `id` if it is selected. `measure` gets an empty directory.
    ///
    /// A row that fails becomes a problem in the report, and the run continues.
    pub(crate) fn row(
        &mut self,
        id: &str,
        measure: impl FnOnce(&mut Self, &Path) -> Result<()>,
    ) -> Result<()> {
        if !self.arguments.selects(id) {
            return Ok(());
        }
        self.selected += 1;
        if self.arguments.list {
            println!("{id}");
            return Ok(());
        }
        let directory = tempfile::tempdir_in(&self.directory)?;
        let measured = measure(self, directory.path());
        interrupt::check()?;
        if let Err(error) = measured {
            self.report.problem(format!("{id}: {error:#}"));
        }
        self.report.save()
    }

    pub(crate) fn finish(self) -> Result<()> {
        ensure!(self.selected > 0, "the filters select no row; --list prints the names of all");
        if self.arguments.list { Ok(()) } else { self.report.finish() }
    }
}
