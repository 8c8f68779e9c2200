//! Decides how to read a CSV or TSV table, and refuses a table that could be read in two ways.
//!
//! A *dialect* is a delimiter and the rules for quotes. A *survey* is one pass over all rows in one
//! dialect, before anything is imported. It finds *flaws*, which are errors of quoting or encoding,
//! and *doubts*, which are signs that well-formed rows would be misread.

use std::io::{self, BufRead};

use super::csv::{Dialect, Row, Rows};
use super::cursor::{Location, Unreadable};
use super::header::{Header, has_number, named};
use super::mapping::Mapping;
use crate::cli::ImportArgs;
use crate::keys::ndjson::BadLine;

/// The detected layout of a CSV or TSV file.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub(super) dialect: Dialect,
    /// The line of the header, or of the first row if there is none.
    line: u64,
    /// `false` if `--columns` names the columns of a file that begins with data.
    has_header: bool,
    /// The names of the columns. A column without a name is not imported.
    pub(super) columns: Vec<String>,
    /// Whether the user has named the columns, so that an empty name skips its column.
    is_named_by_user: bool,
    /// Messages for the user about what was detected, such as skipped title lines.
    pub(super) notes: Vec<String>,
}

/// The optional checks of a survey for signs that the table is misread.
#[derive(Clone, Copy)]
struct Checks<'a> {
    /// Whether the first column has no name and is skipped. It must then hold only row numbers.
    drops_first: bool,
    /// The mapping with which to detect a second header among the rows. `None` if the user has
    /// passed `--header-line`.
    header_of: Option<&'a Mapping>,
}

/// The result of reading all rows in one dialect: the errors, and how quotes are used.
#[derive(Default)]
struct Survey {
    /// The first quoting or encoding error. The survey stops there.
    flaw: Option<BadLine>,
    /// The first sign that well-formed rows would be imported wrongly, such as a second header.
    doubt: Option<BadLine>,
    /// The line of the first row with a quoted field.
    first_quoted: Option<u64>,
    /// Whether a quoted field contains `""`, which suggests that a spreadsheet wrote the file.
    has_doubled_quote: bool,
    /// Whether an unquoted field contains a quote, which suggests that quotes are plain text.
    has_bare_quote: bool,
    /// The number of rows whose fields do not match the columns.
    misfits: u64,
}

impl Table {
    /// Scans the whole file to choose its dialect and to check its rows.
    ///
    /// Each call of `open` reads the file from its start. `has_known_quoting` means that the
    /// options or the file's name determine whether quotes enclose fields.
    pub(super) fn read<R: BufRead>(
        Header { mut dialect, row, skips_text }: Header,
        (options, mapping): (&ImportArgs, &Mapping),
        has_known_quoting: bool,
        open: impl Fn() -> io::Result<R>,
    ) -> Result<Self, Unreadable> {
        // Take the column names from `--columns`, or else from the header.
        let has_header = options.columns.is_none() || options.header_line.is_some();
        if let Some(flaw) = row.flaw.filter(|_| has_header) {
            return Err(flaw.into());
        }
        // Without a header, a space after a delimiter may be data, so keep it.
        dialect.is_padded &= has_header;
        let (line, names) = (row.line, options.columns.as_ref().unwrap_or(&row.fields));
        let columns = mapping.columns(names).map_err(|it| Location::of_line(line).problem(it))?;
        let is_named_by_user = options.columns.is_some();
        let title = format!("the header is in line {line}; the lines above it are skipped");
        let notes = Vec::from_iter(skips_text.then_some(title));
        let mut table = Self { dialect, line, has_header, columns, is_named_by_user, notes };

        // Read all rows once (`survey`) to find problems before anything is imported. A first
        // column without a name is skipped. If rows are stored whole (`keeps_all`), that could lose
        // data, so check that the column holds only row numbers.
        let drops_first = table.columns[0].is_empty() && !is_named_by_user && mapping.keeps_all();
        let checks =
            Checks { drops_first, header_of: options.header_line.is_none().then_some(mapping) };
        let mut survey = table.survey(open()?, checks)?;
        // A quoted name in the header also shows that quotes enclose fields.
        let is_known = has_known_quoting || (has_header && row.has_quoted);
        if let Some(quoted) =
            survey.first_quoted.filter(|_| dialect.delimiter == b'\t' && !is_known)
        {
            // Quotes in a tab-separated file are ambiguous: spreadsheets use them to enclose
            // fields, but in database dumps they are text. Read the file both ways and compare.
            let mut plain = table.clone();
            plain.dialect = Dialect { has_quoting: false, is_padded: false, ..dialect };
            let as_text = plain.survey(open()?, checks)?;
            // Quoting is needed if it makes more rows match the columns.
            let needs_quoting = survey.flaw.is_none() && survey.misfits < as_text.misfits;
            let is_spreadsheet = survey.has_doubled_quote || needs_quoting;
            let is_dump = survey.has_bare_quote || survey.flaw.is_some();
            // Keep quotes as text if only a dump fits the evidence. A flaw in `as_text` can only be
            // one of encoding or size, and is reported below. If both or neither fit, ask the user.
            if (is_dump && !is_spreadsheet) || as_text.flaw.is_some() {
                plain.notes.push("quotes are kept as text".into());
                (table, survey) = (plain, as_text);
            } else if is_dump || !is_spreadsheet {
                let reason = "these quotes may enclose a field or be text; pass --format csv to \
                              remove them, or --format tsv to keep them";
                return Err(Location::of_line(quoted).problem(reason).into());
            }
        }
        if let Some(problem) = survey.flaw.or(survey.doubt) {
            return Err(problem.into());
        }
        let numbers = "the first column has no name; its row numbers are skipped";
        table.notes.extend(drops_first.then(|| numbers.into()));
        Ok(table)
    }

