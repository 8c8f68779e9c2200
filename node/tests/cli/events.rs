//! `quorate events`.

use std::fs::{self, File};
use std::process::Command;

use quorate::events::{Place, Saved};
use quorate::{Config, Node, ShardKey};

use crate::common::process::{Cluster, Process};
use crate::common::wait::{PATIENCE, wait_until};
use crate::common::writer::runtime;
use crate::common::{Ended, TestDir, refused};

fn arguments(words: &str) -> Vec<&str> {
    let mut arguments: Vec<_> = words.split(' ').collect();
    arguments.splice(..1, ["events", arguments[0], "acme/orders"]);
    arguments
}

#[test]
fn streams_are_appended_read_listed_and_trimmed() {
    let place = TestDir::new();
    let events = |words| place.run(&arguments(words));
    assert_eq!(events("append a new paid --if-last 0 --status open --label by=ann").out, "2\n");
    refused(&events("append a late --if-last 1"), 1, &["nothing was appended", "is 2"]);
    let mut binary: Command = place.command(arguments("append b -"));
    binary.stdin(File::open(place.write("event", b"\xff")).unwrap());
    assert_eq!(Ended::of(binary).out, "1\n");
    assert_eq!(events("append a sent").out, "3\n");

    assert_eq!(events("read a --after 1").out, "2\tpaid\n3\tsent\n");
    assert_eq!(events("read b -o json").json()["val"], "/w==");
    refused(&events("read c"), 1, &["no stream \"c\""]);
    assert_eq!(events("list").out, "a\t3\topen\tby=ann\nb\t1\t\n");
    assert_eq!(events("list --label by=ann -o json").json()["stream"], "a");
    assert_eq!(events("follow --stream a --after 1:1").out, "1:2\ta\tpaid\n3:3\ta\tsent\n");
    assert_eq!(events("follow --new").out, "");

    runtime().block_on(async {
        let node = Node::open(Config::in_dir(place.data())).await.unwrap();
        let (store, shard) = (node.event_store().clone(), ShardKey::parse("acme/orders").unwrap());
        let store = store.within(PATIENCE);
        assert_eq!(store.save(&shard, "a", 2, b"state").await.unwrap(), Saved::Done);
        store.trim(&shard, "a", Place::END).await.unwrap();
        node.close().await.unwrap();
    });
    assert_eq!(events("read a").out, "snapshot:2\tstate\n3\tsent\n");
    refused(&events("follow --after 1:1"), 1, &["trimmed"]);
}

#[test]
fn follower_prints_events_as_they_are_appended() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let out = cluster.place.path("out");
    let follow = cluster.command(&arguments("follow --limit 2 --within 60s"));
    let follow = Process::spawn_into(File::create(&out).unwrap(), follow);
    cluster.ok(&arguments("append a one --within 60s"));
    wait_until(|| fs::read_to_string(&out).unwrap() == "1:1\ta\tone\n");
    cluster.ok(&arguments("append b two three --within 60s"));
    assert_eq!(follow.end().0, 0);
    assert_eq!(fs::read_to_string(&out).unwrap(), "1:1\ta\tone\n2:1\tb\ttwo\n");
}

#[test]
fn terminated_follower_leaves_its_group() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let out = cluster.place.path("out");
    cluster.ok(&arguments("append a one --within 60s"));
    let follow = cluster.command(&arguments("follow --group g --lease 1h --within 60s"));
    let follow = Process::spawn_into(File::create(&out).unwrap(), follow);
    wait_until(|| !fs::read_to_string(&out).unwrap().is_empty());
    follow.signal(rustix::process::Signal::TERM);
    follow.end();
    assert_eq!(cluster.ok(&arguments("groups -o json --within 60s")).json()["members"], 0);
}

#[test]
fn terminated_follower_leaves_its_group_behind_a_full_pipe() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let event = "x".repeat(60_000);
    cluster.ok(&arguments(&format!("append a {event} {event} {event} --within 60s")));
    let (mut reader, pipe) = std::io::pipe().unwrap();
    let follow = cluster.command(&arguments("follow --group g --lease 1h --within 60s"));
    let follow = Process::spawn_into(pipe, follow);
    std::io::Read::read_exact(&mut reader, &mut [0]).unwrap();
    follow.signal(rustix::process::Signal::TERM);
    follow.end();
    assert_eq!(cluster.ok(&arguments("groups -o json --within 60s")).json()["members"], 0);
}

#[test]
fn typed_events_are_consumed_by_a_group_before_they_are_archived() {
    let place = TestDir::new();
    let run = |words: &str| place.run(&arguments(words));
    let archive = place.path("archive").display().to_string();
    run("append ../a 5 7 --type paid --time 2026-01-31T17:05:00Z --status done");
    run("append b 9 --type sent");
    let first = "1\t2026-01-31T17:05:00.000Z\tpaid\t5\n";
    assert!(run("read ../a --long").out.starts_with(first));
    assert_eq!(run("list --status done -o json").json()["status_time"], "2026-01-31T17:05:00.000Z");
    assert_eq!(run("follow --type sent").out, "2:1\tb\t9\n");

    assert_eq!(run("follow --group g --lease 1h --limit 1").out, "1:1\t../a\t5\n");
    refused(&run("follow --group g --prefix b"), 1, &["another filter"]);
    let move_done = format!("archive --status done --to {archive}");
    refused(&run(&move_done), 1, &["consumer groups"]);
    refused(&run("append ../a late"), 1, &["closed"]);
    assert_eq!(run("follow --group g --lease 1h").out, "1:2\t../a\t7\n2:1\tb\t9\n");
    assert_eq!(run(&move_done).out, "archived\t../a\t2\n");
    assert_eq!(run("list").out, "b\t1\t\n");
    let read_back = format!("read ../a --from {archive}");
    assert_eq!(run(&read_back).out, "1\t5\n2\t7\n");

    let only_entry = |dir| fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
    let object = (0..3).fold(place.path("archive/events"), |dir, _| only_entry(dir));
    let mut bytes = fs::read(&object).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(object, bytes).unwrap();
    refused(&run(&read_back), 3, &["corrupt"]);

    refused(&run("delete b --if-last 2"), 1, &["nothing was deleted"]);
    assert_eq!(run("delete b").out, "1\n");
    assert_eq!(run("groups --remove g").out, "removed g\n");
    assert_eq!(run("groups").out + &run("list").out, "");
}

#[test]
fn archive_closes_no_stream_if_its_location_is_unusable() {
    let place = TestDir::new();
    let append = || place.run(&["events", "append", "o/n", "s", "event"]).code;
    assert_eq!(append(), 0);
    place.write("file", "");
    let archive = place.run(&["events", "archive", "o/n", "s", "--to", "file/archive"]);
    refused(&archive, 4, &["no stream was closed"]);
    assert_eq!(append(), 0);
}

#[test]
fn advised_command_quotes_the_namespace() {
    let place = TestDir::new();
    for (shard, argument) in [("o/a;b", "'o/a;b'"), ("-o/a b", "-- -'o/a b'")] {
        assert_eq!(place.run(&["events", "append", "--", shard, "s", "one", "two"]).code, 0);
        let follow = ["events", "follow", "--group", "g", "--limit", "1", "--", shard];
        assert_eq!(place.run(&follow).code, 0);
        let archive = place.run(&["events", "archive", "--to", "archive", "--", shard, "s"]);
        refused(&archive, 1, &[&format!("`quorate events groups {argument}`")]);
    }
}
