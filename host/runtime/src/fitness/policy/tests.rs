use quorate_replicator::{GroupId, Role};

use super::*;

/// Decides for the first of the `voters`.
///
/// Each voter is a list of its troubles. A number says how many seconds a flush or a wait takes.
fn verdict(voters: &str) -> Verdict {
    let voters = Vec::from_iter(voters.split(", "));
    let time = |voter: &str, trouble: &str| {
        let seconds = voter.split(' ').find_map(|it| it.strip_prefix(trouble))?;
        Some(Duration::from_secs(seconds.parse().unwrap_or(0)))
    };
    let shortage = |voter: &str| match (time(voter, "full"), time(voter, "waits")) {
        (Some(time), _) => (Shortage::Lasting, time),
        (_, Some(time)) => (Shortage::Passing, time),
        _ => (Shortage::None, Duration::ZERO),
    };
    let mut group = GroupStatus::new(GroupId::new(0), Role::Leader);
    group.members = (1..=voters.len() as u64).map(NodeId::new).collect();
    let heard = group.members.iter().zip(&voters).skip(1).filter(|(_, it)| **it != "dead");
    let peers = Vec::from_iter(heard.map(|(node, voter)| Peer {
        node: *node,
        shortage: shortage(voter).0,
        flush_time: time(voter, "flush").unwrap_or_default(),
        is_stalled: voter.contains("stalled"),
        is_behind: voter.contains("behind"),
    }));
    let (own, short_for) = shortage(voters[0]);
    decide(&Facts {
        node: NodeId::new(1),
        group: &group,
        stall_timeout: Duration::from_secs(1),
        shortage: own,
        short_for,
        full_for: time(voters[0], "held").unwrap_or(short_for),
        installing_for: time(voters[0], "installs").unwrap_or_default(),
        since_snapshot: time(voters[0], "snapshot").unwrap_or(Duration::MAX),
        is_behind: voters[0].contains("behind"),
        was_dispensable: voters[0].contains("passed"),
        slow_log: time(voters[0], "flush").map(|it| SlowLog { waited: it, beaten_below: it / 2 }),
        peers: &peers,
    })
}

/// Describes all that is unusual in a verdict.
fn describe(verdict: &Verdict) -> String {
    let successors = Vec::from_iter(verdict.successors.iter().map(NodeId::to_string)).join(" ");
    let words = [
        (verdict.writes == Shortage::Passing).then(|| "holds".into()),
        (verdict.writes == Shortage::Lasting).then(|| "refuses".into()),
        verdict.full_voter.map(|voter| format!("for {voter}")),
        verdict.is_out_of_space.then(|| "out of space".into()),
        (verdict.log != LogSpeed::Usual).then(|| format!("{:?}", verdict.log).to_lowercase()),
        (!successors.is_empty()).then(|| format!("yields to {successors}")),
        verdict.must_step_down.then(|| "steps down".into()),
        verdict.is_left_behind.then(|| "left behind".into()),
        verdict.install_hangs.then(|| "install hangs".into()),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(", ")
}

#[track_caller]
fn check(table: &[(&str, &str)]) {
    for (voters, expected) in table {
        assert_eq!(describe(&verdict(voters)), *expected, "{voters}");
    }
}

#[test]
fn writes_need_a_quorum_that_has_room_and_can_serve() {
    check(&[
        ("ok, ok, ok", ""),
        ("ok, ok, full", ""),
        ("ok, flush5, full", ""),
        ("ok, dead, behind", ""),
        ("ok, full, full", "refuses, for n3, out of space"),
        ("ok, dead, full", "refuses, for n3, out of space"),
        ("ok, waits, full", "holds, for n3"),
        ("ok, dead, waits", "holds, for n3"),
        ("ok, flush5 stalled, full", "holds, for n3"),
        ("ok, behind, full", "holds, for n3"),
        ("ok, ok, ok, full, dead", ""),
        ("ok, ok, dead, full, dead", "refuses, for n4, out of space"),
        ("ok, full, dead, dead, dead", ""),
        ("full", "refuses, out of space"),
        ("waits5", "holds"),
    ]);
}

#[test]
fn node_without_room_yields_only_to_peers_with_room() {
    check(&[
        ("full, ok, ok", "refuses, out of space, yields to n2 n3"),
        ("full, flush9, flush4", "refuses, out of space, yields to n3 n2"),
        ("full, ok, dead", "refuses, out of space, yields to n2"),
        ("full, ok, dead, dead, dead", "refuses, out of space"),
        ("full, full, dead", "refuses, for n2, out of space"),
        ("full, ok, behind", "refuses, out of space, yields to n2"),
        ("full, ok, full", "refuses, for n3, out of space, yields to n2"),
        ("waits, ok, ok", "holds"),
        ("waits1, ok, ok", "holds, out of space, yields to n2 n3"),
        ("waits2, flush5, ok", "holds"),
        ("waits5, waits, ok", "holds, for n2"),
    ]);
}

#[test]
fn slow_node_yields_only_to_a_faster_quorum() {
    check(&[
        ("flush4, ok, flush1", "outpaced, yields to n2 n3"),
        ("flush4, ok, flush3", "slow"),
        ("flush4, ok, dead", "slow"),
        ("flush4, ok, behind", "slow"),
        ("flush4, ok, full", "slow"),
        ("flush4, ok", "slow"),
        ("flush4, dead, ok, ok, ok", "outpaced, yields to n3 n4 n5"),
        ("flush4 waits, ok, ok", "holds, outpaced, yields to n2 n3"),
    ]);
}

#[test]
fn every_wait_has_a_deadline() {
    check(&[
        ("installs30, ok, ok", ""),
        ("installs31, ok, ok", "install hangs"),
        ("waits30", "holds"),
        ("waits31", "refuses, out of space"),
        ("held31, behind, full", "refuses, for n3, out of space"),
        ("held31, waits, waits", "refuses, for n3, out of space"),
        ("full31, ok, ok", "refuses, out of space, yields to n2 n3, steps down, left behind"),
        ("full31 snapshot5, ok, ok", "refuses, out of space, yields to n2 n3, steps down"),
        ("full31, ok, dead", "refuses, out of space, yields to n2"),
        ("flush31", "hanging"),
        ("flush31, ok, dead", "hanging"),
        ("flush31, full, ok", "outpaced, yields to n3 n2, steps down"),
    ]);
}

#[test]
fn reserve_is_spent_only_for_peers_that_need_the_node() {
    for (voters, expected) in [
        ("ok, ok, dead", false),
        ("full, ok, dead", false),
        ("full2, ok, dead", true),
        ("waits2, waits, ok", true),
        ("full2, ok, ok", false),
        ("full2 passed, ok, dead", false),
        ("full31 passed, ok, dead", true),
        ("full31 passed behind, ok, dead", false),
        ("full31 passed, ok, waits", false),
        ("full31 passed, dead, dead", false),
    ] {
        assert_eq!(verdict(voters).spends_reserve, expected, "{voters}");
    }
    assert!(!verdict("passed, ok, ok").is_dispensable, "the shortage has ended");
}
