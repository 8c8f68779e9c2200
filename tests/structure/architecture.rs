//! Dependencies run one way, and the smallest build needs no C compiler.

mod import_cycles;
mod layers;
mod modules;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use cargo_metadata::camino::Utf8Path;
use cargo_metadata::{DependencyKind, MetadataCommand};
use syn::{Item, ItemMod, ItemUse, UseTree, Visibility};

use crate::root;
use crate::sources::each_source;

/// The folders from the bottom up. A crate may depend on its own folder and on those before it.
const FOLDERS: [&str; 12] = [
    "replicator",
    "drivers",
    "transports",
    "shard",
    "host",
    "client",
    "src",
    "server",
    "node",
    "benches",
    "examples",
    "tests",
];

/// The folders with exchangeable parts. Each may use only these crates of the workspace.
const PLUGGABLE: [(&str, &[&str]); 4] = [
    ("drivers", &["replicator", "drivers/api", "drivers/certificate"]),
    ("transports", &["replicator"]),
    ("shard", &["replicator", "drivers/certificate", "shard/store"]),
    ("host", &["replicator", "drivers/api", "host/core", "host/storage"]),
];

/// Returns the first folder of a crate's path, which is `src` for the crate at the root.
fn folder(path: &Path) -> &str {
    path.iter().next().map_or("src", |first| first.to_str().unwrap())
}

fn may_depend(user: &Path, used: &Path) -> bool {
    let height = |path| {
        let position = FOLDERS.iter().position(|known| *known == folder(path));
        position.unwrap_or_else(|| panic!("{path:?} is in none of the folders {FOLDERS:?}"))
    };
    match PLUGGABLE.iter().find(|(name, _)| *name == folder(user)) {
        Some((_, allowed)) => allowed.iter().any(|allowed| used == Path::new(allowed)),
        None => height(used) <= height(user),
    }
}

#[test]
fn dependencies_between_folders_run_one_way() {
    for (user, used) in [("drivers/raft", "host/storage"), ("", "server/http"), ("client", "")] {
        assert!(!may_depend(user.as_ref(), used.as_ref()), "{user:?} may use {used:?}");
    }
    let metadata = MetadataCommand::new().no_deps().exec().expect("cargo metadata");
    let inside =
        |path: &Utf8Path| PathBuf::from(path.strip_prefix(&metadata.workspace_root).unwrap());
    let mut forbidden = Vec::new();
    for package in metadata.workspace_packages() {
        let user = inside(package.manifest_path.parent().unwrap());
        // Tests may use what the crate itself may not: a host is tested with a driver.
        let needed =
            package.dependencies.iter().filter(|it| it.kind != DependencyKind::Development);
        let ours = needed.filter_map(|dependency| dependency.path.as_deref().map(inside));
        forbidden
            .extend(ours.filter(|used| !may_depend(&user, used)).map(|used| (user.clone(), used)));
    }
    assert!(forbidden.is_empty(), "the first of each pair must not use the second: {forbidden:#?}");
}

#[test]
fn architecture_begins_with_the_folders_of_the_repository() {
    let tree = include_str!("../../ARCHITECTURE.md").split("```").nth(1).unwrap();
    let shown = tree.lines().filter_map(|line| Some(line.split_once("/ ")?.0));
    let shown: BTreeSet<_> = shown.filter(|name| !name.starts_with(' ')).collect();
    assert_eq!(shown, FOLDERS.into_iter().chain(["deploy", "docs"]).collect());
}

#[test]
fn root_of_the_facade_lists_at_most_90_names() {
    fn count(tree: &UseTree) -> usize {
        match tree {
            UseTree::Path(path) => count(&path.tree),
            UseTree::Group(group) => group.items.iter().map(count).sum(),
            UseTree::Name(_) => 1,
            UseTree::Glob(_) | UseTree::Rename(_) => panic!("list each export by its own name"),
        }
    }
    let root = syn::parse_file(include_str!("../../src/lib.rs")).unwrap();
    let names = root.items.iter().map(|item| match item {
        Item::Use(ItemUse { vis: Visibility::Public(_), tree, .. }) => count(tree),
        Item::Mod(ItemMod { vis: Visibility::Public(_), .. }) => 1,
        _ => 0,
    });
    let names: usize = names.sum();
    assert!(names <= 90, "the root has {names} names; export the new one from a module");
}

