//! The records of the file to import, in any of its formats.
//!
//! The formats are NDJSON (one object on each line), a JSON array, and a *table* (CSV or TSV). A
//! *record* is one object or row. The *mapping* turns a record into a put or a delete.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::path::Path;
use std::sync::Arc;

use super::csv::Rows;
use super::cursor::{Location, Unreadable};
use super::header::{LINES_ABOVE_MAX, Top, is_json, line_starts, named};
use super::json_array::Elements;
use super::json_layout;
use super::mapping::Mapping;
use super::table::Table;
use super::text::{INVALID_TEXT, Text};
use crate::cli::{ImportArgs, ImportFormat};
use crate::exit::Failure;
use crate::keys::ndjson::{self, BadLine, Line, Lines};

/// How many bytes at the start of a file are examined to detect its format and its header.
const START_BYTES: u64 = 1 << 20;

/// The error message for a file whose format cannot be detected.
const UNKNOWN_FORMAT: &str = "the file is in none of the formats that can be imported: NDJSON, a \
    JSON array, or CSV or TSV with the required columns. Unpack it, or save it in one of them. If \
    it has such a format, pass --format, --encoding or --columns";

/// The file's content, decoded to UTF-8.
type Input = Text<BufReader<Arc<File>>>;

/// An operation of the file.
#[derive(Debug)]
pub(super) struct Record {
    /// Increases through the file: the line number, or the number of an array's element.
    pub(super) serial: u64,
    pub(super) location: Location,
    pub(super) line: Line,
}

/// An open file to import, which yields its records one at a time.
#[derive(Debug)]
pub(super) struct ImportSource<'a> {
    pub(super) options: &'a ImportArgs,
    file: Arc<File>,
    /// The digest of the file.
    pub(super) digest: blake3::Hash,
    /// The size of the file, for the progress display.
    pub(super) bytes_total: u64,
    /// Turns each record into a put or a delete.
    mapping: Mapping,
    /// The parser for the detected format.
    reader: Reader,
}

#[derive(Debug)]
enum Reader {
    Lines(Lines<Input>),
    Array { elements: Elements<Input>, count: u64 },
    Table { rows: Rows<Input>, table: Table },
}

impl<'a> ImportSource<'a> {
    /// Detects how to read `file`, the opened `options.file`.
    ///
    /// Fails if the format is ambiguous. Also fails on an error that makes the boundaries of later
    /// records uncertain, such as an unclosed quote.
    pub(super) fn new(file: File, options: &'a ImportArgs) -> Result<Self, Failure> {
        let (file, mapping) = (Arc::new(file), Mapping::of(options));
        // Hash the whole file first. The hash identifies the import if it has to resume.
        let read = || {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(&*file)?;
            Ok((hasher.finalize(), hasher.count(), Reader::new(&file, options, &mapping)?))
        };
        let (digest, bytes_total, reader) = read().map_err(|it| failure(&options.file, it))?;
        Ok(Self { options, file, digest, bytes_total, mapping, reader })
    }

    /// Returns the hash under which the import's progress is stored.
    ///
    /// It covers the file and the options for reading it. Progress counts records, and with other
    /// options the same record number could mean another operation.
    pub(super) fn identity(&self) -> blake3::Hash {
        let ImportArgs { encoding, delimiter, header_line, columns, .. } = self.options;
        let choices =
            serde_json::json!([encoding.map(|it| it.name()), delimiter, header_line, columns]);
        // If none of these options is set, leave them out of the hash. Older versions lack them,
        // and their unfinished imports must be able to resume. `()` becomes JSON `null`.
        let choices = Some(choices).filter(|it| *it != serde_json::json!([(), (), (), ()]));
        let format = match (&self.reader, &self.mapping) {
            // For the same reason, plain NDJSON operations use the file's digest alone.
            (Reader::Lines(_), Mapping::Operations) if choices.is_none() => return self.digest,
            (Reader::Lines(_), _) => "ndjson",
            (Reader::Array { .. }, _) => "json",
            (Reader::Table { table, .. }, _) if table.dialect.has_quoting => "csv",
            (Reader::Table { .. }, _) => "tsv",
        };
        let records = match &self.mapping {
            Mapping::Operations => None,
            Mapping::Records { shard, key, value } => Some((shard.as_str(), key, value)),
        };
        let identity = serde_json::json!([self.digest.to_string(), format, records]).to_string();
        blake3::hash((identity + &choices.map(|it| it.to_string()).unwrap_or_default()).as_bytes())
    }

