//! Commands with `--connect` give the same output and exit codes as on a local node, even when
//! nodes fail.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use serde_json::Value;

use crate::common::process::{Cluster, Process};
use crate::common::wait::side_by_side;
use crate::common::{Ended, TestDir, frames_answered};

#[track_caller]
fn refused(ended: &Ended, code: i32, words: &str) {
    assert_eq!(ended.code, code, "{}{}", ended.out, ended.err);
    assert!(ended.err.contains(words), "no {words:?} in: {}", ended.err);
}

/// Polls the status until the condition holds.
#[track_caller]
fn await_status(cluster: &Cluster, is_so: impl Fn(&Ended) -> bool) -> Ended {
    // The command prints nothing if no node answers in time.
    cluster.run_until(&["status", "-o", "json"], |status| !status.out.is_empty() && is_so(status))
}

/// Returns whether all nodes have answered, and have applied the same batches.
fn are_equally_far(status: &Ended) -> bool {
    let status = status.json();
    let nodes = status["nodes"].as_array().unwrap().iter();
    let applied: BTreeSet<_> = nodes.map(|node| node["groups"][0]["applied"].as_u64()).collect();
    applied.len() == 1 && !applied.contains(&None)
}

fn leader(status: &Value) -> Option<u64> {
    let groups = status["nodes"].as_array()?.iter().map(|node| &node["groups"][0]);
    groups.max_by_key(|group| group["term"].as_u64())?["leader"].as_u64()
}

#[test]
fn keys_are_put_read_listed_and_deleted_at_any_node() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let _nodes = cluster.serve_all();
    assert_eq!(cluster.ok(&["kv", "put", "acme/cfg", "colour", "green"]).out, "1\n");
    assert_eq!(cluster.ok(&["kv", "put", "acme/cfg", "count", "7"]).out, "2\n");
    let got = cluster.ok(&["kv", "get", "acme/cfg", "colour"]);
    assert_eq!((got.out.as_str(), got.err.as_str()), ("green", "revision 1, created at 1\n"));
    assert_eq!(cluster.ok(&["kv", "list", "acme/cfg"]).out, "colour\t1\tgreen\ncount\t2\t7\n");
    assert_eq!(cluster.ok(&["kv", "del", "acme/cfg", "colour"]).out, "3\n");
    let gone = cluster.run(&["kv", "get", "acme/cfg", "colour"]);
    assert_eq!((gone.code, gone.err.as_str()), (1, "quorate: no key \"colour\" in acme/cfg\n"));

    // The environment variable works like the option.
    let mut command = cluster.place.bare();
    command.env("QUORATE_CONNECT", cluster.client_toml()).args(["kv", "get", "acme/cfg", "count"]);
    assert_eq!(Ended::of(command).out, "7");
}

#[test]
fn killed_import_resumes_through_the_client() {
    kill_and_resume_import(Cluster::new(3, "raft"));
}

#[test]
fn killed_import_resumes_its_signed_session() {
    kill_and_resume_import(Cluster::new(1, "quorum"));
}

