//! A randomised test: a table in any dialect and encoding is either read exactly, or refused with a
//! message that names a helpful option.
//!
//! A *dialect* is a table's delimiter and its rules for quotes. An *awkward* table has titles and
//! values that are easy to misread. A *dump* is tab-separated text whose quotes are data.

use std::collections::BTreeMap;
use std::fs::File;

use encoding_rs::WINDOWS_1252;
use fastrand::Rng;
use serde_json::Value;

use super::source::ImportSource;
use super::tests::arguments_for;
use crate::cli::{ImportArgs, ImportFormat};

/// The names of the columns other than the key column.
const NAMES: &[&str] = &["name", "Straße", "last, first", "a;b", "note"];
/// Ordinary field values.
const USUAL: &[&str] = &["Ada", "Zoë", "", "007", "1,50", "New York", "2027-01-09", "a@b.example"];
/// Field values that resemble the header, or contain quotes, delimiters, line breaks or padding.
const AWKWARD: &[&str] = &["id", "ID", "5\" disk", "\"Hi\"", "a\tb", "a;b|c", "two\nlines", " x "];
/// The fields of title lines above the header. Only awkward tables use more than the first two.
const TITLES: &[&[&str]] =
    &[&["Users"], &["Report", "March"], &["Sorted by", "id"], &["# 5\" disks"], &["Rows", "3"]];

/// The records of a generated table, and the file that encodes them.
struct Saved {
    /// The rows that the import must read, each as a map from column name to value.
    records: Vec<BTreeMap<String, String>>,
    /// The content of the file.
    bytes: Vec<u8>,
    /// The correct value for `--header-line`. The next two fields are those for their options.
    header_line: u64,
    delimiter: u8,
    format: ImportFormat,
    /// Whether the file is in Windows-1252, which has no byte order mark and so needs `--encoding`.
    is_legacy: bool,
}

fn pick<T: Copy>(random: &mut Rng, all: &[T]) -> T {
    all[random.usize(..all.len())]
}

/// Generates a random table, and encodes it as a spreadsheet or a database would save it. With
/// `is_awkward`, it may have titles and values that are easy to misread.
fn save(random: &mut Rng, is_awkward: bool) -> Saved {
    // Choose the dialect: the delimiter, the line ending, the quoting, and any space after
    // delimiters.
    let (delimiter, end) =
        (pick(random, &[",", ";", "\t", "|"]), pick(random, &["\n", "\r\n", "\r"]));
    let is_dump = delimiter == "\t" && random.bool();
    // `surplus` is the number of extra delimiters at the end of each line: 1 in a quarter of the
    // tables, otherwise 0.
    let (quotes_all, surplus) = (!is_dump && random.u8(..5) == 0, random.usize(..8) / 6);
    let padding = if delimiter != "\t" && surplus == 0 && random.u8(..8) == 0 { " " } else { "" };
    // Formats one line. A dump never quotes. Other tab-separated tables quote single fields only if
    // they are awkward, because such quotes are ambiguous.
    let write = |fields: &[&str]| {
        let field = |text: &&str| {
            let needs_quotes = text.contains([',', '"', '\n', ' ']) || text.contains(delimiter);
            match !is_dump && (quotes_all || needs_quotes && (delimiter != "\t" || is_awkward)) {
                true => format!("\"{}\"", text.replace('"', "\"\"")),
                false => (*text).to_owned(),
            }
        };
        let fields = Vec::from_iter(fields.iter().map(field));
        fields.join(&format!("{delimiter}{padding}")) + &delimiter.repeat(surplus) + end
    };
    // Choose the columns, with the key column at a random index.
    let mut names = NAMES[..random.usize(1..=NAMES.len())].to_vec();
    let key = random.usize(..=names.len());
    names.insert(key, pick(random, &["id", "ID", "Id"]));

    // Write up to two titles, perhaps a blank line, and the header. In a table that is not awkward,
    // a blank line always follows the titles.
    let mut lines = Vec::new();
    for _ in 0..random.usize(..3) {
        lines.push(write(pick(random, if is_awkward { TITLES } else { &TITLES[..2] })));
    }
    lines.extend((random.bool() || !is_awkward && !lines.is_empty()).then(|| end.into()));
    let header_line = lines.len() as u64 + 1;
    lines.push(write(&names));
    // Write the rows. A dump cannot hold a tab or a line break, so such a value becomes empty.
    let mut records = Vec::new();
    for number in 0..random.usize(1..12) {
        let id = if random.bool() { number.to_string() } else { format!("k{number}") };
        let mut value = || match is_awkward && random.u8(..10) == 0 {
            true => Some(pick(random, AWKWARD)).filter(|it| !is_dump || !it.contains(['\t', '\n'])),
            false => Some(pick(random, USUAL)),
        };
        let mut row = Vec::from_iter(names.iter().map(|_| value().unwrap_or_default()));
        row[key] = &id;
        lines.push(write(&row));
        // Sometimes add a blank row, which the import must skip.
        lines.extend((random.u8(..8) == 0).then(|| delimiter.repeat(random.usize(..3)) + end));
        records.push(names.iter().zip(row).map(|(name, it)| ((*name).into(), it.into())).collect());
    }
    // Encode as plain UTF-8, as UTF-8 or UTF-16 with a byte order mark, or as Windows-1252.
    let (text, encoding) = (lines.concat(), random.u8(..5));
    let marked = format!("\u{feff}{text}");
    let bytes = match encoding {
        0 => text.into(),
        1 => marked.into(),
        2 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        3 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => WINDOWS_1252.encode(&text).0.into(),
    };
    let format = if is_dump { ImportFormat::Tsv } else { ImportFormat::Csv };
    let (delimiter, is_legacy) = (delimiter.as_bytes()[0], encoding == 4);
    Saved { records, bytes, header_line, delimiter, format, is_legacy }
}

