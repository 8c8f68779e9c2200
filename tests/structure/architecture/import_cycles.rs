//! The files of a crate do not import each other in a cycle, so they can be read in order.
//!
//! Parent and child modules count like any two files. An import through a re-export counts for the
//! file that defines the item. From outside, it also counts for the module that re-exports it,
//! because the reader enters there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use cargo_metadata::MetadataCommand;

use super::modules::Crate;

impl Crate {
    /// Returns the files in or between cycles, each with its imports among them.
    fn cycles(&self) -> BTreeMap<&Path, BTreeSet<&Path>> {
        let mut edges = BTreeSet::new();
        for (path, module) in &self.0 {
            for mention in &module.mentions {
                let mut targets = self.resolve(path, mention);
                let definition = targets.pop();
                targets.retain(|exporter| !path.starts_with(exporter));
                let files = targets.into_iter().chain(definition).map(|it| &*self.0[&it].file);
                edges.extend(files.map(|file| (&*module.file, file)));
            }
        }
        // Peel off files that import nothing or that nothing imports, until only cycles remain.
        loop {
            let (sources, targets): (BTreeSet<_>, BTreeSet<_>) = edges.iter().copied().unzip();
            let before = edges.len();
            edges.retain(|(from, to)| from != to && targets.contains(from) && sources.contains(to));
            if edges.len() == before {
                break;
            }
        }
        let mut cycles = BTreeMap::<_, BTreeSet<_>>::new();
        for (from, to) in edges {
            cycles.entry(from).or_default().insert(to);
        }
        cycles
    }
}

#[test]
fn files_of_a_crate_form_no_import_cycle() {
    let metadata = MetadataCommand::new().no_deps().exec().expect("cargo metadata");
    let targets = metadata.packages.iter().flat_map(|package| &package.targets);
    let mut report = String::new();
    for target in targets.filter(|it| it.is_lib() || it.is_bin() || it.is_bench()) {
        let mut modules = Crate::default();
        modules.read(Vec::new(), target.src_path.clone().into());
        for (file, imported) in modules.cycles() {
            report += &format!("{} imports {imported:?}\n", file.display());
        }
    }
    assert!(report.is_empty(), "move the item that both files need to its own file:\n{report}");
}

#[test]
fn cycles_are_found_through_parents_and_re_exports() {
    let cycle_size = |a: &str, b: &str| {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("b")).unwrap();
        let root = "mod a; mod b; pub use a::A; pub struct Root; fn run() { b::run() }";
        for (name, text) in [("lib.rs", root), ("a.rs", a), ("b.rs", b), ("b/c.rs", "")] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let mut modules = Crate::default();
        modules.read(Vec::new(), directory.path().join("lib.rs"));
        modules.cycles().len()
    };
    assert_eq!(cycle_size("", "use crate::A;"), 0);
    assert_eq!(cycle_size("use crate::b::{self, B};", "use crate::A;"), 2);
    assert_eq!(cycle_size("fn f() { super::b::run() }", "struct B(Vec<crate::a::A>);"), 2);
    assert_eq!(cycle_size("use crate::b::C;", "mod c; pub use c::C; use crate::A;"), 2);
    assert_eq!(cycle_size("use crate::b::C;", "mod c; pub use c::C;"), 0);
    assert_eq!(cycle_size("use super::Root;", "use crate::A;"), 3);
    assert_eq!(cycle_size("#[cfg(test)] mod tests { use crate::b::B; }", "use crate::A;"), 0);
}
