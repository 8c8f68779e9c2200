//! What a node serves before it has caught up, after its removal, and beside another founding.

use std::fs;

use quorate::GroupId;
use quorate_host::Notes;

use crate::common::machines::Machines;
use crate::common::process::Process;
use crate::common::wait::{wait_for_outcome, wait_until};
use crate::common::writer::Observer;
use crate::common::{Ended, refused};

const LOCAL_READ: &str = "/v1/ns/a/b/kv/k?consistency=local";

fn three() -> (Machines, Vec<Process>) {
    let machines = Machines::new("--transport tcp").with_probes();
    let nodes = machines.founders(|disk, site| machines.start(disk, site));
    machines.ok("kv put a/b k v");
    (machines, nodes)
}

#[test]
fn without_a_quorum_a_member_serves_local_reads_and_a_new_node_only_probes() {
    let (machines, nodes) = three();
    wait_until(|| machines.probe(0, LOCAL_READ) == 200);
    for node in nodes.into_iter().rev() {
        node.signal(rustix::process::Signal::TERM);
        node.end();
    }
    let mut new = machines.start("d", 3);
    wait_until(|| machines.probe(3, "/healthz") == 200);
    let _member = machines.start("a", 0);
    wait_until(|| machines.probe(0, LOCAL_READ) == 200);
    assert_eq!(machines.probe(0, "/metrics"), 200);
    for _ in 0..2 {
        new.wait_for("waits for the leader to add it");
        assert_eq!(
            ["/healthz", "/readyz", LOCAL_READ].map(|it| machines.probe(3, it)),
            [200, 503, 503]
        );
        new.kill();
        new = machines.start("d", 3);
    }
}

#[test]
fn replacement_is_ready_once_it_votes_and_the_old_disk_learns_of_it() {
    let (machines, mut nodes) = three();
    for (site, disk) in [(2, "d"), (1, "e")] {
        nodes[site].kill();
        nodes[site] = machines.start(disk, site);
        wait_until(|| machines.probe(site, "/readyz") == 200);
    }
    assert_eq!(machines.ok("kv get a/b k"), "v");
    // A restart ends the grace in which the others still talk to a removed node.
    nodes.clear();
    let others = [machines.start("a", 0), machines.start("e", 1)];
    let mut old = machines.start("c", 2);
    old.wait_for("was removed");
    wait_until(|| fs::read_to_string(machines.place.path("c/STAGE")).unwrap().contains("removed"));
    drop((others, old));
    let mut old = machines.start("c", 2);
    old.wait_for("was removed");
    assert_eq!([LOCAL_READ, "/v3/kv/range -d {}"].map(|it| machines.probe(2, it)), [503, 0]);
}

#[test]
fn copy_of_a_member_starts_neither_beside_it_nor_after_a_rollback() {
    let (machines, mut nodes) = three();
    machines.ok("member transfer n1");
    wait_until(|| machines.place.path("c/FOUNDING").exists());
    nodes[2].kill();
    machines.copy("c", "copy");
    nodes[2] = machines.ready("c", 2);
    refused(&Ended::of(machines.command("copy", 3)), 3, &["a copy of n3", "recover"]);
    machines.ok("kv put a/b k later");
    Observer::new(&machines.client()).whole(3);
    nodes[2].kill();
    machines.start("copy", 2).wait_for("lost entries");
    drop(nodes);
    refused(&Ended::of(machines.command("copy", 2)), 3, &["lost entries"]);
}

#[test]
fn undoing_a_repair_does_not_forget_lost_entries() {
    let (machines, mut nodes) = three();
    machines.ok("member transfer n1");
    nodes[2].kill();
    machines.copy("c", "copy");
    let repair = "repair --group g0 --config cluster/node/node.toml --data-dir copy";
    machines.place.ok(repair);
    nodes[2] = machines.ready("c", 2);
    machines.ok("kv put a/b k later");
    Observer::new(&machines.client()).whole(3);
    nodes[2].kill();
    machines.start("copy", 2).wait_for("lost entries");
    drop(nodes);
    machines.place.ok(&format!("{repair} --undo"));
    let note = Notes::at(&machines.place.path("copy")).unwrap().read(GroupId::new(0)).unwrap();
    assert!(note.lost_entries.is_some(), "the node would vote again");
}

#[test]
fn second_founding_of_a_lone_founder_stops_when_the_first_returns() {
    let machines = Machines::with_founders(1, "--transport tcp");
    let nodes = machines.founders(|disk, site| machines.start(disk, site));
    machines.ok("kv put a/b k v");
    drop(nodes);
    let second = machines.ready("lost", 0);
    let _first = [machines.start("b", 1), machines.start("c", 2)];
    assert!(second.end().1.contains("founded a second cluster"));
    assert!(Ended::of(machines.command("lost", 0)).err.contains("founded a second cluster"));
    let _emptied = machines.ready("empty", 0);
    assert_eq!(machines.ok("kv get a/b k"), "v");
}

#[test]
fn status_fails_on_a_split_and_no_node_joins_by_chance() {
    let (machines, mut nodes) = three();
    nodes[0].kill();
    machines.place.ok(
        "recover --survivor n1 --accept-data-loss --config cluster/node/node.toml --data-dir a",
    );
    nodes[0] = machines.start("a", 0);
    nodes.iter_mut().for_each(|node| drop(node.wait_for("cluster_split")));
    let status = |within: &str| machines.run("client", &format!("status --within {within}"));
    wait_for_outcome(status, |it| it.code == 1 && it.out.contains("the cluster is split"));
    machines.start("d", 3).wait_for("name the right one with --join");
    nodes.truncate(1);
    nodes[0].wait_for("no longer has the problem cluster_split");
}

#[test]
fn drill_takes_no_connection_from_the_member_that_it_copies() {
    let (machines, mut nodes) = three();
    nodes[2].kill();
    machines.copy("c", "copy");
    nodes[2] = machines.ready("c", 2);
    machines.place.ok(
        "recover --survivor n3 --accept-data-loss --config cluster/node/node.toml --data-dir copy",
    );
    let _drill = machines.ready("copy", 3);
    nodes[0].kill();
    machines.ok("kv put a/b k later");
    let other = nodes.swap_remove(1);
    other.signal(rustix::process::Signal::TERM);
    let (_, log) = other.end();
    assert!(!log.contains("is it running twice?"), "{log}");
}

#[test]
fn waiting_node_joins_the_recovered_member_and_not_production_in_place_of_a_drill() {
    let (machines, mut nodes) = three();
    let mut of_drill = machines.command("e", 4);
    of_drill.args(["--join", &machines.addresses[5]]);
    Process::spawn(of_drill).wait_for("no member answers at the addresses of --join");
    nodes.truncate(1);
    let mut emptied = machines.start("d", 1);
    emptied.wait_for("waits for the leader to add it");
    nodes.clear();
    machines.place.ok(
        "recover --survivor n1 --accept-data-loss --config cluster/node/node.toml --data-dir a",
    );
    let _survivor = machines.start("a", 0);
    emptied.wait_for("is ready");
}

#[test]
fn no_member_comes_of_a_local_command_or_of_an_address_that_nobody_can_dial() {
    let machines = Machines::new("");
    let put = machines.line("kv put a/b k v --config cluster/node/node.toml");
    refused(&Ended::of(put), 2, &["would join as a member"]);
    for address in ["0.0.0.0:1", "[::]:1"] {
        let mut serve = machines.command("a", 0);
        serve.args(["--advertise", address]);
        refused(&Ended::of(serve), 2, &["can dial"]);
    }
}
