//! Writes a table as TOML text.

use toml::{Table, Value};

/// Returns one line `SECTION.KEY = VALUE` for each key, so that an error can quote it.
pub(super) fn of(table: &Table) -> String {
    lines(table).join("\n")
}

fn lines(table: &Table) -> Vec<String> {
    let of_entry = |(key, value): (&String, &Value)| {
        let is_bare = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
        let key = if !key.is_empty() && key.chars().all(is_bare) { key } else { &quoted(key) };
        match value {
            Value::Table(inner) if !inner.is_empty() => {
                lines(inner).iter().map(|line| format!("{key}.{line}")).collect()
            }
            value => vec![format!("{key} = {}", literal(value))],
        }
    };
    table.iter().flat_map(of_entry).collect()
}

/// Unlike the values that `config show` prints, this parses again, whatever the text contains.
fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}").to_lowercase(),
        Value::Boolean(flag) => flag.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(values) => {
            format!("[{}]", Vec::from_iter(values.iter().map(literal)).join(", "))
        }
        Value::Table(table) => format!("{{{}}}", lines(table).join(", ")),
    }
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        if letter.is_ascii_control() || matches!(letter, '"' | '\\') {
            quoted += &format!("\\u{:04x}", u32::from(letter));
        } else {
            quoted.push(letter);
        }
    }
    quoted + "\""
}