    /// Returns the choices in reading the file that its user should know.
    pub(super) fn notes(&self) -> Vec<String> {
        let Reader::Table { table, .. } = &self.reader else { return Vec::new() };
        table.notes.iter().map(|note| format!("{}: {note}", self.options.file.display())).collect()
    }

    /// Returns roughly how many bytes of the file have been read.
    pub(super) fn bytes(&self) -> u64 {
        (&*self.file).stream_position().unwrap_or_default()
    }

    /// Returns the next record, or why it is not an operation.
    pub(super) fn next(&mut self) -> Result<Option<Result<Record, BadLine>>, Failure> {
        self.reader.next(&self.mapping).map_err(|error| failure(&self.options.file, error))
    }
}

impl Reader {
    /// Chooses the parser for `file`, from the options, the file's name and its first bytes.
    ///
    /// A table or a JSON array is checked to its end first, because a syntax error there would stop
    /// the import halfway.
    fn new(file: &Arc<File>, options: &ImportArgs, mapping: &Mapping) -> Result<Self, Unreadable> {
        // Each call reads the file from its beginning.
        let open = || -> io::Result<Input> {
            (&**file).rewind()?;
            let raw = BufReader::with_capacity(64 << 10, Arc::clone(file));
            Ok(Text::new(raw, options.encoding.unwrap_or(encoding_rs::UTF_8)))
        };
        let mut start = Vec::new();
        open()?.take(START_BYTES).read_to_end(&mut start)?;
        let has_table_option = options.delimiter.is_some()
            || options.header_line.is_some()
            || options.columns.is_some();
        let options_say_table = match options.format {
            Some(ImportFormat::Json | ImportFormat::Ndjson) if has_table_option => {
                let reason = "--delimiter, --header-line and --columns apply only to tables";
                return Err(Location::of_line(1).problem(reason).into());
            }
            Some(format) => matches!(format, ImportFormat::Csv | ImportFormat::Tsv),
            None => has_table_option,
        };
        // Try a table if the options ask for one, or if the file does not begin like JSON.
        let mut format = options.format.or_else(|| json_format(&options.file, &start));
        if options_say_table || format.is_none() {
            if let Some(table) = find_table(&start, (options, mapping), options_say_table, open)? {
                return Ok(Self::Table { rows: table.rows(open()?)?, table });
            }
            // Not a table. It may still be NDJSON whose first lines are invalid, and those must not
            // prevent the import of the other lines. Search as many lines as for a header.
            let has_objects = line_starts(&start).take(LINES_ABOVE_MAX + 1).any(is_json);
            let may_be_ndjson = has_objects || is_named(&options.file, "ndjson");
            let is_binary = start.contains(&0);
            if !may_be_ndjson || is_binary {
                return Err(Location::of_line(1).problem(UNKNOWN_FORMAT).into());
            }
        }
        // Unless the user has chosen the format, check for JSON that spans several lines, and treat
        // it as a JSON document. Read as NDJSON, a nested object on a line of its own would be
        // imported as a record.
        let may_span = options.format.is_none() && format != Some(ImportFormat::Json);
        let spans = may_span && json_layout::spans_lines(open()?)?;
        format = if spans { Some(ImportFormat::Json) } else { format };
        if format != Some(ImportFormat::Json) {
            return Ok(Self::Lines(Lines::new(open()?)));
        }
        // Check the syntax of the whole array before any element is imported.
        let check = || {
            let mut elements = Elements::new(open()?)?;
            while elements.next()?.is_some() {}
            Ok(())
        };
        check().map_err(|mut error| {
            if let (true, Unreadable::Malformed(problem)) = (spans, &mut error) {
                problem.reason += "; if each line is one record, pass --format ndjson";
            }
            error
        })?;
        Ok(Self::Array { elements: Elements::new(open()?)?, count: 0 })
    }

