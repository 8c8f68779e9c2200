//! Bad input gives one clear message with advice and a non-zero exit code, and loses no data.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::common::mount::Mount;
use crate::common::{Ended, TestDir, refused};

/// Returns a test directory whose node stores one key.
fn with_a_key() -> TestDir {
    let place = TestDir::new();
    let put = place.run(&["kv", "put", "acme/cfg", "kept", "value"]);
    assert_eq!(put.code, 0, "{}", put.err);
    place
}

/// Asserts that the key still exists.
fn check_kept(place: &TestDir) {
    let got = place.run(&["kv", "get", "acme/cfg", "kept"]);
    assert_eq!((got.code, got.out.as_str()), (0, "value"), "{}", got.err);
}

#[test]
fn a_wrong_configuration_is_refused_before_anything_happens() {
    let place = TestDir::new();
    let run = |arguments: &[&str]| place.run(arguments);
    let with = |text: &str| {
        let file = place.write("q.toml", text);
        place.run(&["status", "--config", file.to_str().unwrap()])
    };
    refused(
        &run(&["status", "--driver", "paxos"]),
        2,
        &["driver.kind = \"paxos\" (flag --driver) names an unknown driver \"paxos\"; available \
           drivers: local"],
    );
    refused(
        &with("[driver]\nkind = \"paxos\"\n"),
        2,
        &["q.toml:2) names an unknown driver \"paxos\"; available drivers: local"],
    );
    refused(
        &with("[node]\nid = \"one\"\n"),
        2,
        &["q.toml:2:6: invalid type: string \"one\", expected u64"],
    );
    refused(
        &with("[node]\nname = \"one\"\n"),
        2,
        &["q.toml:2:1: unknown field `name`, expected one of `id`"],
    );
    refused(
        &with("[driver.local]\nbatches = 2\n"),
        2,
        &["q.toml:2:1: unknown field `batches`, expected `batches_in_flight`"],
    );
    refused(
        &with("[driver.raftt]\n"),
        2,
        &["q.toml:1:9: unknown driver \"raftt\"; available drivers: local"],
    );
    refused(&with("[node]\nid = 1\nid = 2\n"), 2, &["q.toml:3:1: duplicate key"]);
    refused(
        &run(&["status", "--durability", "ram"]),
        2,
        &["node.durability = ram (flag --durability) unknown variant `ram`, expected `disk` or \
           `memory`"],
    );
    refused(
        &run(&["status", "--config", "missing.toml"]),
        2,
        &["cannot read configuration file missing.toml: No such file"],
    );
    let mut command = place.command(["status"]);
    command.env("QUORATE_DATA_DIR", "/data");
    refused(
        &Ended::of(command),
        2,
        &["QUORATE_DATA_DIR is unknown; did you mean QUORATE_NODE_DATA_DIR?"],
    );
    refused(&run(&["import"]), 2, &["<FILE>"]);
    refused(&run(&["import", "f", "--rate", "0"]), 2, &["--rate"]);
    refused(
        &run(&["kv", "get", "noslash", "k"]),
        2,
        &["has no `/` between organisation and namespace"],
    );
    refused(&run(&["kv", "get", "a/../b", "k"]), 2, &["holds the character '/'"]);
    refused(&run(&["kv", "get", "/b", "k"]), 2, &["organisation \"\" is empty"]);
    assert!(!place.data().exists(), "a refused command made a data directory");
}

#[test]
fn config_check_finds_what_opening_would() {
    let place = TestDir::new();
    let check = |text: &str| {
        let file = place.write("q.toml", text);
        place.run(&["config", "check", "--config", file.to_str().unwrap()])
    };
    assert_eq!(check("[driver.local]\nbatches_in_flight = 3\n").code, 0);
    refused(
        &check("[driver.local]\nbatches_in_flight = \"3\"\n"),
        2,
        &["q.toml:2:21: invalid type"],
    );
    refused(&check("[transport]\nkind = \"memory\"\n"), 2, &["transport.kind", "hub"]);
    let raft = "[driver]\nkind = \"raft\"\n";
    refused(
        &check(&format!("{raft}[driver.raft]\nelection_timeout = \"500ms\"\n")),
        2,
        &["q.toml:3:9: heartbeat_interval = 200ms is not between 1 ms and a third"],
    );
    refused(
        &check(&format!("{raft}[node]\nfounders = [1, 2, 3]\n")),
        2,
        &[
            "node.founders = [1, 2, 3] (file ",
            "q.toml:4) lists other nodes, but transport.kind is none",
        ],
    );
    refused(
        &check("[transport]\nkind = \"quic\"\n"),
        2,
        &["node.key: No such file", "`quorate certs renew`"],
    );
    assert!(!place.data().exists());
    let explained = place.run(&["config", "explain", "-o", "json"]).json();
    let line = |key: &str| {
        let lines = explained.as_array().unwrap();
        lines.iter().find(|line| line["key"] == key).unwrap()["origin"].clone()
    };
    assert_eq!(line("node.data_dir"), "flag --data-dir");
    assert_eq!(line("driver.kind"), "default");
}

