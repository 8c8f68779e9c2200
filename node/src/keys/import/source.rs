//! The records of the file to import, in any of its formats.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::Path;

use super::csv::{Dialect, Rows};
use super::cursor::{Location, Unreadable};
use super::header::Header;
use super::json_array::Elements;
use super::json_layout;
use super::mapping::Mapping;
use crate::cli::{ImportArgs, ImportFormat};
use crate::exit::Failure;
use crate::keys::ndjson::{self, BadLine, Line, Lines};
use crate::terminal::stderr::eprint_line;

/// The size of the read buffer. The format and a CSV header are detected from its first content.
const BUFFER_BYTES: usize = 1 << 20;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// An operation of the file.
#[derive(Debug)]
pub(super) struct Record {
    /// Increases through the file: the line number, or the number of an array's element.
    pub(super) serial: u64,
    pub(super) location: Location,
    pub(super) line: Line,
}

#[derive(Debug)]
pub(super) struct Source<'a> {
    path: &'a Path,
    mapping: Mapping,
    reader: Reader,
}

#[derive(Debug)]
enum Reader {
    Lines(Lines<BufReader<File>>),
    Array { elements: Elements<BufReader<File>>, count: u64 },
    Table { rows: Rows<BufReader<File>>, columns: Vec<String>, header: Header },
}

impl<'a> Source<'a> {
    /// Begins to read `file`, which is the one that `arguments` name.
    pub(super) fn new(file: File, arguments: &'a ImportArgs) -> Result<Self, Failure> {
        let (path, mapping) = (&*arguments.file, Mapping::of(arguments));
        let reader =
            Reader::new(file, arguments, &mapping).map_err(|error| failure(path, error))?;
        Ok(Self { path, mapping, reader })
    }

    /// Reads the whole file if a mistake in one record can hide where the next begins.
    pub(super) fn check_syntax(mut self) -> Result<(), Failure> {
        let mut has_warned = false;
        loop {
            let has_more = match &mut self.reader {
                Reader::Lines(_) => Ok(false),
                Reader::Array { elements, .. } => elements.next().map(|next| next.is_some()),
                Reader::Table { rows, header, .. } => rows.next().map(|next| {
                    let Some((line, fields)) = next else { return false };
                    let has_rows = |field: &String| field.contains('\n') && field.contains('\t');
                    if header.dialect.has_tabs() && !has_warned && fields.iter().any(has_rows) {
                        has_warned = true;
                        let problem = "quotes join several lines; `--format tsv` keeps them apart";
                        eprint_line(&format!("{}:{line}: {problem}\n", self.path.display()));
                    }
                    true
                }),
            };
            if !has_more.map_err(|error| failure(self.path, error))? {
                return Ok(());
            }
        }
    }

    /// Returns the key of the import's progress, given the digest of the file. The same serial
    /// stands for another operation if the file is read in another way.
    pub(super) fn identity(&self, content: &blake3::Hash) -> blake3::Hash {
        let format = match (&self.reader, &self.mapping) {
            // Imports that an older version began have this key.
            (Reader::Lines(_), Mapping::Operations) => return *content,
            (Reader::Lines(_), _) => "ndjson",
            (Reader::Array { .. }, _) => "json",
            (Reader::Table { header, .. }, _) if header.dialect == Dialect::TSV => "tsv",
            (Reader::Table { .. }, _) => "csv",
        };
        let records = match &self.mapping {
            Mapping::Operations => None,
            Mapping::Records { shard, key, value } => Some((shard.as_str(), key, value)),
        };
        let identity = serde_json::json!([content.to_string(), format, records]);
        blake3::hash(identity.to_string().as_bytes())
    }

    /// Returns the choices in reading the file that its user should know.
    pub(super) fn notes(&self) -> Vec<String> {
        let Reader::Table { header, columns, .. } = &self.reader else { return Vec::new() };
        let (path, line) = (self.path.display(), header.lines_above + 1);
        let title = format!("{path}: the header is in line {line}; the lines above it are skipped");
        let quotes = format!("{path}: quotes are kept as text; `--format csv` removes them");
        let numbers = format!("{path}: the first column has no name; its row numbers are skipped");
        let notes = [
            (columns[0].is_empty(), numbers),
            (header.skips_text, title),
            (header.dialect == Dialect::TSV, quotes),
        ];
        notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
    }

    /// Returns the number of bytes read.
    pub(super) fn bytes(&self) -> u64 {
        match &self.reader {
            Reader::Lines(lines) => lines.bytes(),
            Reader::Array { elements, .. } => elements.bytes(),
            Reader::Table { rows, .. } => rows.bytes(),
        }
    }

