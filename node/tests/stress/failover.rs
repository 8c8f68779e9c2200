//! A leader failure loses no acknowledged write. The tests print the gap between two answers.
//!
//! Each test runs 100 failures with `QUORATE_TEST_BUDGET=long`. For measurements, use that and a
//! release build with `--nocapture` on an idle machine.

use std::time::{Duration, Instant};

use quorate_conformance::budget;
use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::writer::{Observer, Writer};

const NODES: usize = 3;

/// The default of `driver.raft.election_timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes that are answered before a leader is lost, and after.
const WRITES: usize = 200;

/// Repeatedly stops the leader of a healthy cluster under write load.
fn lose_leaders(how: &str, losses: u64, lose: impl Fn(Process)) {
    let cluster = Cluster::new(NODES, "raft");
    let mut nodes: Vec<_> = cluster.serve_all().into_iter().map(Some).collect();
    let observer = Observer::new(&cluster.client_toml());
    let writer = Writer::start(&cluster.client_toml(), "gaps");
    let (mut quiet, mut lost, mut back) = (Vec::new(), Vec::new(), Vec::new());
    for number in 1..=losses {
        let leader = observer.whole(NODES);
        let node = &mut nodes[usize::try_from(leader - 1).unwrap()];
        let before = Instant::now();
        writer.wait_for(WRITES);
        quiet.push(writer.gap_since(before));
        let since = Instant::now();
        lose(node.take().expect("it is started again below"));
        writer.wait_for(WRITES);
        let gap = writer.gap_since(since);
        println!("{how} {number}: n{leader}, {gap:?}");
        lost.push(gap);
        let since = Instant::now();
        let mut again = cluster.serve(leader);
        again.wait_for("is ready");
        *node = Some(again);
        observer.whole(NODES);
        back.push(writer.gap_since(since));
    }
    let nodes = nodes.into_iter().flatten().collect();
    let writes = writer.finish(std::slice::from_ref(&observer));
    cluster.close(nodes);

    println!(
        "{how}: {losses} times, {writes} writes of which none was lost; T = {ELECTION_TIMEOUT:?}"
    );
    println!("longest gap between two answers, with all nodes: {}", shown(quiet));
    println!("  when the leader is lost: {}", shown(lost));
    println!("  when its node comes back: {}", shown(back));
}

fn shown(mut gaps: Vec<Duration>) -> String {
    gaps.sort_unstable();
    let quantile = |hundredths: usize| {
        let gap = gaps[(gaps.len() - 1) * hundredths / 100];
        format!(
            "{} ms or {:.2} T",
            gap.as_millis(),
            gap.as_secs_f64() / ELECTION_TIMEOUT.as_secs_f64()
        )
    };
    format!("median {}, p90 {}, largest {}", quantile(50), quantile(90), quantile(100))
}

#[test]
fn killed_leader_loses_no_acknowledged_write() {
    lose_leaders("killed", budget(1, 3, 100), |mut leader| leader.kill());
}

#[test]
fn graceful_leader_shutdown_loses_no_acknowledged_write() {
    lose_leaders("ended", budget(1, 3, 100), |leader| {
        leader.signal(Signal::TERM);
        let (code, log) = leader.end();
        assert_eq!(code, 0, "{log}");
        assert!(!log.contains("could not hand over"), "{log}");
    });
}
