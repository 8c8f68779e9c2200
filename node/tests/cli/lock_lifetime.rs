//! Locks that outlive a command, leases, and elections.

use std::fs::{self, File};

use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::wait::wait_until;
use crate::common::{TestDir, refused};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn lock_outlives_its_process_and_is_resumed_renewed_and_released() {
    let place = TestDir::new();
    let run = |line: &str| place.run(&words(line));
    let token = run("lock acquire acme/jobs a --holder ann --ttl 1h --metadata two\nlines").out;
    refused(&run("lock acquire acme/jobs a --wait 0s"), 4, &["held by two\\nlines"]);
    assert_eq!(run("lock acquire acme/jobs a --holder ann --ttl 1h").out, token);
    let token = token.trim();
    let listed = run("lock show acme/jobs --expires-before 2h").out;
    assert!(listed.starts_with(&format!("a\t{token}\ttwo\\nlines\tann\theld for ")), "{listed}");
    let shown = run("lock show acme/jobs a -o json").json();
    assert!(shown["expires_ms"].is_u64() && shown["left_ms"].is_u64(), "{shown}");
    assert_eq!(shown["expires_log_time_ms"], shown["expires_ms"], "the name in the HTTP API");

    refused(&run("lock renew acme/jobs a --token 99"), 1, &["not held with token 99"]);
    assert_eq!(run(&format!("lock renew acme/jobs a --token {token} --ttl 9h")).code, 0);
    assert_eq!(run("lock show acme/jobs --expires-before 2h").out, "");
    assert_eq!(run("lock release acme/jobs a --holder ann").code, 0);
    refused(&run("lock show acme/jobs a"), 1, &["a is free"]);
    assert_eq!(run("lock stats acme/jobs -o json").json()["released"], 1);
}

#[test]
fn locks_of_a_script_end_with_its_lease() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let _nodes = cluster.serve_all();
    let (quorate, client) = (env!("CARGO_BIN_EXE_quorate"), cluster.client_toml());
    let quorate = format!("{quorate} --connect {}", client.display());
    let script = format!(
        "for name in a b; do {quorate} lock acquire acme/jobs $name --lease $LEASE_ID; done
         {quorate} lease show acme/jobs"
    );
    let ended =
        cluster.ok(&[&words("lease run acme/jobs --ttl 1h -- sh -ec")[..], &[&script]].concat());
    assert!(ended.out.contains("claims: 2"), "{}", ended.out);
    assert_eq!(cluster.ok(&words("lock show acme/jobs")).out, "");
    let id = ended.out.lines().last().unwrap().split('\t').next().unwrap();
    refused(&cluster.run(&["lease", "keep-alive", "acme/jobs", id]), 1, &["is not alive"]);
}

#[test]
fn killed_leader_resumes_and_then_resigns_to_the_next_candidate() {
    let cluster = Cluster::new(1, "quorum").with_patient_client();
    let _nodes = cluster.serve_all();
    let candidate = |name: &str| {
        let line = format!("elect acme/jobs a --ttl 1h --holder {name} --value at-{name} -- sh -c");
        let script = "echo $FENCING_TOKEN >&2; exec sleep 3600";
        Process::spawn(cluster.command(&[&words(&line)[..], &[script]].concat()))
    };
    let token = |leader: &mut Process| leader.next("a token", |line| line.parse::<u64>().ok());
    let mut ann = candidate("ann");
    let first = token(&mut ann);
    let place = TestDir::new();
    let observe = cluster.command(&words("elect acme/jobs a --observe"));
    let _observer = Process::spawn_into(File::create(place.path("out")).unwrap(), observe);
    let observed = || fs::read_to_string(place.path("out")).unwrap();
    let mut bob = candidate("bob");
    let shown = || cluster.ok(&words("lock show acme/jobs a")).out;
    wait_until(|| shown().contains("waiter 1     bob, priority 0") && !observed().is_empty());

    ann.kill();
    let mut ann = candidate("ann");
    assert_eq!(token(&mut ann), first);
    ann.signal(Signal::TERM);
    let second = token(&mut bob);
    wait_until(|| observed().ends_with("\tbob\n"));
    assert_eq!(observed(), format!("{first}\tat-ann\tann\n{second}\tat-bob\tbob\n"));
    assert!(second > first);
    bob.signal(Signal::TERM);
    assert_eq!((ann.end().0, bob.end().0), (143, 143));
}