    /// Returns the next record, or `None` at the end of the file.
    ///
    /// The inner error is one bad record, which the import reports and skips. The outer error means
    /// that the rest of the file cannot be read.
    fn next(&mut self, mapping: &Mapping) -> Result<Option<Result<Record, BadLine>>, Unreadable> {
        // If a bad record is not valid UTF-8, report the encoding instead of the parser's error.
        let explained = |json: &[u8], bad: BadLine| match str::from_utf8(json) {
            Ok(_) => bad,
            Err(_) => BadLine { reason: INVALID_TEXT.into(), ..bad },
        };
        // Each format yields the record's serial number, its location, and its operation or error.
        let next = match self {
            Self::Lines(lines) => {
                let parse = |json: &[u8], number| match mapping {
                    Mapping::Operations => ndjson::parse(json, number),
                    _ => mapping.object(json).map_err(|it| Location::of_line(number).problem(it)),
                };
                let parse = |json: &[u8], at| parse(json, at).map_err(|bad| explained(json, bad));
                lines.next(parse)?.map(|(number, line)| (number, Location::of_line(number), line))
            }
            Self::Array { elements, count } => elements.next()?.map(|(location, json)| {
                *count += 1;
                let line = mapping.object(json).map_err(|it| explained(json, location.problem(it)));
                (*count, location, line)
            }),
            Self::Table { rows, table } => rows.next()?.map(|mut row| {
                let location = Location::of_line(row.line);
                let checked = row.flaw.take().map_or_else(|| table.check(&row), Err);
                let line = || mapping.row(&table.columns, &row.fields);
                (
                    row.line,
                    location,
                    checked.and_then(|()| line().map_err(|it| location.problem(it))),
                )
            }),
        };
        Ok(next.map(|(serial, location, line)| Ok(Record { serial, location, line: line? })))
    }
}

/// Detects the layout of a CSV or TSV table, or returns `None` if the file is not a table.
/// `is_table` means that the options declare it to be one.
///
/// `start` is the beginning of the file, and each call of `open` reads the file from there.
fn find_table(
    start: &[u8],
    (options, mapping): (&ImportArgs, &Mapping),
    is_table: bool,
    open: impl Fn() -> io::Result<Input>,
) -> Result<Option<Table>, Unreadable> {
    let (top, is_csv) = (Top::new(start, options), is_named(&options.file, "csv"));
    // Find the header. With `--columns`, a line qualifies if it has one field for each name in that
    // option. Otherwise it must contain the names of the required columns.
    let header = top.header(|fields| match &options.columns {
        // A table that R has written has no header field for its first column. So with
        // `--header-line`, `--columns` may have one name more than the header has fields.
        Some(columns) => {
            let lacking = usize::from(options.header_line.is_some() && fields.len() > 1);
            (named(fields)..=fields.len() + lacking).contains(&columns.len())
        }
        None => mapping.has_required(fields),
    });
    // Zero bytes up to the end of the header indicate an archive, a workbook, or UTF-16 without a
    // byte order mark. Without a header, all of `start` is searched.
    let lines = if let Ok(Some(header)) = &header { header.row.line as usize } else { usize::MAX };
    let bytes_below = line_starts(start).nth(lines).map_or(0, <[u8]>::len);
    if start[..start.len() - bytes_below].contains(&0) {
        return Ok(None);
    }
    let is_table = is_table || is_csv || is_named(&options.file, "tsv");
    let header = match (header?, &options.columns) {
        (Some(header), _) => header,
        (None, Some(columns)) => {
            let line = top.likeliest(false).map_or(1, |first| first.row.line);
            let reason = format!(
                "the line does not have the {} fields of --columns; check them and --delimiter",
                columns.len()
            );
            return Err(Location::of_line(options.header_line.unwrap_or(line))
                .problem(reason)
                .into());
        }
        // There is no header, but a JSON object, so the file may be NDJSON.
        (None, None) if !is_table && line_starts(start).take(LINES_ABOVE_MAX).any(is_json) => {
            return Ok(None);
        }
        // No line has the required columns. Take the line that looks most like a header, so that
        // `Table::read` can say which column it lacks. Unless the file is declared to be a table, a
        // matching row must follow that line.
        (None, None) => match top.likeliest(!is_table) {
            None if is_table => {
                let line = Location::of_line(options.header_line.unwrap_or(1));
                return Err(line.problem("there is no header here").into());
            }
            None => return Ok(None),
            Some(header) => header,
        },
    };
    let has_known_quoting = options.format.is_some() || is_csv;
    Table::read(header, (options, mapping), has_known_quoting, open).map(Some)
}

fn is_named(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
}

/// Returns the format of a file that begins like JSON, or is empty.
fn json_format(path: &Path, start: &[u8]) -> Option<ImportFormat> {
    match start.trim_ascii_start() {
        [] => Some(ImportFormat::Ndjson),
        text if is_json(text) => Some(ImportFormat::Ndjson),
        // A table's title can begin with `[` too. Require an object or `]` next, or a `.json` name.
        [b'[', rest @ ..] => {
            let has_objects = matches!(rest.trim_ascii_start(), [b'{' | b']', ..]);
            (has_objects || is_named(path, "json")).then_some(ImportFormat::Json)
        }
        _ => None,
    }
}

fn failure(path: &Path, error: Unreadable) -> Failure {
    match error {
        Unreadable::Io(error) => Failure::file(path, &error),
        Unreadable::Malformed(problem) => Failure::usage(format!("{}:{problem}", path.display())),
    }
}
