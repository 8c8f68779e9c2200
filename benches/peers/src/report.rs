//! Collects the results, prints them as Markdown, and keeps the page up to date.

pub(crate) mod cells;
mod page;
mod plot;
mod section;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

pub(crate) use plot::Axes;
pub(crate) use section::Heading;
use section::{Section, markdown_line};

/// The results so far.
#[derive(Debug)]
pub(crate) struct Report {
    page: PathBuf,
    facts: Vec<(&'static str, String)>,
    problems: Vec<String>,
    sections: Vec<Section>,
}

impl Report {
    pub(crate) fn new(page: PathBuf, facts: Vec<(&'static str, String)>) -> Self {
        Self { page, facts, problems: Vec::new(), sections: Vec::new() }
    }

    /// Adds a line to the table under `heading`, and prints it.
    pub(crate) fn line(&mut self, heading: &Heading, cells: Vec<String>) {
        let section = self.section(heading);
        if section.lines.is_empty() {
            print!("{}", section.markdown());
        }
        print!("{}", markdown_line(&cells));
        section.lines.push(cells);
    }

    /// Adds a point to the plot with `axes` under `heading`.
    pub(crate) fn point(&mut self, heading: &Heading, axes: Axes, series: &str, x: &str, y: f64) {
        self.section(heading).plot(axes).add(series, x, y);
    }

    fn section(&mut self, heading: &Heading) -> &mut Section {
        if self.sections.last().is_none_or(|last| last.heading != *heading) {
            self.sections.push(Section::new(*heading));
        }
        self.sections.last_mut().expect("a section was just added")
    }

    /// Records something that makes a figure doubtful or missing.
    pub(crate) fn problem(&mut self, problem: String) {
        eprintln!("problem: {problem}");
        self.problems.push(problem);
    }

    /// Writes the page, so that an interrupted run keeps its finished rows.
    pub(crate) fn save(&self) -> Result<()> {
        let html = page::render(&self.facts, &self.problems, &self.sections)?;
        std::fs::write(&self.page, html)
            .with_context(|| format!("cannot write {}", self.page.display()))
    }

    /// Prints everything again in one piece. Fails if there were problems.
    pub(crate) fn finish(self) -> Result<()> {
        println!("\n# Results\n");
        self.facts.iter().for_each(|(name, value)| println!("- {name}: {value}"));
        self.sections.iter().for_each(|section| print!("{}", section.markdown()));
        eprintln!("\nwrote {}", self.page.display());
        ensure!(self.problems.is_empty(), "problems:\n{}", self.problems.join("\n"));
        Ok(())
    }
}
