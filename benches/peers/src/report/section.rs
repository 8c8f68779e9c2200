//! A table of results with its plots.

use super::plot::{Axes, Plot};

/// The fixed text of a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heading {
    pub(crate) title: &'static str,
    /// Paragraphs that explain how the figures are measured.
    pub(crate) method: &'static [&'static str],
    /// The names of the columns. The first two hold text, the others figures.
    pub(crate) columns: &'static [&'static str],
}

#[derive(Debug)]
pub(super) struct Section {
    pub(super) heading: Heading,
    pub(super) lines: Vec<Vec<String>>,
    pub(super) plots: Vec<Plot>,
}

impl Section {
    pub(super) fn new(heading: Heading) -> Self {
        Self { heading, lines: Vec::new(), plots: Vec::new() }
    }

    /// Returns the plot with `axes`, and adds it if it is new.
    pub(super) fn plot(&mut self, axes: Axes) -> &mut Plot {
        let index = self.plots.iter().position(|plot| plot.axes == axes).unwrap_or_else(|| {
            self.plots.push(Plot::new(axes));
            self.plots.len() - 1
        });
        &mut self.plots[index]
    }

    pub(super) fn markdown(&self) -> String {
        let Heading { title, columns, .. } = self.heading;
        let figures = "--:|".repeat(columns.len() - 2);
        let head = format!("\n## {title}\n\n| {} |\n|---|---|{figures}\n", columns.join(" | "));
        self.lines.iter().fold(head, |text, cells| text + &markdown_line(cells))
    }
}

pub(super) fn markdown_line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}