fn kill_and_resume_import(cluster: Cluster) {
    const LINES: usize = 4000;
    let cluster = cluster.with_patient_client();
    let _nodes = cluster.serve_all();
    let mut text = String::new();
    for number in 0..LINES {
        writeln!(
            text,
            "{{\"org\":\"o\",\"ns\":\"n{}\",\"op\":\"put\",\"key\":\"{number:05}\",\"text\":\"v\"}}",
            number % 3
        )
        .unwrap();
    }
    let file = cluster.place.write("lines.ndjson", &text);
    let file = file.to_str().unwrap();
    let mut child = cluster
        .command(&["import", file, "--rate", "4000", "--report-every", "16"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // By then the window has advanced, so the early lines are settled.
    let far = |line: &String| frames_answered(line).is_some_and(|count| count >= LINES / 2);
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let answered = lines.find(far);
    child.kill().unwrap();
    assert!(answered.is_some() && !child.wait().unwrap().success(), "{answered:?}");

    let of_cluster = fs::read_dir(cluster.place.path("quorate-import")).unwrap().flatten();
    let mut states = of_cluster.flat_map(|it| fs::read_dir(it.path()).unwrap().flatten());
    assert_eq!(states.next().unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let resumed = cluster.ok(&["import", file, "-o", "json"]).json();
    assert_eq!(resumed["resumed"], true, "{resumed}");
    assert_ne!(resumed["already"], 0, "{resumed}");
    let mut expected: Vec<_> = text.split_inclusive('\n').collect();
    expected.sort_unstable();
    assert!(cluster.ok(&["export"]).out == expected.concat(), "export differs from sort");
    for namespace in 0..3 {
        let list = ["kv", "list", &format!("o/n{namespace}"), "--limit", "1", "-o", "json"];
        let keys = (0..LINES).filter(|number| number % 3 == namespace).count();
        assert_eq!(cluster.ok(&list).json()["namespace_revision"], keys, "applied twice or lost");
    }
    // The import's state is kept per cluster, and removed on completion.
    let state = cluster.place.path("quorate-import");
    let clusters: Vec<_> =
        fs::read_dir(state).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(clusters.len(), 1);
    assert_eq!(fs::read_dir(&clusters[0]).unwrap().count(), 0);
}

#[test]
fn status_reports_missing_nodes_and_why_there_is_no_leader() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut nodes = cluster.serve_all();
    let all = await_status(&cluster, |status| status.code == 0 && are_equally_far(status)).json();
    let led_by = leader(&all).unwrap();
    assert_eq!(all["nodes"][0]["version"], env!("CARGO_PKG_VERSION"));
    let histories: BTreeSet<_> = all["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["groups"][0]["history"].as_str().unwrap())
        .collect();
    assert_eq!(histories.len(), 1, "{all}");

    // Kill the leader and one follower. The last node reports them as missing.
    let other = led_by % 3;
    for at in [led_by as usize - 1, other as usize] {
        nodes[at].kill();
    }
    await_status(&cluster, |status| {
        let nodes = status.json()["nodes"].clone();
        let problems =
            nodes.as_array().unwrap().iter().filter(|node| node.get("problem").is_some());
        status.code == 4 && problems.count() == 2
    });
    let shown = cluster.run_until(&["status"], |Ended { out, .. }| {
        out.contains("leaderless: no leader is known: 2 of 3 voters are needed; no contact with n")
    });
    assert_eq!(shown.code, 4);
}

#[test]
fn status_shows_that_a_cluster_reaches_the_newest_protocol_version() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let _nodes = cluster.serve_all();
    await_status(&cluster, |status| {
        // The version rises only with writes.
        cluster.ok(&["kv", "put", "acme/cfg", "colour", "green"]);
        let status = status.json();
        status["nodes"].as_array().unwrap().iter().all(|node| node["groups"][0]["protocol"] == 6)
    });
}

#[test]
fn lost_majority_is_explained_and_local_reads_still_work() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut nodes = cluster.serve_all();
    cluster.ok(&["kv", "put", "acme/cfg", "colour", "green"]);
    await_status(&cluster, are_equally_far);
    nodes[1].kill();
    nodes[2].kill();
    await_status(&cluster, |status| {
        status.code == 4 && status.out.contains("2 of 3 voters are needed")
    });

    let cases = [
        (&["kv", "get", "acme/cfg", "colour"][..], "--local", "check the node's status"),
        (&["kv", "list", "acme/cfg"], "--local", "check the node's status"),
        (&["kv", "put", "acme/cfg", "colour", "red"], "read the key", "resume"),
        (&["kv", "limit"], "`quorate status`", "read the key"),
        (
            &["lock", "run", "acme/jobs", "nightly", "--wait", "1s", "--", "true"],
            "`quorate status`",
            "resume",
        ),
    ];
    side_by_side(cases, |(arguments, advice, of_the_library)| {
        let ended = cluster.run(arguments);
        let code = if arguments[0] == "lock" { 124 } else { 4 };
        refused(&ended, code, "2 of 3 voters are needed");
        refused(&ended, code, advice);
        assert!(!ended.err.contains(of_the_library), "{arguments:?}: {}", ended.err);
    });
    assert_eq!(cluster.ok(&["kv", "get", "acme/cfg", "colour", "--local"]).out, "green");
    assert_eq!(cluster.ok(&["kv", "list", "acme/cfg", "--local"]).out, "colour\t1\tgreen\n");
}

#[test]
fn status_watch_repeats_until_killed() {
    let cluster = Cluster::new(1, "local");
    let mut node = cluster.serve(1);
    node.wait_for("is ready");
    let mut watching = cluster
        .command(&["status", "--watch", "1", "--within", "60s", "-o", "json"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines: Vec<_> = BufReader::new(watching.stdout.take().unwrap())
        .lines()
        .take(2)
        .map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap())
        .collect();
    watching.kill().unwrap();
    watching.wait().unwrap();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines.iter().all(|line| line["nodes"][0]["health"] == "ready"), "{lines:?}");
}

#[test]
fn members_change_while_the_cluster_runs() {
    let cluster = Cluster::new(3, "raft").with_patient_client().with_slow_elections();
    let mut nodes = cluster.serve_all();
    cluster.ok(&["kv", "put", "acme/cfg", "kept", "value"]);
    let join = |node: u64| -> (Process, String) {
        let [address] = &crate::common::process::free_addresses(1)[..] else { unreachable!() };
        let named = format!("n{node}={address}");
        let made = cluster.place.run_bare(&["init-node", &named, "--authority", "cluster"]);
        assert_eq!(made.code, 0, "{}", made.err);
        let mut process = cluster.serve(node);
        process.wait_for(&format!("it waits to be added: `quorate member add n{node}=HOST:PORT`"));
        (process, named)
    };
    let members = || -> Vec<String> {
        let list = cluster.ok(&["member", "list", "-o", "json"]).json();
        let member =
            |member: &Value| format!("n{} {}", member["node"], member["role"].as_str().unwrap());
        list.as_array().unwrap().iter().map(member).collect()
    };
    assert_eq!(members(), ["n1 voter", "n2 voter", "n3 voter"]);

    let (mut four, named) = join(4);
    cluster.ok(&["member", "add", "--learner", &named]);
    assert_eq!(members(), ["n1 voter", "n2 voter", "n3 voter", "n4 learner"]);
    let shown = cluster.ok(&["status"]).out;
    assert!(shown.contains("\nn4     not asked: it is not in [client.nodes]\n"), "{shown}");
    assert_eq!(cluster.ok(&["member", "promote", "n4"]).out, "n4 votes\n");
    four.wait_for("is ready");
    assert_eq!(cluster.ok(&["member", "transfer", "n4"]).out, "n4 leads\n");
    four.wait_for("leads");
    cluster.ok(&["member", "set-data", "n3", "zone\nb"]);
    cluster.run_until(&["member", "list"], |list| list.out.contains(r#"  "zone\nb""#));
    assert_eq!(cluster.ok(&["member", "campaign", "n3"]).out, "n3 leads\n");
    refused(&cluster.run(&["member", "campaign", "n9"]), 2, "n9 is not in [client.nodes]");

    // A member can be replaced while it is down.
    let (_five, named) = join(5);
    nodes[0].kill();
    let replaced = cluster.ok(&["member", "replace", "n1", &named]);
    assert_eq!(replaced.out, "n5 replaced n1 as a voter; stop n1\n");
    assert!(cluster.ok(&["member", "remove", "n2"]).out.starts_with("n2 is removed; stop it"));
    nodes[1].kill();
    assert_eq!(members(), ["n3 voter", "n4 voter", "n5 voter"]);
    assert_eq!(cluster.ok(&["kv", "get", "acme/cfg", "kept"]).out, "value");

    // A repeated change succeeds, and an impossible one is refused with a reason.
    cluster.ok(&["member", "promote", "n4"]);
    let gone = cluster.run(&["member", "remove", "n2"]);
    refused(&gone, 2, "n2 is not a member; the members are n3, n4, n5");
    refused(&cluster.run(&["member", "transfer", "n1"]), 4, "refused: ");
    refused(&cluster.run(&["member", "transfer", "n3", "--group", "7"]), 2, "the cluster has 1");
}

#[test]
fn a_cluster_that_is_not_founded_yet_has_no_members() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut one = cluster.serve(1);
    one.wait_for("is waiting");
    let list = cluster.run(&["member", "list", "--within", "60s"]);
    refused(&list, 4, "there are no members yet: n1 is waiting: the group is being founded");
}

#[test]
fn node_restores_later_members_from_its_checkpoint() {
    let cluster = Cluster::new(1, "raft");
    let serve = |node: u64| {
        let mut command = cluster.place.bare();
        command.arg("serve").arg("--config").arg(cluster.node_toml(node));
        command.env("QUORATE_CHECKPOINT_LOG_BYTES", "1");
        command.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
        Process::spawn(command)
    };
    let number = |status: &Ended, key: &str| status.json()["nodes"][0]["groups"][0][key].as_u64();
    let checkpointed = || {
        let now = number(&cluster.ok(&["status", "-o", "json"]), "applied");
        await_status(&cluster, |status| {
            cluster.ok(&["kv", "put", "acme/cfg", "k", "v"]);
            number(status, "checkpoint") > now
        });
    };
    let mut one = serve(1);
    one.wait_for("is ready");
    checkpointed();
    one.kill();

    let mut one = serve(1);
    one.wait_for("is ready");
    let address = &crate::common::process::free_addresses(1)[0];
    let named = format!("n2={address}");
    let made = cluster.place.run_bare(&["init-node", &named, "--authority", "cluster"]);
    assert_eq!(made.code, 0, "{}", made.err);
    let mut two = serve(2);
    two.wait_for("waits to be added");
    cluster.ok(&["member", "add", &named]);
    checkpointed();
    one.kill();

    // The configuration of n1 does not list n2, which it needs for a majority.
    let mut one = serve(1);
    one.wait_for("is ready");
    cluster.ok(&["kv", "put", "acme/cfg", "k", "last"]);
}

#[test]
fn wrong_target_is_refused_with_advice() {
    let cluster = Cluster::new(1, "raft");
    let both = cluster.run(&["kv", "get", "a/b", "k", "--data-dir", "data"]);
    refused(&both, 2, "--data-dir cannot be used with --connect");
    let place = TestDir::new();
    refused(&place.run(&["member", "list"]), 2, "name the client's file with --connect");
    refused(&place.run(&["status", "--watch"]), 2, "needs a running cluster; use --connect");
    refused(&place.run_bare(&["status", "--connect", "missing.toml"]), 2, "missing.toml: No such");
    // No node is running.
    let alone = cluster.run(&["status"]);
    refused(&alone, 4, "no node answered within 5s");
    // On a slow machine, the command may end before its first attempt to connect does.
    cluster.run_until(&["status"], |alone| alone.err.contains(&cluster.addresses[0]));
}