    /// Returns the rows below the header.
    pub(super) fn rows<R: BufRead>(&self, text: R) -> Result<Rows<R>, Unreadable> {
        let mut rows = Rows::new(text, self.dialect);
        rows.skip_to(self.line)?;
        if self.has_header {
            rows.next()?;
        }
        Ok(rows)
    }

    /// Fails if a row lacks a column, or has a field that no column would store.
    pub(super) fn check(&self, Row { line, fields, .. }: &Row) -> Result<(), BadLine> {
        let Self { columns, .. } = self;
        // A column without a name is not imported, so a value in it is an error. There are two
        // exceptions. The first column may hold row numbers, which `doubt` checks. And if the names
        // come from `--columns` (`is_named_by_user`), an empty name asks to skip the column.
        let has_no_column = |at: &usize| match columns.get(*at) {
            Some(name) => {
                name.is_empty() && *at > 0 && !self.is_named_by_user && !fields[*at].is_empty()
            }
            // An extra field is an error even if it is empty: an unquoted delimiter may have
            // shifted the row.
            None => true,
        };
        // `named` counts the columns up to the last one that has a name.
        let reason = if fields.len() < named(columns) {
            format!("has {} fields, but the header has {}", fields.len(), named(columns))
        } else if let Some(at) = (0..fields.len()).find(has_no_column) {
            format!(
                "field {} has no name in the header; quote a field that contains the delimiter, \
                 or name all with --header-line and --columns",
                at + 1
            )
        } else {
            return Ok(());
        };
        Err(Location::of_line(*line).problem(reason))
    }

    /// Reads the rows of `text` in the table's dialect, up to the first malformed one. Returns the
    /// problems that it found, and how the rows use quotes.
    fn survey(&self, text: impl BufRead, checks: Checks<'_>) -> Result<Survey, Unreadable> {
        let (mut rows, mut survey) = (self.rows(text)?, Survey::default());
        for number in 0.. {
            let row = match rows.next() {
                Ok(Some(row)) => row,
                Ok(None) => break,
                // An oversized row may come from an unclosed quote. Count it as quoted, so that the
                // caller also tries to read the quotes as text.
                Err(Unreadable::Malformed(flaw)) => {
                    Row { line: flaw.line, flaw: Some(flaw), has_quoted: true, ..Row::default() }
                }
                Err(error) => return Err(error),
            };
            survey.first_quoted =
                survey.first_quoted.or_else(|| row.has_quoted.then_some(row.line));
            survey.has_doubled_quote |= row.has_doubled_quote;
            survey.has_bare_quote |= row.has_bare_quote;
            if row.flaw.is_some() {
                return Ok(Survey { flaw: row.flaw, ..survey });
            }
            survey.misfits += u64::from(self.check(&row).is_err());
            survey.doubt = survey.doubt.or_else(|| self.doubt(&row, number, checks));
        }
        Ok(survey)
    }

    /// Returns an error if a row suggests that the table is being misread, as a second header does.
    /// `number` counts the rows from 0.
    fn doubt(
        &self,
        Row { line, fields, .. }: &Row,
        number: u64,
        Checks { drops_first, header_of }: Checks<'_>,
    ) -> Option<BadLine> {
        let names = || self.columns.iter().filter(|name| !name.is_empty());
        let is_in_row =
            |name: &String| fields.iter().any(|it| it.trim().eq_ignore_ascii_case(name));
        // A row looks like a header if it begins with a byte order mark, as in concatenated files,
        // or repeats all column names, or has the required names and no number.
        let is_header = |mapping: &Mapping| {
            fields[0].starts_with('\u{feff}')
                || names().all(is_in_row)
                || !has_number(fields) && mapping.has_required(fields)
        };
        // A line such as `---+---` below the header comes from Markdown or a SQL shell.
        let is_rule = |field: &String| field.chars().all(|it| "-:+| ".contains(it));
        let reason = if number == 0 && fields.concat().contains("---") && fields.iter().all(is_rule)
        {
            "the table is drawn for display; save it as CSV".into()
        } else if header_of.is_some_and(is_header) {
            format!(
                "another table or file seems to begin here; import each part by \
                 itself, or say which line is the only header with --header-line {}",
                if self.has_header { self.line } else { *line }
            )
        } else if drops_first && fields[0].trim().parse() != Ok(number) {
            // pandas writes an unnamed column of row numbers from 0, which is safe to skip. Other
            // numbers could be data, such as customer ids.
            format!(
                "the first column has no name, and is no count of the rows from 0; pass \
                 --header-line {} with --columns 'NAME{rest}' to store it, or with --columns \
                 '{rest}' to skip it",
                self.line,
                rest = Vec::from_iter(
                    self.columns.iter().map(|it| it.replace(',', " ").replace('\'', r"'\''"))
                )
                .join(",")
            )
        } else {
            return None;
        };
        Some(Location::of_line(*line).problem(reason))
    }
}
