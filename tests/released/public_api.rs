//! Compares the public items of the libraries with their listing. `.ci/api` runs it.
//!
//! ```text
//! quorate-public-api compare|update LISTING RUSTDOC_JSON...
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::process::ExitCode;

/// Separates a type from the traits that it implements, which share one line.
const IMPLEMENTS: &str = " implements ";

/// Automatic traits that are unstable, or that follow from private fields and were never promised.
const UNLISTED: [&str; 5] =
    ["Freeze", "RefUnwindSafe", "StructuralPartialEq", "UnsafeUnpin", "UnwindSafe"];

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [action, listing, crates @ ..] = &arguments[..] else { return Err("use .ci/api".into()) };
    let mut current = String::new();
    for json in crates {
        current += &list(json).map_err(|error| {
            format!("cannot read {json}: {error}; use the `rust-version` of Cargo.toml")
        })?;
    }
    let (before, now) = (items(&fs::read_to_string(listing)?), items(&current));
    before.difference(&now).for_each(|item| println!("- {item}"));
    now.difference(&before).for_each(|item| println!("+ {item}"));
    if action == "update" {
        fs::write(listing, current)?;
    } else if before != now {
        eprintln!(
            "public items have changed; review them, add an upgrade step to CHANGELOG.md for each \
             that the docs show, and run `.ci/api --update`"
        );
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the lines of a listing, with each implemented trait on a line of its own.
fn items(listing: &str) -> BTreeSet<String> {
    let unfold = |line: &str| match line.split_once(IMPLEMENTS) {
        Some((name, traits)) => {
            traits.split(" | ").map(|it| [name, IMPLEMENTS, it].concat()).collect()
        }
        None => vec![line.to_owned()],
    };
    listing.lines().flat_map(unfold).collect()
}

/// Returns the listing of one crate, sorted by the paths of the items.
fn list(json: &str) -> public_api::Result<String> {
    let api = public_api::Builder::from_rustdoc_json(json).omit_blanket_impls(true).build()?;
    let (mut lines, mut trait_impls) = (BTreeSet::new(), BTreeSet::new());
    let mut traits = BTreeMap::<String, BTreeSet<String>>::new();
    // An `impl` comes before its methods.
    for item in api.items() {
        let text = item.to_string();
        if let Some(head) = text.strip_prefix("impl") {
            let Some((name, rest)) = head.split_once(" for ") else { continue };
            trait_impls.insert(item.id());
            let (implementor, bounds) = rest.split_at(rest.find(" where ").unwrap_or(rest.len()));
            let name = shorten(name.trim());
            if !name.contains('!') && !UNLISTED.iter().any(|it| name.ends_with(it)) {
                traits.entry(implementor.into()).or_default().insert(name + &shorten(bounds));
            }
        } else if text.starts_with("pub type")
            || item.parent_id().is_none_or(|parent| !trait_impls.contains(&parent))
        {
            let (kind, rest) = text.split_at(text.find("quorate").unwrap_or(0));
            let (path, signature) = rest.split_at(rest.find(ends_path).unwrap_or(rest.len()));
            let signature = if kind == "pub use " { signature.into() } else { shorten(signature) };
            lines.insert((path.to_owned(), format!("{kind}{path}{signature}\n")));
        }
    }
    for (implementor, traits) in traits {
        let line = format!("{implementor}{IMPLEMENTS}{}\n", Vec::from_iter(traits).join(" | "));
        lines.insert((implementor, line));
    }
    Ok(lines.into_iter().map(|(_, line)| line).collect())
}

fn ends_path(letter: char) -> bool {
    !letter.is_alphanumeric() && !"_:".contains(letter)
}

/// Removes the modules from all paths, because they include private ones, which may change.
fn shorten(text: &str) -> String {
    let words = text.split_inclusive(ends_path).flat_map(|path| path.split_inclusive("::"));
    words.filter(|word| !(word.ends_with("::") && word.starts_with(char::is_lowercase))).collect()
}