#[test]
fn a_wrong_input_file_or_value_is_refused() {
    let place = with_a_key();
    refused(&place.import(Path::new("missing.ndjson"), &[]), 2, &["missing.ndjson: No such file"]);
    refused(&place.import(place.path("").as_path(), &[]), 2, &["is a directory"]);
    for unseekable in ["-", "/dev/null"] {
        refused(&place.import(Path::new(unseekable), &[]), 2, &["only a regular file"]);
    }

    let frame = |field: &str, value: &str| {
        format!(
            "{{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"k\",\"{field}\":\"{value}\"}}\n"
        )
    };
    let large = "x".repeat(1 << 20);
    let cases = [
        (frame("text", &large), "1: its frame would have"),
        (frame("val", "a-b"), "1: `val` is not base64"),
        (frame("text", "a\",\"val\":\"YQ=="), "1: has both `val` and `text`"),
        (frame("ttl", "5"), "unknown field `ttl`"),
        (frame("text", "x").replace("\"o\"", "\"\""), "1: organisation \"\" is empty"),
        (frame("text", "x").replace("\"n\"", "\"..\""), "1: namespace \"..\" would be a path"),
        (frame("text", "x").replace("\"k\"", "\"\""), "1: key is empty"),
        (frame("text", "x").replace("put", "cas"), "unknown variant `cas`"),
        ("x".repeat((8 << 20) + 1), "1: is longer than 8388608 bytes"),
    ];
    for (line, words) in cases {
        refused(&place.import(&place.write("bad.ndjson", line), &[]), 1, &[words]);
    }
    refused(&place.run(&["kv", "put", "o/n", "", "v"]), 1, &["key is empty"]);
    let file = place.write("large", &large);
    let mut command = place.command(["kv", "put", "o/n", "k", "-"]);
    command.stdin(fs::File::open(file).unwrap());
    refused(&Ended::of(command), 2, &["at most 1048576 are allowed"]);
    assert_eq!(place.run(&["kv", "list", "o/n"]).out, "");
    check_kept(&place);
}

#[test]
fn missing_or_foreign_data_directory_is_refused() {
    let place = with_a_key();
    let file = place.write("file", "not a directory");
    let at = |directory: &Path| {
        let mut command = place.bare();
        command.arg("--data-dir").arg(directory).arg("status");
        Ended::of(command)
    };
    refused(&at(&file), 3, &[file.to_str().unwrap()]);
    let missing = TestDir::new();
    for command in [&["status"][..], &["export"], &["kv", "list", "o/n"], &["verify"]] {
        refused(&missing.run(command), 3, &[missing.data().to_str().unwrap()]);
        assert!(!missing.data().exists(), "{command:?} made a data directory");
    }
    // Simulate the mount point of a missing disk.
    fs::create_dir(missing.data()).unwrap();
    let backup = missing.write("backup.ndjson", "the last good one");
    for command in
        [&["status"][..], &["export", "--out", "backup.ndjson"], &["kv", "get", "o/n", "k"]]
    {
        refused(&missing.run(command), 3, &["not set up", "mounted"]);
        let made = fs::read_dir(missing.data()).unwrap().count();
        assert_eq!(made, 0, "{command:?} set up a data directory");
    }
    assert_eq!(fs::read_to_string(backup).unwrap(), "the last good one");
    let foreign = place.path("foreign");
    fs::create_dir(&foreign).unwrap();
    fs::create_dir(foreign.join("log")).unwrap();
    fs::write(foreign.join("log/0001"), "x").unwrap();
    refused(&at(&foreign), 3, &["no MANIFEST"]);

    let cluster = "[node]\ncluster = \"00112233445566778899aabbccddeeff\"\n";
    let cluster = place.write("cluster.toml", cluster);
    let cluster = ["status", "--config", cluster.to_str().unwrap()];
    refused(&place.run(&cluster), 3, &["belongs to cluster"]);
    let node = place.write("node.toml", "[node]\nid = 2\n");
    refused(
        &place.run(&["status", "--config", node.to_str().unwrap()]),
        3,
        &["belongs to node 1, not 2"],
    );
    check_kept(&place);
}

