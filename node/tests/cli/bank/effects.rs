//! The notices of `examples/bank_v2.rs`, as an operator sees them, and through an upgrade.

use std::collections::BTreeSet;

use quorate::ShardKey;
use quorate::lock::LockOptions;

use crate::common::process::{Cluster, Process};
use crate::common::wait::{PATIENCE, wait_until};
use crate::common::writer::{connect, runtime};
use crate::common::{TestDir, example, refused};

const LIST: &str = "type effects bank acme/accounts";

fn ids(listed: &str) -> Vec<String> {
    listed.lines().filter_map(|line| Some(line.split_once('\t')?.0.into())).collect()
}

#[test]
fn operator_lists_the_effects_and_drops_one() {
    let place = TestDir::of_example("bank_v2");
    for name in ["ann", "\u{9b}bob", "cy"] {
        place.ok(&format!("transfer mint {name} 5"));
    }
    let (listed, run) =
        (place.ok(LIST), |line: &str| place.run_bare(&Vec::from_iter(line.split(' '))));
    assert!(listed.contains("\t7 bytes\t[\"ann\",5]\n") && !listed.contains('\u{9b}'), "{listed}");
    let [first, second, third] = &ids(&listed)[..] else { panic!("{listed}") };
    for id in [second, first] {
        assert_eq!(place.ok(&format!("type drop-effect {id}")), format!("dropped {id}\n"));
    }
    let left = run(&format!("{LIST} -o json")).json();
    assert!(left["id"] == **third && left["value"][0] == "cy", "{left}");
    refused(&run(&format!("type drop-effect {first}")), 1, &["no effect"]);
    refused(&run("type drop-effect 1.7.0.0"), 2, &["`bank type effects`"]);
    for command in ["effects", "discard-effects"] {
        refused(&run(&format!("type {command} bnak acme/accounts")), 2, &["bnak", "\"bank\""]);
    }
}

/// `QUORATE_TEST_OLD_BINARY` names the `bank_v2` of the last release, or this one stands in.
#[test]
fn waiting_effects_keep_their_ids_through_an_upgrade_with_a_rollback() {
    let new = example("bank_v2");
    let old = std::env::var_os("QUORATE_TEST_OLD_BINARY").map_or_else(|| new.clone(), Into::into);
    let cluster = Cluster::in_place(TestDir::of(old.clone()), 3, "raft", &[]);
    let cluster = cluster.with_patient_client();
    let serve =
        |node, program| Process::spawn(cluster.serve_through(cluster.place.bare_of(program), node));
    let mut nodes = [1, 2, 3].map(|node| serve(node, &old));
    nodes.iter_mut().for_each(|node| drop(node.wait_for("is ready")));

    // Once the runner has stopped, the test gets its lock, so that the effects wait.
    let (runtime, mut logs) = (runtime(), String::new());
    let client = runtime.block_on(connect(&cluster.client_toml()));
    let (locks, home) = (client.locks().clone(), ShardKey::new("quorate", "effects").unwrap());
    let options = LockOptions::default().ttl(PATIENCE).wait(PATIENCE).priority(1);
    let guard = runtime.spawn(async move { locks.acquire(&home, "bank", options).await.unwrap() });
    let mut replace = |node: u64, program| {
        let process = &mut nodes[node as usize - 1];
        process.signal(rustix::process::Signal::TERM);
        assert!(!process.says("panicked"));
        logs += &std::mem::replace(process, serve(node, program)).end().1;
        process.wait_for("is ready");
    };
    (1..=3).cycle().take_while(|_| !guard.is_finished()).for_each(|node| replace(node, &old));

    let waiting = || ids(&cluster.ok(&Vec::from_iter(LIST.split(' '))).out);
    let steps = [(1, &new), (1, &old), (1, &new), (2, &new), (3, &new)];
    let mut listed = Vec::new();
    for (node, program) in steps {
        cluster.ok(&["transfer", "mint", "ann", "1"]);
        replace(node, program);
        let before = std::mem::replace(&mut listed, waiting());
        assert_eq!(listed[..listed.len() - 1], before);
    }
    wait_until(|| cluster.run(&["type", "drop-effect", &listed[2]]).code == 0);
    listed.remove(2);
    cluster.ok(&["compare"]);
    runtime.block_on(async { guard.await.unwrap().release().await.unwrap() });
    wait_until(|| waiting().is_empty());
    for mut node in nodes {
        node.kill();
        logs += &node.end().1;
    }
    let sent =
        logs.split("(notice ").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0.into()));
    assert_eq!(BTreeSet::<String>::from_iter(sent), BTreeSet::from_iter(listed));
}