    /// Returns the next record, or why it is not an operation.
    pub(super) fn next(&mut self) -> Result<Option<Result<Record, BadLine>>, Failure> {
        self.reader.next(&self.mapping).map_err(|error| failure(self.path, error))
    }
}

impl Reader {
    fn new(file: File, arguments: &ImportArgs, mapping: &Mapping) -> Result<Self, Unreadable> {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
        match reader.fill_buf()? {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                let reason = "the file is UTF-16; save it as UTF-8, or convert it with `iconv -f \
                              UTF-16 -t UTF-8`";
                return Err(Location::of_line(1).problem(reason).into());
            }
            start if start.starts_with(UTF8_MARK) => reader.consume(UTF8_MARK.len()),
            _ => {}
        }
        let mut format =
            arguments.format.unwrap_or_else(|| detect(&arguments.file, reader.buffer(), mapping));
        if arguments.format.is_none() && format == ImportFormat::Ndjson {
            // A nested object on a line of its own would pass for a record.
            let start = reader.stream_position()?;
            if json_layout::spans_lines(&mut reader)? {
                format = ImportFormat::Json;
            }
            reader.seek(SeekFrom::Start(start))?;
        }
        Ok(match format {
            ImportFormat::Ndjson => Self::Lines(Lines::new(reader)),
            ImportFormat::Json => Self::Array { elements: Elements::new(reader)?, count: 0 },
            ImportFormat::Csv | ImportFormat::Tsv => Self::table(reader, arguments, mapping)?,
        })
    }

    fn table(
        mut reader: BufReader<File>,
        arguments: &ImportArgs,
        mapping: &Mapping,
    ) -> Result<Self, Unreadable> {
        let mut header = header(reader.buffer(), mapping);
        if arguments.format == Some(ImportFormat::Tsv) {
            header.dialect = Dialect::TSV;
        } else if header.dialect.has_tabs()
            && arguments.format.is_none()
            && !is_named(&arguments.file, "csv")
        {
            let start = reader.stream_position()?;
            let mut rows = Rows::new(&mut reader, header.dialect);
            rows.skip_lines(header.lines_above)?;
            if rows.has_quotes_as_text()? {
                header.dialect = Dialect::TSV;
            }
            reader.seek(SeekFrom::Start(start))?;
        }
        let mut rows = Rows::new(reader, header.dialect);
        rows.skip_lines(header.lines_above)?;
        let (line, names) =
            rows.next()?.ok_or_else(|| Location::of_line(1).problem("the file has no header"))?;
        let columns = mapping.columns(&names).map_err(|it| Location::of_line(line).problem(it))?;
        Ok(Self::Table { rows, columns, header })
    }

    fn next(&mut self, mapping: &Mapping) -> Result<Option<Result<Record, BadLine>>, Unreadable> {
        let next = match self {
            Self::Lines(lines) => {
                let parse = |json: &[u8], number| match mapping {
                    Mapping::Operations => ndjson::parse(json, number),
                    _ => mapping.object(json).map_err(|it| Location::of_line(number).problem(it)),
                };
                lines.next(parse)?.map(|(number, line)| (number, Location::of_line(number), line))
            }
            Self::Array { elements, count } => elements.next()?.map(|(location, json)| {
                *count += 1;
                (*count, location, mapping.object(json).map_err(|it| location.problem(it)))
            }),
            Self::Table { rows, columns, .. } => rows.next()?.map(|(number, fields)| {
                let location = Location::of_line(number);
                (number, location, mapping.row(columns, &fields).map_err(|it| location.problem(it)))
            }),
        };
        Ok(next.map(|(serial, location, line)| Ok(Record { serial, location, line: line? })))
    }
}

fn header(start: &[u8], mapping: &Mapping) -> Header {
    Header::find(start, |header| mapping.columns(header).is_ok())
}

fn is_named(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
}

/// Determines the format from the beginning of a file, and then from its name.
fn detect(path: &Path, start: &[u8], mapping: &Mapping) -> ImportFormat {
    match start.trim_ascii_start() {
        [b'{', ..] => ImportFormat::Ndjson,
        [b'[', rest @ ..] if matches!(rest.trim_ascii_start(), [b'{' | b']', ..]) => {
            ImportFormat::Json
        }
        _ if is_named(path, "csv") || is_named(path, "tsv") || header(start, mapping).is_usable => {
            ImportFormat::Csv
        }
        [b'[', ..] if is_named(path, "json") => ImportFormat::Json,
        // A bad first line must not prevent the import of the others.
        _ => ImportFormat::Ndjson,
    }
}

fn failure(path: &Path, error: Unreadable) -> Failure {
    match error {
        Unreadable::Io(error) => Failure::file(path, &error),
        Unreadable::Malformed(problem) => Failure::usage(format!("{}:{problem}", path.display())),
    }
}
