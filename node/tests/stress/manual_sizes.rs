//! Nodes with exactly the disk and the memory that `docs/hardware.md` asks for.
//!
//! `LOAD_SECONDS` sets the time of each of the five loads. The test prints the peak use.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::common::mount::Mount;
use crate::common::process::{Cluster, Process};
use crate::common::wait::wait_until;

const KEYS: &str = "12000";

/// The state of that many values of 3 KB.
const STATE_MIB: u64 = 37;
const VOLUME_MIB: u64 = 200 + 8 * STATE_MIB;
const MEMORY_MIB: u64 = 300 + (3 + 8) * STATE_MIB;

struct Site {
    cluster: Cluster,
    nodes: u64,
    peak_disk_mib: AtomicU64,
    peak_memory_mib: AtomicU64,
}

impl Site {
    fn data(&self, node: u64) -> PathBuf {
        self.cluster.node_toml(node).with_file_name("data")
    }

    fn free_bytes(&self, node: u64) -> u64 {
        let volume = rustix::fs::statvfs(self.data(node)).unwrap();
        volume.f_bavail * volume.f_frsize
    }

    fn serve(&self, node: u64) -> Process {
        let mut command = self.cluster.serve_command(node);
        command.env_remove("QUORATE_LOG_SEGMENT_BYTES");
        command.env("QUORATE_RETAIN_TRIM_ON_LOW_SPACE", "false");
        Process::spawn(command)
    }

    fn stop(&self, node: Process) {
        let status = fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = peak.map_or(0, |it| it.trim_end_matches("kB").trim().parse::<u64>().unwrap());
        self.peak_memory_mib.fetch_max(kib >> 10, Ordering::Relaxed);
        node.signal(Signal::TERM);
        let (code, log) = node.end();
        assert_eq!(code, 0, "{log}");
    }

    fn await_all(&self) {
        wait_until(|| self.cluster.run(&["status"]).code == 0);
    }

    /// Writes through all nodes but the last one, and calls `meanwhile` ten times a second.
    fn load(&self, name: &str, clients: &str, value_bytes: &str, mut meanwhile: impl FnMut()) {
        let seconds = std::env::var("LOAD_SECONDS").map_or(20, |it| it.parse().unwrap());
        let healthy = Vec::from_iter(1..self.nodes.max(2));
        let (client, time) = (self.cluster.client_of(&healthy), format!("{seconds}s"));
        let load = ["--keys", KEYS, "--clients", clients, "--value-bytes", value_bytes];
        let arguments = [&["bench", "-o", "json", "--time", &time][..], &load].concat();
        let mut bench = self.cluster.command_of(&client, &arguments);
        let report = std::thread::scope(|scope| {
            let running = scope.spawn(move || bench.output().unwrap());
            while !running.is_finished() {
                let free = healthy.iter().map(|node| self.free_bytes(*node)).min().unwrap();
                self.peak_disk_mib.fetch_max(VOLUME_MIB - (free >> 20), Ordering::Relaxed);
                meanwhile();
                std::thread::sleep(Duration::from_millis(100));
            }
            running.join().unwrap()
        });
        let errors = String::from_utf8_lossy(&report.stderr);
        let report: serde_json::Value = serde_json::from_slice(&report.stdout).expect(&errors);
        let (answered, failed) = (&report["answered"], &report["failed"]);
        println!("{} nodes, {name}: {answered} writes, {failed} failed", self.nodes);
        assert_eq!(failed, 0, "{name}: {errors}");
    }
}

fn takes_every_write(driver: &str, nodes: u64) {
    let cluster = Cluster::new(nodes as usize, driver).with_patient_client().with_slow_elections();
    let site = Site { cluster, nodes, peak_disk_mib: 0.into(), peak_memory_mib: 0.into() };
    let mount = |node| Mount::new(site.data(node), &format!("size={VOLUME_MIB}m"));
    let Some(_volumes) = (1..=nodes).map(mount).collect::<Option<Vec<_>>>() else {
        return quorate_conformance::skip("this process may not mount a file system");
    };
    let mut running = Vec::from_iter((1..=nodes).map(|node| site.serve(node)));
    site.await_all();
    site.load("values of 3 KB", "64", "3000", || ());

    site.stop(running.pop().unwrap());
    if nodes == 1 {
        running.push(site.serve(1));
        site.await_all();
        (0..3).for_each(|_| site.load("after a restart", "64", "3000", || ()));
    } else {
        site.load("a stopped peer", "64", "3000", || ());
        let other = site.data(nodes).join("other");
        fs::write(&other, vec![0; site.free_bytes(nodes).saturating_sub(10 << 20) as usize])
            .unwrap();
        let peer = site.serve(nodes);
        site.load("a stuck peer", "64", "3000", || ());
        fs::remove_file(other).unwrap();
        let began = Instant::now();
        site.load("a slow peer", "64", "3000", || {
            let runs = began.elapsed().as_millis() % 800 < 100;
            peer.signal(if runs { Signal::CONT } else { Signal::STOP });
        });
        peer.signal(Signal::CONT);
        running.push(peer);
        site.await_all();
    }
    site.load("lone small writes", "1", "100", || ());
    site.await_all();
    running.into_iter().for_each(|node| site.stop(node));

    let [disk, memory] = [site.peak_disk_mib, site.peak_memory_mib].map(AtomicU64::into_inner);
    println!(
        "{driver}: {disk} of {VOLUME_MIB} MiB on disk, {memory} of {MEMORY_MIB} MiB in memory"
    );
    assert!(memory <= MEMORY_MIB);
}

#[test]
fn single_node_takes_every_write() {
    takes_every_write("local", 1);
}

#[test]
fn raft_takes_every_write_whatever_a_follower_does() {
    takes_every_write("raft", 3);
}

#[test]
fn validators_take_every_write_whatever_one_of_them_does() {
    takes_every_write("quorum", 4);
}