#[test]
fn core_crates_do_not_depend_on_tokio() {
    for package in [
        "quorate-replicator",
        "quorate-host-core",
        "quorate-storage",
        "quorate-shard",
        "quorate-certificate",
    ] {
        let crates = tree(&["-p", package, "-e", "normal"]);
        assert!(
            !crates.iter().any(|line| line.starts_with("tokio ")),
            "{package} depends on tokio: cargo tree -p {package} -i tokio -e normal"
        );
    }
}

#[test]
fn smallest_build_compiles_no_c() {
    let local = ["-p", "quorate", "--no-default-features", "--features", "local"];
    // blake3's build script links `cc` even where its feature `pure` makes it compile nothing.
    let building: Vec<_> = tree(&[&local[..], &["-e", "normal,build", "-i", "cc"]].concat())
        .into_iter()
        .filter(|line| !line.starts_with("cc "))
        .collect();
    let direct: Vec<_> = building.iter().filter(|line| !line.starts_with("quorate")).collect();
    assert!(
        direct.iter().all(|line| line.starts_with("blake3 ")),
        "these may compile C: {direct:?}"
    );
    let features = tree(&[&local[..], &["-e", "features", "-i", "blake3"]].concat());
    assert!(
        direct.is_empty() || features.iter().any(|line| line.contains("feature \"pure\"")),
        "blake3 compiles C or assembly unless its feature `pure` is on: {features:#?}"
    );
}

/// The lines of `cargo tree`, each crate once.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args(["tree", "--prefix", "none", "--offline"])
        .args(arguments)
        .output()
        .expect("cargo tree");
    let problem = String::from_utf8_lossy(&output.stderr).into_owned();
    // For an unused crate, `cargo tree -i` prints nothing or fails with this error.
    assert!(
        output.status.success() || problem.contains("did not match any packages"),
        "cargo tree {arguments:?}: {problem}"
    );
    String::from_utf8(output.stdout)
        .expect("cargo writes UTF-8")
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn examples_and_tests_share_their_build_of_the_libraries() {
    let features = ["-e", "normal,dev", "--format", "{p} {f}"];
    let of_tests = tree(&[&features[..], &["--workspace"]].concat());
    let built_again: Vec<_> = tree(&features).difference(&of_tests).cloned().collect();
    assert!(built_again.is_empty(), "the root's dev-dependencies lack features: {built_again:#?}");
}

/// A library without unit tests or doctests turns them off, because even an empty test target costs
/// a build.
#[test]
fn library_that_turns_its_tests_off_has_none() {
    let metadata = MetadataCommand::new().no_deps().exec().expect("cargo metadata");
    for package in &metadata.packages {
        let Some(library) = package.targets.iter().find(|it| it.is_lib()) else { continue };
        let name = &package.name;
        each_source(package.manifest_path.parent().unwrap().as_str(), |file, source| {
            let has_test = source.contains("#[test]") || source.contains("#[tokio::test");
            assert!(library.test || !has_test, "remove `test = false` from {name} for {file}");
            let mut blocks = source.split("```").skip(1).step_by(2);
            let is_rust =
                |block: &str| !["text", "toml", "sh\n"].iter().any(|it| block.starts_with(it));
            let has_doctest = blocks.any(is_rust) || source.contains("cfg(doctest)");
            assert!(
                library.doctest || !has_doctest,
                "remove `doctest = false` from {name} for {file}"
            );
        });
    }
}

const CI_SCRIPTS: [&str; 2] = [include_str!("../../.ci/run"), include_str!("../../.ci/long")];

#[test]
fn ci_runs_every_test_binary_that_cargo_test_leaves_out() {
    let metadata = MetadataCommand::new().no_deps().exec().expect("cargo metadata");
    let targets = metadata.packages.iter().flat_map(|package| &package.targets);
    let words: Vec<_> = CI_SCRIPTS.iter().flat_map(|it| it.split([' ', ';', '\n'])).collect();
    for slow in targets.filter(|it| it.is_test() && !it.test) {
        let is_named = words.windows(2).any(|pair| pair == ["--test", &slow.name]);
        assert!(is_named, ".ci/run or .ci/long must run `--test {}`", slow.name);
    }
}

#[test]
fn manual_describes_every_part_of_ci() {
    let lines = CI_SCRIPTS.iter().flat_map(|script| script.lines());
    let mut parts: Vec<_> =
        lines.filter_map(|line| Some(line.strip_prefix("part_")?.split_once("()")?.0)).collect();
    let (_, page) = include_str!("../README.md").split_once("\n### CI\n").unwrap();
    let rows = page.lines().take_while(|line| !line.starts_with("## "));
    let mut rows: Vec<_> =
        rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0)).collect();
    parts.sort_unstable();
    rows.sort_unstable();
    assert_eq!(parts, rows);
}
