//! Clusters with a secret: founding, healing, refusals and revocations, with real processes.

mod credentials;
mod damage;
mod stages;

use std::fs;
use std::time::Duration;

use quorate::NodeId;
use rustix::process::Signal;

use crate::common::machines::Machines;
use crate::common::process::Process;
use crate::common::wait::{wait_for_outcome, wait_until};
use crate::common::writer::{Observer, Writer};
use crate::common::{Ended, refused};

fn voters(observer: &Observer) -> Vec<NodeId> {
    observer.wait_for("answering", |told| Some(told.first()?.groups[0].members.clone()))
}

#[test]
fn cluster_survives_a_lost_disk_a_move_and_a_lost_machine_under_load() {
    let machines = Machines::new("--transport tcp");
    let command = |disk: &str, address| {
        let mut command = machines.command(disk, address);
        command.env("QUORATE_SHARD_GROUPS", "2").env("QUORATE_CLUSTER_REPLACE_AFTER", "5s");
        command
    };
    let start = |disk: &str, address| Process::spawn(command(disk, address));
    let mut nodes = machines.founders(start);
    let observer = Observer::new(&machines.client());
    let writer = Writer::paced(&machines.client(), "w", Duration::from_millis(100));
    writer.wait_for(20);

    nodes[0].kill();
    nodes[0] = start("empty", 0);
    let (n1, n2, n3) = (NodeId::new(1), NodeId::new(2), NodeId::new(3));
    nodes[0].wait_for("is ready");
    wait_until(|| !voters(&observer).contains(&n1));
    observer.voters(3);

    nodes[1].kill();
    nodes[1] = start("b", 3);
    observer.voters(3);
    assert!(voters(&observer).contains(&n2));

    let mut spare = command("spare", 4);
    spare.args(["--role", "spare"]);
    let mut spare = Process::spawn(spare);
    spare.wait_for("is ready");
    nodes[2].kill();
    wait_until(|| !voters(&observer).contains(&n3));
    observer.voters(3);
    writer.wait_for(20);
    writer.finish(&[observer]);

    let seed = &machines.addresses[4];
    let line = format!("--connect {seed} --credential cluster/client status --within");
    let status = |within: &str| Ended::of(machines.line(&format!("{line} {within}")));
    wait_for_outcome(status, |it| it.code == 0 && it.out.matches(" ready\n").count() == 3);
}

#[test]
fn a_node_without_data_founds_nothing_without_all_founders_a_permit_and_the_secret() {
    let machines = Machines::new("--transport tcp");
    let waits = |disk: &str, address, secret: Option<&str>, words: &str| {
        let mut command = machines.command(disk, address);
        command.args(secret.iter().flat_map(|secret| ["--secret", secret]));
        let mut node = Process::spawn(command);
        node.wait_for(words);
        assert!(!machines.place.path(disk).exists());
        node
    };
    let _first = waits("a", 0, None, "all founders are needed");
    let _other = waits("d", 3, None, "no address of a founder leads to it");
    let founders = machines.addresses[..3].join(",");
    machines.place.ok(&format!("init-cluster --founders {founders} --out foreign"));
    drop(waits("b", 1, Some("foreign/node/secret.key"), "has the secret of cluster"));

    let alone = &machines.addresses[4];
    machines.place.ok(&format!("init-cluster --founders {alone} --found-within 0s --out late"));
    let late = waits("e", 4, Some("late/node/secret.key"), "does not permit a founding");
    late.signal(Signal::TERM);
    assert_eq!(late.end().0, 0);

    let mut garbled = machines.place.bare();
    garbled.arg("serve").env("QUORATE_SECRET", "hunter2");
    let ended = Ended::of(garbled);
    refused(&ended, 2, &["the cluster's secret is unusable"]);
    assert!(!ended.err.contains("hunter2"));
}

#[test]
fn revocations_end_connections_and_outlast_a_restart() {
    let machines = Machines::new("--clients client,app");
    // Each machine has its own copy of the secret.
    let copy = |disk: &str| {
        let (from, to) = (
            machines.place.path("cluster/node/secret.key"),
            machines.place.path(&format!("{disk}.key")),
        );
        fs::copy(from, to.with_extension("next")).unwrap();
        fs::rename(to.with_extension("next"), to).unwrap();
    };
    let start = |disk: &str, address| {
        let mut command = machines.command(disk, address);
        command.args(["--secret", &format!("{disk}.key")]);
        Process::spawn(command)
    };
    ["a", "b", "c"].into_iter().for_each(copy);
    let mut nodes = machines.founders(start);
    machines.ok("access grant client * admin");
    machines.ok("access grant app app/* read,write");
    refused(&machines.run("app", "certs revoke cluster/client/client.pem"), 5, &["admin"]);
    refused(&machines.run("client", "certs revoke cluster/client/client.pem"), 2, &["own"]);
    let in_use = machines.run("client", "certs revoke cluster/node/secret.key --within 3s");
    assert_eq!(in_use.code, 4, "{}", in_use.err);

    assert_eq!(machines.run("app", "kv put app/a k v --within 60s").code, 0);
    machines.ok("certs revoke cluster/app/client.pem");
    let get = |within: &str| machines.run("app", &format!("kv get app/a k --within {within}"));
    wait_for_outcome(get, |ended| ended.err.matches("is revoked").count() == 3);
    machines.ok("access disable");
    assert_eq!(machines.ok("access list").matches("revoked").count(), 1);

    let mut revoke = machines.place.bare();
    revoke.arg("--connect").arg(machines.client());
    revoke.args("certs revoke --node n3 --authority cluster".split(' '));
    let mut revoke = Process::spawn(revoke);
    revoke.wait_for("now copy");
    ["a", "b"].into_iter().for_each(copy);
    let (code, said) = revoke.end();
    assert_eq!(code, 0, "{said}");

    // Without a quorum, n1 cannot replay its log, and must still refuse the old secret.
    let stored = || fs::read_to_string(machines.place.path("a/REVOKED")).unwrap().lines().count();
    wait_until(|| stored() == 2);
    nodes.iter_mut().for_each(Process::kill);
    nodes[0] = start("a", 0);
    nodes[0].wait_for("listens on");
    let mut thief = machines.command("thief", 2);
    thief.args(["--secret", "c.key"]);
    Process::spawn(thief).wait_for("the secret that made n0's certificate is revoked");
    nodes[1] = start("b", 1);
    assert_eq!(machines.ok("kv get app/a k"), "v");
}