/// Returns the error message if the import refuses the file. Otherwise asserts that it reads the
/// expected records.
///
/// `about` describes the test case in the message of a failed assertion.
fn refusal(options: &ImportArgs, saved: &Saved, about: &str) -> Option<String> {
    let mut source = match ImportSource::new(File::open(&options.file).unwrap(), options) {
        Ok(source) => source,
        Err(failure) => return Some(failure.message),
    };
    for expected in &saved.records {
        let line = source.next().unwrap().expect(about).expect(about).line;
        let record: Value = serde_json::from_slice(&line.value.unwrap()).unwrap();
        assert_eq!(record, serde_json::json!(expected), "{about}");
        let id = expected.iter().find(|(name, _)| name.eq_ignore_ascii_case("id"));
        assert_eq!(Some(&line.key), id.map(|it| it.1), "{about}");
    }
    assert!(source.next().unwrap().is_none(), "{about}");
    None
}

/// Imports random tables. After each refusal, it passes the option that the message names, until
/// the import reads the table. Each call of `refusal` that succeeds asserts the exact records.
#[test]
#[expect(clippy::print_stdout, reason = "it reports the share of refusals")]
fn table_is_read_exactly_or_refused_with_the_option_that_decides() {
    let seeds: u64 = std::env::var("QUORATE_TEST_SEEDS").map_or(400, |it| it.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    for is_awkward in [false, true] {
        let mut refused = 0;
        for seed in 0..seeds {
            let saved = save(&mut Rng::with_seed(seed), is_awkward);
            let about = format!("seed {seed}: {:?}", String::from_utf8_lossy(&saved.bytes));
            let mut options = arguments_for(directory.path().join("table"));
            (options.into, options.key) =
                (quorate::ShardKey::new("o", "n").ok(), Some("id".into()));
            options.encoding = saved.is_legacy.then_some(WINDOWS_1252);
            std::fs::write(&options.file, &saved.bytes).unwrap();
            // Count the tables that are refused before any such option is passed.
            refused += u64::from(refusal(&options, &saved, &about).is_some());
            while let Some(message) = refusal(&options, &saved, &about) {
                // Set the suggested option to its true value. The message must name an option that
                // is not set yet, or it would not help the user.
                let is_new = match message {
                    _ if message.contains("--header-line") => {
                        options.header_line.replace(saved.header_line).is_none()
                    }
                    _ if message.contains("--delimiter") => {
                        options.delimiter.replace(saved.delimiter).is_none()
                    }
                    _ => {
                        message.contains("--format csv")
                            && options.format.replace(saved.format).is_none()
                    }
                };
                assert!(is_new, "{message}\n{about}");
            }
        }
        println!("awkward: {is_awkward}; {refused} of {seeds} tables were refused at first");
        // Refusing everything must not pass: allow half of the awkward tables, and a tenth of
        // others.
        assert!(refused <= seeds / if is_awkward { 2 } else { 10 }, "{refused} were refused");
    }
}
