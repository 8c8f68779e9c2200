//! Dependencies between crates run one way, and the smallest build stays small.

mod import_cycles;
mod layers;
mod modules;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use cargo_metadata::{DependencyKind, MetadataCommand};

use crate::root;
use crate::sources::each_source;

/// Returns the workspace crates that `name` may depend on outside of tests. Add new crates here.
fn allowed(name: &str) -> Option<Vec<&'static str>> {
    const LEAVES: [&str; 2] = ["quorate-replicator", "quorate-storage"];
    const NETWORK: [&str; 3] =
        ["quorate-transport-network", "quorate-transport-quic", "quorate-transport-tcp"];
    let mut allowed = Vec::new();
    match name {
        "quorate-replicator" | "quorate-storage" | "quorate-certificate" | "quorate-planted" => {}
        "quorate-structure" => {}
        "quorate-objects" => allowed.extend(LEAVES),
        "quorate-driver-api" => allowed.extend(LEAVES),
        "quorate-engine" => {
            allowed.extend(LEAVES);
            allowed.push("quorate-driver-api");
        }
        "quorate-host" => {
            allowed.extend(LEAVES);
            allowed.push("quorate-engine");
        }
        "quorate-driver-quorum" => {
            allowed.extend(LEAVES);
            allowed.extend(["quorate-driver-api", "quorate-certificate"]);
        }
        _ if name.starts_with("quorate-driver-") => {
            allowed.extend(LEAVES);
            allowed.push("quorate-driver-api");
        }
        "quorate-shard" => allowed.push("quorate-replicator"),
        // Services of the namespaces.
        "quorate-lock" | "quorate-etcd" | "quorate-events" | "quorate-watch" => {
            allowed.extend(["quorate-replicator", "quorate-shard"]);
        }
        "quorate-state" => {
            allowed.extend(["quorate-certificate", "quorate-lock"]);
            allowed.extend(["quorate-replicator", "quorate-shard"]);
        }
        "quorate-client" => {
            allowed.extend(["quorate-certificate", "quorate-replicator", "quorate-shard"]);
            allowed.extend(["quorate-events", "quorate-lock", "quorate-state", "quorate-watch"]);
            allowed.extend(NETWORK);
        }
        "quorate-setup" => {
            allowed.extend(LEAVES);
            allowed.extend([
                "quorate-certificate",
                "quorate-driver-api",
                "quorate-transport-network",
            ]);
        }
        "quorate-transport-quic" | "quorate-transport-tcp" => {
            allowed.extend(["quorate-replicator", "quorate-transport-network"]);
        }
        _ if name.starts_with("quorate-transport-") => allowed.push("quorate-replicator"),
        "quorate" => {
            allowed.extend(LEAVES);
            allowed.extend([
                "quorate-engine",
                "quorate-host",
                "quorate-shard",
                "quorate-lock",
                "quorate-etcd",
                "quorate-events",
                "quorate-state",
                "quorate-watch",
                "quorate-client",
                "quorate-setup",
                "quorate-certificate",
                "quorate-driver-api",
                "quorate-driver-local",
                "quorate-driver-quorum",
                "quorate-driver-raft",
                "quorate-transport-memory",
            ]);
            allowed.extend(NETWORK);
        }
        "quorate-json" => allowed.push("quorate"),
        "quorate-http" => allowed.extend(["quorate", "quorate-json"]),
        "quorate-etcd-gateway" => allowed.extend(["quorate", "quorate-http"]),
        "quorate-backup" => allowed.extend(["quorate", "quorate-objects"]),
        "quorate-node" => {
            allowed.extend(["quorate", "quorate-backup", "quorate-http", "quorate-json"]);
            allowed.extend(["quorate-etcd-gateway", "quorate-objects", "quorate-setup"]);
        }
        // Development tools may use the crates below the facade.
        "quorate-sim" | "quorate-conformance" => {
            allowed.extend(LEAVES);
            allowed.extend([
                "quorate-engine",
                "quorate-host",
                "quorate-shard",
                "quorate-lock",
                "quorate-etcd",
                "quorate-events",
                "quorate-state",
                "quorate-certificate",
                "quorate-driver-local",
                "quorate-driver-quorum",
                "quorate-driver-raft",
                "quorate-transport-memory",
            ]);
            if name == "quorate-sim" {
                allowed.extend(["quorate-conformance", "quorate-watch"]);
            }
        }
        // The fuzz targets cover the decoders of all these crates.
        "quorate-fuzz" => {
            allowed.extend(LEAVES);
            allowed.extend([
                "quorate",
                "quorate-certificate",
                "quorate-conformance",
                "quorate-engine",
                "quorate-shard",
                "quorate-client",
                "quorate-etcd-gateway",
                "quorate-driver-quorum",
                "quorate-driver-raft",
            ]);
            allowed.extend(NETWORK);
        }
        // Programs as users write them.
        "quorate-example-sqlite" => allowed.push("quorate-node"),
        "quorate-released" => {
            allowed.extend(LEAVES);
            allowed.extend(["quorate", "quorate-certificate", "quorate-driver-api"]);
            allowed.extend(["quorate-engine", "quorate-host"]);
            allowed.extend(["quorate-conformance", "quorate-node", "quorate-transport-memory"]);
        }
        _ => return None,
    }
    Some(allowed)
}

#[test]
fn dependencies_between_crates_run_one_way() {
    let metadata = MetadataCommand::new().no_deps().exec().expect("cargo metadata");
    let packages = metadata.workspace_packages();
    let ours: BTreeSet<&str> = packages.iter().map(|package| package.name.as_str()).collect();
    assert!(ours.contains("quorate-replicator"), "the workspace has no contract crate: {ours:?}");

    let mut wrong = BTreeMap::new();
    for package in &packages {
        let name = package.name.as_str();
        let allowed = allowed(name).unwrap_or_else(|| {
            panic!("add the allowed dependencies of {name} to tests/structure/architecture.rs")
        });
        for dependency in &package.dependencies {
            let target = dependency.name.as_str();
            // Tests may use what the crate itself may not: a host is tested with a driver.
            if dependency.kind == DependencyKind::Development || !ours.contains(target) {
                continue;
            }
            if !allowed.contains(&target) {
                wrong.insert(format!("{name} -> {target}"), allowed.clone());
            }
        }
    }
    assert!(wrong.is_empty(), "forbidden dependencies, each with the allowed ones: {wrong:#?}");
}

#[test]
fn core_crates_do_not_depend_on_tokio() {
    for package in [
        "quorate-replicator",
        "quorate-engine",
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
fn the_smallest_build_has_at_most_50_crates_of_others_and_no_c() {
    const CRATES_MAX: usize = 50;
    let local = ["-p", "quorate", "--no-default-features", "--features", "local"];
    let crates = tree(&[&local[..], &["-e", "normal"]].concat());
    let count = crates.iter().filter(|line| !line.starts_with("quorate")).count();
    println!("{count} crates");
    assert!(count <= CRATES_MAX, "{count} crates, at most {CRATES_MAX}: {crates:#?}");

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
