//! Turns the objects and rows of a file into operations.
//!
//! A *record* is one JSON object or table row. The *mapping* says what records mean. Either each is
//! an operation with the fields that `export` writes, or, with `--into` and `--key`, each is data
//! to store under one of its fields.

use std::collections::BTreeSet;

use quorate::ShardKey;
use quorate::ndjson::json_reason;
use serde_json::{Map, Value};

use super::json_array::minified;
use super::json_fields::Fields;
use crate::cli::ImportArgs;
use crate::keys::ndjson::{self, BadLine, Line};

/// The columns of a file of operations. The first three are required.
const OPERATION_COLUMNS: [&str; 6] = ["org", "ns", "key", "op", "text", "val"];

/// What the records of a file mean.
#[derive(Clone, Debug)]
pub(super) enum Mapping {
    /// Each record is an operation with the fields that `export` writes.
    Operations,
    /// Each record is put into `shard`, under the content of its field `key`.
    Records {
        shard: ShardKey,
        key: String,
        /// The field to store. `None` stores the whole record as a JSON object.
        value: Option<String>,
    },
}

/// Why a record or a header does not fit the mapping.
#[derive(Debug, thiserror::Error)]
pub(super) enum MappingError {
    #[error("expected a JSON object")]
    NotObject,
    /// Invalid JSON. The message omits the position, because the caller adds the line in the file.
    #[error("{}", json_reason(.0))]
    Json(serde_json::Error),
    /// The record is not a valid operation in the format that `export` writes.
    #[error("{}", .0.reason)]
    Operation(BadLine),
    #[error("missing field `{name}`")]
    MissingField { name: String },
    #[error("the object has the field `{name}` twice")]
    DuplicateField { name: String },
    /// The key is neither a string nor a number. If it is an object, `inner` is the name of its
    /// first field, which the message suggests instead.
    #[error("the key `{key}` must be a string or a number{}", key_advice(.key, .inner.as_deref()))]
    KeyType { key: String, inner: Option<String> },
    /// The required column `name` is missing. `found` lists the columns that the header has.
    #[error("the header has no column `{name}`, only {found:?}; {advice}")]
    MissingColumn { name: String, found: String, advice: &'static str },
    /// No column is spelled exactly like `name`, and several differ from it only in case.
    #[error("several columns match `{name}`; spell it as the header does")]
    AmbiguousColumn { name: String },
    #[error(
        "the header has the column {name:?} twice; rename one with --header-line and --columns"
    )]
    DuplicateColumn { name: String },
    /// A table of operations has a column that no operation uses.
    #[error("unknown column {name:?}; expected {}; {advice}", OPERATION_COLUMNS.join(", "))]
    UnknownColumn { name: String, advice: &'static str },
}

/// Returns advice to use the nested field `key.inner` as the key, or an empty text.
fn key_advice(key: &str, inner: Option<&str>) -> String {
    let advice = inner.map(|name| format!("; try --key {:?}", format!("{key}.{name}")));
    // Single quotes keep a shell from expanding a name such as `$oid`.
    advice.unwrap_or_default().replace('"', "'")
}

impl Mapping {
    /// Returns the mapping that `--into`, `--key` and `--value` select.
    pub(super) fn of(arguments: &ImportArgs) -> Self {
        match (arguments.into.clone(), arguments.key.clone()) {
            (Some(shard), Some(key)) => {
                Self::Records { shard, key, value: arguments.value.clone() }
            }
            _ => Self::Operations,
        }
    }