#[test]
fn file_of_another_user_is_reported_with_advice() {
    const SERVICE: u32 = 65_534;
    let place = with_a_key();
    // Simulate a command that root ran on the directory of a service.
    let chown = |path: &Path| std::os::unix::fs::chown(path, Some(SERVICE), None);
    if chown(&place.data()).is_err() {
        quorate_conformance::skip("only root can change a file's owner");
        return;
    }
    fs::set_permissions(place.path(""), fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(place.copy_binary());
    command.args(["status", "--data-dir"]).arg(place.data()).uid(SERVICE);
    let data = place.data();
    let advice = format!("`chown -R {SERVICE} {}`", data.display());
    refused(&Ended::of(command), 3, &["Permission denied", "belongs to user 0", &advice]);
}

#[test]
fn a_data_directory_in_use_is_refused() {
    let place = with_a_key();
    let line = "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"k\",\"text\":\"v\"}\n";
    let file = place.write("slow.ndjson", line.repeat(100));
    let mut running = place
        .command(["import", "--rate", "1", "--report-every", "1"])
        .arg(&file)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr = BufReader::new(running.stderr.take().unwrap());
    stderr.read_line(&mut String::new()).unwrap();
    let second = place.run(&["status"]);
    running.kill().unwrap();
    running.wait().unwrap();
    refused(&second, 3, &["in use"]);
    check_kept(&place);
}

#[test]
fn corrupt_log_segment_is_refused_and_named() {
    let place = TestDir::new();
    let text = "x".repeat(8000);
    let lines: String = (0..3000)
        .map(|number| {
            format!("{{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"{number:05}\",\"text\":\"{text}\"}}\n")
        })
        .collect();
    let file = place.write("lines.ndjson", &lines);
    // Use small segments, so that the corrupt one is not the last.
    let small = "[log]\nsegment_bytes = 8388608\nspares = 1\n[checkpoint]\ninterval = \"1h\"\n";
    let small = place.write("small.toml", small);
    let small = ["--config", small.to_str().unwrap()];
    let import = place.import(&file, &small);
    assert_eq!(import.code, 0, "{}", import.err);
    assert_eq!(place.run(&["verify", small[0], small[1]]).code, 0);

    let segment = middle_segment(&place.data().join("log"));
    let whole = fs::read(&segment).unwrap();
    let mut damaged = whole.clone();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 0x40;
    fs::write(&segment, &damaged).unwrap();
    let number = segment.to_str().unwrap().rsplit_once('-').unwrap().1.trim_start_matches('0');
    let name = format!("of segment {number}:");
    let name = name.as_str();
    refused(&place.run(&["verify", small[0], small[1]]), 3, &["corrupt", name]);
    refused(&place.run(&["export", small[0], small[1]]), 3, &["corrupt", name]);

    fs::write(&segment, &whole).unwrap();
    let exported = place.run(&["export", small[0], small[1]]);
    assert_eq!((exported.code, exported.out.lines().count()), (0, 3000), "{}", exported.err);
}

/// Returns a segment that holds data and is not the last.
fn middle_segment(log: &Path) -> PathBuf {
    let mut segments: Vec<_> = fs::read_dir(log)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| fs::read(path).unwrap().iter().any(|byte| *byte != 0))
        .collect();
    segments.sort();
    assert!(segments.len() >= 3, "too few segments: {segments:?}");
    segments.swap_remove(segments.len() / 2)
}

#[test]
fn read_only_disk_is_reported() {
    let place = TestDir::new();
    let Some(disk) = Mount::new(place.data(), "size=400m") else {
        quorate_conformance::skip("this process may not mount a file system");
        return;
    };
    let put = place.run(&["kv", "put", "acme/cfg", "kept", "value"]);
    assert_eq!(put.code, 0, "{}", put.err);
    disk.remount("ro");
    refused(
        &place.run(&["kv", "put", "acme/cfg", "kept", "lost"]),
        3,
        &["read-only file system: mount it for writing"],
    );
    assert_eq!(place.run(&["verify"]).code, 0);
    disk.remount("rw");
    check_kept(&place);
}

#[test]
fn unwritable_output_is_reported() {
    let place = with_a_key();
    refused(&place.run(&["export", "--out", "no/such/dir/file"]), 2, &["no/such/dir/file"]);
    // A socket without a peer refuses writes on every system, each with its own error.
    let mut outputs = vec![(OwnedFd::from(UnixDatagram::unbound().unwrap()), "")];
    if cfg!(target_os = "linux") {
        outputs.push((fs::File::create("/dev/full").unwrap().into(), "No space left"));
    }
    for (output, reason) in outputs {
        let mut export = place.command(["export"]);
        export.stdout(output.try_clone().unwrap());
        refused(&Ended::of(export), 2, &[&format!("cannot write the output: {reason}")]);
        // The write succeeds even if its result cannot be printed.
        let mut put = place.command(["kv", "put", "acme/cfg", "other", "value"]);
        put.stdout(output);
        let put = Ended::of(put);
        assert!(put.code == 0 && put.err.contains("cannot write the output"), "{put:?}");
    }
    // Output errors do not affect the stored data.
    std::io::stdout().flush().unwrap();
    check_kept(&place);
}
