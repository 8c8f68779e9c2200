//! The manual agrees with the code, and its links work.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use quorate::{ClientConfig, Config, NetworkConfig, builtin};
use serde_json::{Value, json};

use crate::common::TestDir;

type Names = BTreeSet<String>;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns the Markdown files under a directory, except those in hidden and build directories.
fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    // A data directory of another user cannot be listed.
    for entry in fs::read_dir(directory).into_iter().flatten().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type().unwrap();
        if kind.is_dir() && !name.starts_with('.') && name != "target" {
            found.extend(pages(&entry.path()));
        } else if kind.is_file() && name.ends_with(".md") {
            found.push(entry.path());
        }
    }
    found
}

/// Reads a page without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the cells of a table row, and nothing for any other line.
fn cells(line: &str) -> Vec<&str> {
    line.strip_prefix('|').map_or_else(Vec::new, |row| row.split('|').map(str::trim).collect())
}

/// Returns the anchors that GitHub derives from the headings of a page.
fn anchors(page: &Path) -> Names {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// Returns the targets of inline links and of link definitions.
fn links(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    let defined =
        text.lines().filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    inline.chain(defined).map(String::from).collect()
}

#[test]
fn relative_links_and_anchors_resolve() {
    let pages = pages(root());
    assert!(pages.contains(&root().join("docs/cli.md")));
    let mut broken = Vec::new();
    for page in pages {
        for link in links(&page).iter().filter(|link| !link.contains(':')) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            // The book has no page for a directory.
            if !target.is_file() || (!anchor.is_empty() && !anchors(&target).contains(anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn bold_ratios_of_the_performance_page_agree_with_their_columns() {
    let page = prose(&root().join("docs/performance.md"));
    let number = |cell: &str| cell.replace([',', '*'], "").parse::<f64>().unwrap();
    let (mut rate, mut checked) = (0, 0);
    for row in page.lines().map(cells) {
        rate = row.iter().position(|header| header.ends_with("/s")).unwrap_or(rate);
        // The baseline is in the column before the ratio.
        if let Some(ratio) = row.iter().position(|cell| cell.starts_with("**")) {
            let quotient = number(row[rate]) / number(row[ratio - 1]);
            assert_eq!(format!("{quotient:.1e}"), format!("{:.1e}", number(row[ratio])), "{row:?}");
            checked += 1;
        }
    }
    assert!(checked > 0);
}

#[track_caller]
fn assert_same(documented: &Names, actual: &Names) {
    let missing: Vec<_> = actual.difference(documented).collect();
    let unknown: Vec<_> = documented.difference(actual).collect();
    assert!(documented == actual, "not documented: {missing:?}; not in the code: {unknown:?}");
}

#[test]
fn cli_page_lists_the_commands_of_the_help() {
    let page = prose(&root().join("docs/cli.md"));
    let (mut documented, mut header) = (Names::new(), "");
    for cell in page.lines().filter_map(|line| cells(line).first().copied()) {
        if cell.starts_with(char::is_alphabetic) {
            header = cell;
        } else if header == "command" {
            documented.extend(code_spans(cell).flat_map(|it| it.split(' ').next()).map(Into::into));
        }
    }
    let help = TestDir::new().run_bare(&["--help"]).out;
    let lists = help.split("\n\n").skip_while(|part| !part.starts_with("Usage:")).skip(1);
    let lists = lists.take_while(|part| !part.starts_with("Options"));
    let commands = lists.flat_map(|list| list.lines().skip(1)).filter(|it| !it.starts_with("    "));
    let commands = commands.filter_map(|line| line.split_whitespace().next());
    let names = commands.filter(|it| *it != "help");
    assert_same(&documented, &names.map(Into::into).collect());
}

/// Returns each `table.key` of `docs/config.md` with its default.
fn documented_settings() -> BTreeMap<String, String> {
    let page = prose(&root().join("docs/config.md"));
    let (mut settings, mut table) = (BTreeMap::new(), "");
    for line in page.lines() {
        if line.starts_with('#') {
            table = code_spans(line).next().unwrap_or_default().trim_matches(['[', ']']);
        } else if let [key, default, ..] = cells(line)[..]
            && key.starts_with('`')
        {
            let key = format!("{table}.{}", key.trim_matches('`'));
            settings.insert(key, default.trim_matches('`').to_owned());
        }
    }
    settings
}

/// Returns the keys of a table, which the error about an unknown key lists.
fn keys_of(table: &str) -> Vec<String> {
    let error = if table == "client" {
        toml::from_str::<ClientConfig>("unknown = 1").unwrap_err().to_string()
    } else {
        let config = Config::from_toml(&format!("[{table}]\nunknown = 1"));
        config
            .and_then(|config| quorate::NodeBuilder::new(config.clone()).check())
            .unwrap_err()
            .to_string()
    };
    let (_, expected) = error.split_once("expected").unwrap_or_else(|| panic!("{error}"));
    code_spans(expected).map(|key| format!("{table}.{key}")).collect()
}

#[test]
fn config_page_lists_the_keys_of_the_code() {
    let config = Config::default();
    let sections = config.explain().into_iter().map(|it| it.key.split('.').next().unwrap().into());
    let mut tables: Names = sections.collect();
    tables
        .extend(builtin::drivers().registry(&config).names().map(|name| format!("driver.{name}")));
    tables.extend(["transport.quic", "transport.quic.limits", "client"].map(String::from));
    let keys = tables.iter().flat_map(|table| keys_of(table));
    let actual = keys.filter(|key| !tables.contains(key)).collect();
    assert_same(&documented_settings().into_keys().collect(), &actual);
}

/// Whether a default as the manual writes it, such as `64 MiB` or `empty`, denotes this value.
fn denotes(text: &str, value: &Value) -> bool {
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let power = ["", "KiB", "MiB", "GiB"].iter().position(|known| *known == unit);
    match (number.replace(',', "").parse::<u64>(), power, text.parse::<bool>()) {
        (Ok(number), Some(power), _) => *value == number << (10 * power),
        (_, _, Ok(flag)) => *value == flag,
        _ if text == "empty" => [json!(""), json!([]), json!({})].contains(value),
        _ => value == text,
    }
}

#[test]
fn config_page_has_the_defaults_of_node_transport_and_client() {
    let lines = Config::default().explain().into_iter().map(|it| it.key + " = " + &it.value + "\n");
    let mut defaults = json!(lines.collect::<String>().parse::<toml::Table>().unwrap());
    defaults["transport"]["quic"] = json!(NetworkConfig::default());
    defaults["client"] = json!(ClientConfig::default());
    for (key, text) in documented_settings() {
        if let Some(value) = defaults.pointer(&format!("/{}", key.replace('.', "/"))) {
            assert!(denotes(&text, value), "{key} is {value} by default, not {text}");
        }
    }
}