    /// Converts the text of one JSON object to the put or delete that it stands for.
    pub(super) fn object(&self, json: &[u8]) -> Result<Line, MappingError> {
        if !json.trim_ascii_start().starts_with(b"{") {
            return Err(MappingError::NotObject);
        }
        let Self::Records { shard, key, value } = self else {
            // The line number 0 is a placeholder. The caller reports the error at the real
            // location.
            return ndjson::parse(json, 0).map_err(MappingError::Operation);
        };
        let fields: Fields<'_> = serde_json::from_slice(json).map_err(MappingError::Json)?;
        let field = |name: &String| match fields.find(name)[..] {
            [] => Err(MappingError::MissingField { name: name.clone() }),
            [raw] => Ok(raw),
            _ => Err(MappingError::DuplicateField { name: name.clone() }),
        };
        let text = |raw: &str| serde_json::from_str::<String>(raw).map_err(MappingError::Json);
        // The key is a string without its quotes, or a number exactly as written.
        let key = match field(key)? {
            raw if raw.starts_with('"') => text(raw)?,
            raw if raw.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => {
                raw.to_owned()
            }
            raw => {
                // If the key is an object, the error suggests its first field.
                let inner = serde_json::from_str(raw)
                    .ok()
                    .and_then(|it: Fields<'_>| it.0.into_iter().next());
                let inner = inner.map(|(name, _)| name);
                return Err(MappingError::KeyType { key: key.clone(), inner });
            }
        };
        // A string is stored without its quotes, and any other value as compact JSON. Without
        // `--value`, the whole record is stored.
        let value = match value.as_ref().map(field).transpose()? {
            Some(raw) if raw.starts_with('"') => text(raw)?.into_bytes(),
            Some(raw) => minified(raw.as_bytes()),
            None => minified(json),
        };
        Ok(Line { shard: shard.clone(), key, value: Some(value) })
    }

    /// Returns whether the import uses all columns of a row, which it does without `--value`.
    pub(super) const fn keeps_all(&self) -> bool {
        !matches!(self, Self::Records { value: Some(_), .. })
    }

    /// Returns whether `fields` name all required columns, and so could be the header.
    pub(super) fn has_required(&self, fields: &[String]) -> bool {
        self.required().iter().all(|name| fields.iter().any(|it| is_alike(it.trim(), name)))
    }

    /// Returns the names of the columns that a table must have: `org`, `ns` and `key` for
    /// operations, or else those that `--key` and `--value` name.
    fn required(&self) -> Vec<&str> {
        match self {
            Self::Operations => OPERATION_COLUMNS[..3].into(),
            Self::Records { key, value, .. } => {
                std::iter::once(key).chain(value).map(String::as_str).collect()
            }
        }
    }

    /// Checks the header of a CSV file, and returns the names of its columns.
    pub(super) fn columns(&self, header: &[String]) -> Result<Vec<String>, MappingError> {
        let mut names: Vec<_> = header.iter().map(|name| name.trim().to_owned()).collect();
        let (required, mut advice) =
            (self.required(), "check --key and --value, or pass --columns");
        if matches!(self, Self::Operations) {
            names.iter_mut().for_each(|name| name.make_ascii_lowercase());
            advice = "for any other table, name its namespace and key with --into and --key";
        }
        if let Some(missing) = required.iter().find(|name| position(&names, name).is_none()) {
            let found: String = names.join(", ").chars().take(200).collect();
            return Err(MappingError::MissingColumn { name: (*missing).into(), found, advice });
        }
        // A required name may differ from its column in case, but only if one column matches that
        // way.
        let is_unclear = |name: &&&str| {
            !names.iter().any(|it| it == **name)
                && names.iter().filter(|it| is_alike(it, name)).count() > 1
        };
        if let Some(name) = required.iter().find(is_unclear) {
            return Err(MappingError::AmbiguousColumn { name: (*name).into() });
        }
        // Refuse duplicate names, and in a table of operations also unknown ones.
        let mut seen = BTreeSet::new();
        for name in names.iter().filter(|name| !name.is_empty()) {
            if !seen.insert(name) {
                return Err(MappingError::DuplicateColumn { name: name.clone() });
            }
            if matches!(self, Self::Operations) && !OPERATION_COLUMNS.contains(&name.as_str()) {
                return Err(MappingError::UnknownColumn { name: name.clone(), advice });
            }
        }
        Ok(names)
    }

    /// Converts a row of a CSV file, which has a field for each named column.
    pub(super) fn row(&self, columns: &[String], fields: &[String]) -> Result<Line, MappingError> {
        let field = |name: &str| position(columns, name).map(|at| fields[at].as_str());
        let Self::Records { shard, key, value } = self else {
            return self.object(operation(field).to_string().as_bytes());
        };
        let required = |name: &str| field(name).expect("the header was checked").to_owned();
        let value = match value {
            Some(value) => required(value),
            None => {
                // A `Map` would sort the columns.
                let pairs = columns.iter().zip(fields).filter(|(name, _)| !name.is_empty());
                let quoted = |text: &String| Value::from(text.as_str());
                let pairs = pairs.map(|(name, text)| format!("{}:{}", quoted(name), quoted(text)));
                format!("{{{}}}", pairs.collect::<Vec<_>>().join(","))
            }
        };
        Ok(Line { shard: shard.clone(), key: required(key), value: Some(value.into_bytes()) })
    }
}

/// Finds a column by its exact name, or else regardless of case.
fn position(columns: &[String], name: &str) -> Option<usize> {
    let exact = columns.iter().position(|column| column == name);
    let found = exact.or_else(|| columns.iter().position(|it| is_alike(it, name)));
    found.filter(|_| !name.is_empty())
}

/// Returns whether two names are equal if case is ignored, also beyond ASCII.
fn is_alike(one: &str, other: &str) -> bool {
    one.chars().flat_map(char::to_lowercase).eq(other.chars().flat_map(char::to_lowercase))
}

/// Returns a row as the JSON object of its operation. CSV cannot omit a field, so an empty one
/// counts as omitted, unless it is the value of a put.
fn operation<'a>(field: impl Fn(&str) -> Option<&'a str>) -> Value {
    let op = field("op").filter(|op| !op.is_empty()).unwrap_or("put");
    let mut object = Map::from_iter([("op".to_owned(), op.into())]);
    for name in ["org", "ns", "key", "text", "val"] {
        let is_kept = |text: &&str| !text.is_empty() || OPERATION_COLUMNS[..3].contains(&name);
        object.extend(field(name).filter(is_kept).map(|text| (name.to_owned(), text.into())));
    }
    let has_value_column = field("text").or_else(|| field("val")).is_some();
    if op == "put" && has_value_column && !object.contains_key("val") {
        object.entry("text").or_insert_with(|| "".into());
    }
    object.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(value: Option<&str>) -> Mapping {
        let shard = ShardKey::new("o", "n").unwrap();
        Mapping::Records { shard, key: "id".into(), value: value.map(String::from) }
    }

    fn shown(line: Result<Line, MappingError>) -> String {
        let text = |line: Line| match line.value {
            Some(value) => format!("{}={}", line.key, String::from_utf8(value).unwrap()),
            None => format!("del {}", line.key),
        };
        line.map_or_else(|error| error.to_string(), text)
    }

    fn row(mapping: &Mapping, header: &str, row: &str) -> String {
        let split = |text: &str| text.split(',').map(String::from).collect::<Vec<_>>();
        shown(mapping.columns(&split(header)).and_then(|names| mapping.row(&names, &split(row))))
    }

    #[test]
    fn objects_keep_their_numbers_and_their_order() {
        let json = br#"{ "z": 1.50, "id": 123456789012345678901234567890, "a": "\u00fc x" }"#;
        let id = "123456789012345678901234567890";
        let whole = format!(r#"{id}={{"z":1.50,"id":{id},"a":"\u00fc x"}}"#);
        assert_eq!(shown(records(None).object(json)), whole);
        assert_eq!(shown(records(Some("a")).object(json)), format!("{id}=ü x"));
        assert_eq!(shown(records(Some("b")).object(json)), "missing field `b`");
        assert!(shown(records(None).object(br#"{"id":null}"#)).contains("a string or a number"));
    }

    #[test]
    fn nested_field_is_found_unless_it_is_ambiguous() {
        for (json, expected) in [
            (r#"{"id":7,"a":{"b.c":"x"}}"#, "7=x"),
            (r#"{"id":7,"a.b":{"c":"x"},"a":[]}"#, "7=x"),
            (r#"{"id":7,"a":{"b":{"c":"y"}},"a.b.c":"x"}"#, "7=x"),
            (
                r#"{"id":7,"a":{"b":{"c":1}},"a.b":{"c":2}}"#,
                "the object has the field `a.b.c` twice",
            ),
            (r#"{"id":7,"id":8}"#, "the object has the field `id` twice"),
            (
                r#"{"id":{"$oid":"7"}}"#,
                "the key `id` must be a string or a number; try --key 'id.$oid'",
            ),
        ] {
            assert_eq!(shown(records(Some("a.b.c")).object(json.as_bytes())), expected);
        }
    }

    #[test]
    fn rows_become_records_or_operations() {
        let (whole, operations) = (&records(None), &Mapping::Operations);
        for (mapping, header, fields, expected) in [
            (whole, "z, ID ,", "1,007,,", r#"007={"z":"1","ID":"007"}"#),
            (&records(Some("z")), "z,id", "1,7", "7=1"),
            (whole, "Id,ID", "", "several columns match `id`"),
            (whole, "ID,id", "1,7", r#"7={"ID":"1","id":"7"}"#),
            (whole, "id,z,z", "", "the header has the column \"z\" twice"),
            (whole, "Report", "", "the header has no column `id`"),
            (operations, "Org,NS,key,text", "o,n,k,", "k="),
            (operations, "org,ns,op,key,text,val", "o,n,,k,,aGk=", "k=hi"),
            (operations, "org,ns,op,key,text,val", "o,n,del,k,,", "del k"),
            (operations, "org,ns,key", "o,n,k", "a put needs `val`"),
            (operations, "org,ns,key,ttl", "", "unknown column \"ttl\""),
        ] {
            let found = row(mapping, header, fields);
            let is_exact = found == expected;
            assert!(is_exact || !expected.contains('=') && found.starts_with(expected), "{found}");
        }
    }
}
