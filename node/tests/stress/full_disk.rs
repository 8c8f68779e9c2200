//! An import that fills a real file system.

use std::path::PathBuf;

use crate::common::mount::Mount;
use crate::common::process::Cluster;
use crate::common::wait::wait_until;
use crate::common::{Ended, TestDir, frames_answered, refused};

const LINES: usize = 12_000;
const VALUE_BYTES: usize = 4000;

/// A data directory whose disk has filled up during an import.
struct FullDisk {
    disk: Mount,
    place: TestDir,
    config: String,
    file: PathBuf,
    /// The number of frames that the import has reported as answered.
    answered: usize,
}

impl FullDisk {
    /// Returns `None` if this process may not mount a file system.
    fn fill(trim_on_low_space: bool) -> Option<Self> {
        let place = TestDir::new();
        let Some(disk) = Mount::new(place.data(), "size=40m") else {
            quorate_conformance::skip("this process may not mount a file system");
            return None;
        };
        let config = format!(
            "[log]\nsegment_bytes = 8388608\nspares = 1\n\
             [retain]\nbytes = 0\ntrim_on_low_space = {trim_on_low_space}\n"
        );
        let config = place.write("small.toml", &config).to_str().unwrap().to_owned();
        let text = "x".repeat(VALUE_BYTES);
        let lines: String = (0..LINES)
            .map(|number| {
                format!("{{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"{number:05}\",\"text\":\"{text}\"}}\n")
            })
            .collect();
        let file = place.write("large.ndjson", &lines);
        let import = place.import(&file, &["--config", &config, "--report-every", "100"]);
        refused(&import, 4, &["full"]);
        let answered = import
            .err
            .lines()
            .filter_map(frames_answered)
            .max()
            .expect("nothing was accepted before the disk was full");
        Some(Self { disk, place, config, file, answered })
    }

    fn run(&self, arguments: &[&str]) -> Ended {
        self.place.run(&[arguments, &["--config", &self.config]].concat())
    }

    fn exported_lines(&self) -> usize {
        let exported = self.run(&["export"]);
        assert_eq!(exported.code, 0, "{}", exported.err);
        exported.out.lines().count()
    }

    fn assert_serves_accepted_writes(&self) {
        let got = self.run(&["kv", "get", "o/n", "00000"]);
        assert_eq!((got.code, got.out), (0, "x".repeat(VALUE_BYTES)), "{}", got.err);
        let (kept, answered) = (self.exported_lines(), self.answered);
        assert!(kept >= answered, "{kept} lines are left of {answered} that were answered");
    }

    fn assert_resumes_with_more_space(&self) {
        self.disk.remount("size=400m");
        let resumed = self.place.import(&self.file, &["--config", &self.config]);
        assert_eq!(resumed.code, 0, "{}", resumed.err);
        assert_eq!(resumed.json()["resumed"], true);
        assert_eq!(self.exported_lines(), LINES);
    }
}

#[test]
fn full_disk_is_reported_and_keeps_accepted_writes() {
    let Some(full) = FullDisk::fill(false) else { return };
    full.assert_serves_accepted_writes();
    // The first refusal may pass with the next checkpoint.
    wait_until(|| {
        refused(&full.place.import(&full.file, &["--config", &full.config]), 4, &["full"]);
        full.run(&["status"]).code != 0 && full.run(&["status"]).code != 0
    });
    refused(&full.run(&["status"]), 4, &[]);
    refused(&full.run(&["kv", "put", "o/n", "k", "v"]), 4, &["full"]);
    full.assert_resumes_with_more_space();
}

/// Depending on when its checkpoints run, this node frees enough space to be ready again.
#[test]
fn trimming_on_a_full_disk_keeps_accepted_writes() {
    let Some(full) = FullDisk::fill(true) else { return };
    full.assert_serves_accepted_writes();
    full.assert_resumes_with_more_space();
}

#[test]
fn full_node_keeps_its_locks_and_recovers_by_deletes() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let Some(_disk) = Mount::new(cluster.node_toml(1).with_file_name("data"), "size=80m") else {
        return quorate_conformance::skip("this process may not mount a file system");
    };
    let _node = cluster.serve_all();
    let acquire = ["lock", "acquire", "app/locks", "job", "--holder", "me", "--ttl", "1h"];
    let token = cluster.ok(&acquire).out.trim().to_owned();
    let fill = ["bench", "--keys", "100000", "--value-bytes", "4000", "--time", "1s"];
    let put = ["--within", "2s", "kv", "put", "app/a", "key", "value"];
    let status = || cluster.run(&["status"]).out;
    wait_until(|| {
        cluster.run(&fill);
        // A refusal may also pass with the next checkpoint.
        cluster.run(&put).code != 0 && status().contains("MiB more on its disk")
    });
    for verb in ["renew", "release"] {
        cluster.ok(&["lock", verb, "app/locks", "job", "--token", &token]);
    }
    cluster.ok(&["kv", "del", "quorate/bench", "--prefix", ""]);
    wait_until(|| cluster.run(&put).code == 0);
}

#[test]
fn deletes_replace_a_checkpoint_that_no_longer_fits() {
    deletes_help_after_the_volume_has_shrunk(false);
}

#[test]
fn deletes_of_stored_keys_need_no_free_block() {
    deletes_help_after_the_volume_has_shrunk(true);
}

fn deletes_help_after_the_volume_has_shrunk(has_checkpoint: bool) {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let data = cluster.node_toml(1).with_file_name("data");
    let Some(disk) = Mount::new(data.clone(), "size=300m") else {
        return quorate_conformance::skip("this process may not mount a file system");
    };
    let mut nodes = cluster.serve_all();
    let text = "x".repeat(100_000);
    let line = |key| format!(r#"{{"org":"o","ns":"n","op":"put","key":"{key}","text":"{text}"}}"#);
    let lines: String = (0..100).map(|key| line(key) + "\n").collect();
    cluster.ok(&["import", cluster.place.write("large.ndjson", &lines).to_str().unwrap()]);
    cluster.ok(&["kv", "put", "app/a", "kept", "value"]);
    if has_checkpoint {
        cluster.close(nodes);
        nodes = cluster.serve_all();
    }

    // Unlike another file, this takes the room at once, before a checkpoint can.
    let files = || std::fs::read_dir(data.join("log")).unwrap().map(|it| it.unwrap().path());
    wait_until(|| files().filter(|it| it.extension().is_none()).count() >= 3);
    let volume = rustix::fs::statvfs(&data).unwrap();
    let used = (volume.f_blocks - volume.f_bfree) * volume.f_frsize;
    disk.remount(&format!("size={}", used + (4 << 20)));
    if has_checkpoint {
        std::fs::write(data.join("other"), vec![0; 100 << 20]).unwrap_err();
    }
    wait_until(|| cluster.run(&["status"]).out.contains("MiB more on its disk"));
    cluster.ok(&["kv", "del", "o/n", "--prefix", ""]);
    wait_until(|| cluster.run(&["--within", "2s", "kv", "put", "app/a", "key", "value"]).code == 0);
    // The new checkpoint must have the pairs of the one that it has replaced.
    cluster.close(nodes);
    let _nodes = cluster.serve_all();
    assert_eq!(cluster.ok(&["kv", "get", "app/a", "kept"]).out, "value");
    assert_ne!(cluster.run(&["kv", "get", "o/n", "0"]).code, 0);
}
