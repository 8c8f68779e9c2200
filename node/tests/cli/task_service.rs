//! `examples/task_service.rs` as real processes, under each driver.

use std::collections::BTreeMap;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use crate::common::process::{Cluster, Process};
use crate::common::wait::poll;
use crate::common::{Ended, TestDir, example};

struct Instance {
    process: Process,
    url: String,
}

impl Instance {
    fn start(place: &TestDir, config: Option<String>) -> Self {
        let mut command = place.bare_of(example("task_service"));
        command.arg("127.0.0.1:0").envs(config.map(|file| ("QUORATE_CONFIG", file)));
        command.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
        let mut process = Process::spawn(command);
        let url = process.wait_for("serves http").replace("serves ", "");
        Self { process, url }
    }

    /// Repeats a request until its answer has the status 200, and passes `check`.
    fn call(&self, path: &str, more: &[&str], check: impl Fn(&str) -> bool) -> String {
        poll(|| {
            let mut curl = Command::new("curl");
            curl.args(["-sS", "--fail-with-body", "--noproxy", "*"]).args(more);
            curl.arg(format!("{}{path}", self.url));
            let Ended { code, out, err, .. } = Ended::of(curl);
            if code == 0 && check(&out) { Ok(out) } else { Err(out + &err) }
        })
    }
}

fn outlasts_a_kill_of_each_process(driver: &str, size: usize) {
    let place = TestDir::new();
    if size > 1 {
        quorate::found_cluster(place.path("cluster"), driver, &vec!["127.0.0.1:0"; size]).unwrap();
    }
    let config = |at: usize| (size > 1).then(|| format!("cluster/n{}/node.toml", at + 1));
    let mut all = vec![Instance::start(&place, config(0))];
    all[0].call("/health", &[], |health| health.starts_with("waiting") == (size > 1));
    all[0].call("/metrics", &[], |text| text.contains(&format!("driver=\"{driver}\"")));
    all.extend((1..size).map(|at| Instance::start(&place, config(at))));

    let (mut acknowledged, mut logs) = (BTreeMap::new(), String::new());
    for at in 0..size {
        let (path, title) = (format!("/tenants/t{}/tasks", at % 2), format!("task {at}"));
        let number = all[at].call(&path, &["-d", &title], |_| true);
        acknowledged.insert((path, number), title);
        let killed = all.remove(at).process;
        killed.signal(Signal::KILL);
        logs += &(killed.end().1 + "\n");
        all.insert(at, Instance::start(&place, config(at)));
    }
    for ((path, number), title) in &acknowledged {
        let is_done =
            |json: &str| serde_json::from_str::<Value>(json).unwrap()["done"][number] == **title;
        all[0].call(path, &[], is_done);
    }
    for Instance { process, .. } in all {
        process.signal(Signal::TERM);
        let (code, log) = process.end();
        assert_eq!(code, 0, "{log}");
        logs += &(log + "\n");
    }
    let mut tokens = Vec::from_iter(logs.lines().filter(|it| it.starts_with("schedules with")));
    tokens.sort_unstable();
    assert!(!tokens.is_empty() && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn validator_serves_on_when_access_rules_refuse_its_scheduler() {
    let cluster = Cluster::new(1, "quorum").with_patient_client();
    let mut instance = Instance::start(&cluster.place, Some("cluster/n1/node.toml".into()));
    instance.process.wait_for("schedules with");
    let config = std::fs::read_to_string(cluster.client_toml()).unwrap();
    let signing = config.replacen("[client]\n", "[client]\nsigning_key_file = 'signing.key'\n", 1);
    let keys = [("quorate-root", "root.key"), ("client", "cluster/client/signing.key")]
        .map(|(name, file)| (name, cluster.place.run_bare(&["access", "keygen", file]).out));
    std::fs::write(cluster.client_toml(), signing).unwrap();
    for (name, key) in keys {
        cluster.ok(&["access", "key", name, key.trim()]);
    }
    cluster.ok(&["access", "grant", "client", "*", "admin"]);
    instance.process.wait_for("no longer schedules");
    instance.call("/health", &[], |health| health == "ready\n");
}

#[test]
fn service_runs_under_local() {
    outlasts_a_kill_of_each_process("local", 1);
}

#[test]
fn service_runs_under_raft() {
    outlasts_a_kill_of_each_process("raft", 3);
}

#[test]
fn service_runs_under_quorum() {
    outlasts_a_kill_of_each_process("quorum", 4);
}
