//! `quorate status`: shows the status of a local node, or of every node in a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use data_encoding::HEXLOWER;
use quorate::error::StatusError;
use quorate::status::{GroupStatus, Problem};
use quorate::{Client, Health, NodeId, Status};
use serde_json::{Value, json};

use crate::cli::{Output, StatusArgs};
use crate::exit::{Exit, Failure};
use crate::nodes::cluster_status::{
    NOT_ASKED, STATUS_TIMEOUT, Statuses, addresses, members, newest,
};
use crate::nodes::open;
use crate::nodes::target::{TargetSpec, connect};
use crate::nodes::within::Within;
use crate::operating::split;
use crate::terminal::output::{escaped, print, print_as};

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &StatusArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let (config, machine) = match spec {
        TargetSpec::Remote(config) => {
            let client = connect(*config).await?;
            let result = watch(&client, arguments, within.or(STATUS_TIMEOUT), output).await;
            client.close().await;
            return result;
        }
        TargetSpec::Local(config, machine) => (*config, machine),
    };
    if arguments.watch.is_some() {
        return Err(Failure::usage("--watch needs a running cluster; use --connect CLIENT.toml"));
    }
    let data_dir = config.node.data_dir.display().to_string();
    let node = open::open_existing(config, &machine).await?.any();
    let status = node.status();
    let printed = print_as(
        output,
        || {
            let mut json = as_json(&status);
            json["data_dir"] = data_dir.as_str().into();
            json
        },
        || as_text(&status, &data_dir),
    );
    let exit = if status.health == Health::Ready { Exit::Done } else { Exit::Service };
    open::close(&node, printed.map(|()| exit)).await
}

/// Prints the status of the cluster once, or repeatedly with `--watch`.
async fn watch(
    client: &Client,
    arguments: &StatusArgs,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    loop {
        let statuses = client.statuses(within).await;
        let clear =
            arguments.watch.is_some() && output == Output::Text && io::stdout().is_terminal();
        if clear {
            // Move the cursor home and clear the screen.
            print!("\x1b[H\x1b[2J");
        }
        let json = || {
            let (mut json, mut addresses) = (cluster_json(&statuses), client.nodes());
            for (at, (node, _)) in statuses.iter().enumerate() {
                json["nodes"][at]["address"] = addresses.remove(node).into();
            }
            json
        };
        print_as(output, json, || format!("{}\n\n{}", cluster_text(&statuses), addresses(client)))?;
        match arguments.watch {
            None => return Ok(exit_code(&statuses)),
            Some(seconds) => {
                if !clear && output == Output::Text {
                    print("")?;
                }
                tokio::time::sleep(Duration::from_secs(seconds)).await;
            }
        }
    }
}

/// Returns the exit code for all, some or no nodes being ready. A split cluster is never sound.
fn exit_code(statuses: &Statuses) -> Exit {
    let is_ready = |status: &Result<Status, StatusError>| {
        status.as_ref().is_ok_and(|status| status.health == Health::Ready)
    };
    match statuses.iter().filter(|(_, status)| is_ready(status)).count() {
        0 => Exit::Service,
        ready if ready < statuses.len() || !split::signs(statuses).is_empty() => Exit::Problems,
        _ => Exit::Done,
    }
}

/// Returns the members that are missing from the client configuration.
fn not_asked(statuses: &Statuses) -> Vec<NodeId> {
    let is_asked = |node: &NodeId| statuses.iter().any(|(asked, _)| asked == node);
    let members = newest(statuses).into_iter().flat_map(members).map(|(node, _)| node);
    members.filter(|node| !is_asked(node)).collect()
}

fn cluster_json(statuses: &Statuses) -> Value {
    let nodes = statuses.iter().map(|(node, status)| match status {
        Ok(status) => as_json(status),
        Err(problem) => json!({ "node": node.number(), "problem": problem.to_string() }),
    });
    let not_asked = not_asked(statuses).into_iter().map(NodeId::number);
    json!({
        "nodes": nodes.collect::<Vec<_>>(),
        "not_asked": not_asked.collect::<Vec<_>>(),
        "split": split::signs(statuses),
    })
}

fn cluster_text(statuses: &Statuses) -> String {
    let known = || statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
    let mut text = String::new();
    if let Some(status) = known().next() {
        text += &format!("driver {}, durability {}\n", status.driver, status.durability);
        text.extend(driver_lacks(status).map(|lacks| format!("the driver lacks {lacks}\n")));
        // With several timelines, the signs of the split list them.
        if let [(timeline, _)] = &split::timelines(statuses)[..] {
            text += &format!("timeline {timeline}\n");
        }
        text += "\n";
    }
    for (node, status) in statuses {
        let line = match status {
            Ok(status) => format!("{:<8} {}", status.version, status.health),
            Err(problem) => format!("no status: {problem}"),
        };
        text += &format!("{:<6} {line}\n", node.to_string());
    }
    for node in not_asked(statuses) {
        text += &format!("{:<6} {NOT_ASKED}\n", node.to_string());
    }
    text += &split_text(statuses);
    text += &operators_text(known());
    text += &protocol_text(statuses);
    text += &problems_text(known());
    let groups: BTreeSet<_> =
        known().flat_map(|status| status.groups.iter().map(|group| group.group)).collect();
    for group in groups {
        let views: Vec<(NodeId, &GroupStatus)> = known()
            .filter_map(|status| {
                let view = status.groups.iter().find(|known| known.group == group)?;
                Some((status.node, view))
            })
            .collect();
        text += &format!("\n{group}, {}\n", describe_leader(&views));
        for (node, view) in views {
            // A node hides its indexes from a client that may not monitor it.
            if view.log_first == 0 {
                let hidden =
                    "details need the right read on quorate/status, and a node that serves";
                text += &format!("  {:<6} {:<10} {hidden}\n", node.to_string(), view.role);
                continue;
            }
            text += &format!(
                "  {:<6} {:<10} applied {} of {}, checkpoint {}{}{}\n",
                node.to_string(),
                view.role,
                view.applied,
                view.committed,
                view.checkpoint,
                view.protocol.map_or_else(String::new, |it| format!(", protocol {it}")),
                lagging(view),
            );
        }
    }
    // The caller adds the final newline.
    text.truncate(text.trim_end().len());
    text
}

/// Says which validators approve a change for any administrator.
fn operators_text<'a>(statuses: impl Iterator<Item = &'a Status>) -> String {
    let open = statuses.filter(|it| it.members_may_lie() && it.has_operators == Some(false));
    match Vec::from_iter(open.map(|status| status.node.to_string())).join(", ") {
        nodes if nodes.is_empty() => nodes,
        nodes => format!(
            "\nno operators on {nodes}: any administrator can approve changes there \
             and cut off validators; see node.operators\n"
        ),
    }
}

/// Names the silent members, if they may be the reason for an old protocol version.
fn protocol_text(statuses: &Statuses) -> String {
    // Do not warn about version 6. Only `Stateless` needs version 7, and its nodes report an older
    // version themselves, as the problem `frames_not_kept`.
    let supported = 6;
    let Some(group) = newest(statuses) else { return String::new() };
    let is_silent = |node: &NodeId| statuses.iter().any(|(at, it)| at == node && it.is_err());
    let silent = members(group).map(|(node, _)| node).filter(is_silent);
    let silent = Vec::from_iter(silent.map(|node| node.to_string())).join(", ");
    match group.protocol {
        Some(protocol) if protocol < supported && !silent.is_empty() => format!(
            "\nthe cluster has protocol version {protocol} of {supported}, and may wait for all \
             members to raise it; start {silent}, or remove a member that stays away\n"
        ),
        _ => String::new(),
    }
}

fn split_text(statuses: &Statuses) -> String {
    let signs = split::signs(statuses);
    if signs.is_empty() {
        return String::new();
    }
    format!("\nthe cluster is split:\n  {}\n  {}\n", signs.join("\n  "), split::ADVICE)
}

/// Describes each problem once, with all nodes that have it.
fn problems_text<'a>(statuses: impl Iterator<Item = &'a Status>) -> String {
    let mut nodes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for status in statuses {
        for Problem { blocks_writes, message, advice, .. } in &status.problems {
            let key = (!blocks_writes, message, advice);
            nodes.entry(key).or_default().push(status.node.to_string());
        }
    }
    let lines = nodes.into_iter().map(|((_, message, advice), nodes)| {
        format!("\nproblem on {}: {}\n  {}\n", nodes.join(", "), escaped(message), escaped(advice))
    });
    lines.collect()
}

/// Describes a group's leader, or the reasons that the nodes report for having none.
fn describe_leader(views: &[(NodeId, &GroupStatus)]) -> String {
    let newest = views.iter().map(|(_, view)| view.term).max().unwrap_or(0);
    let of_newest = views.iter().find(|(_, view)| view.term == newest && view.leader.is_some());
    if let Some((_, view)) = of_newest
        && let Some(leader) = view.leader
    {
        return format!("led by {leader} in term {newest}");
    }
    let reasons: BTreeSet<_> =
        views.iter().filter_map(|(_, view)| view.reason.as_deref()).collect();
    match reasons.is_empty() {
        true => "leaderless".into(),
        false => format!("leaderless: {}", reasons.into_iter().collect::<Vec<_>>().join("; ")),
    }
}

/// Describes the followers that lag behind the leader.
fn lagging(view: &GroupStatus) -> String {
    let behind =
        view.peers.iter().filter(|peer| peer.lag.unwrap_or(0) > 0 || !peer.note.is_empty());
    let parts = behind.map(|peer| match (peer.lag, &peer.note[..]) {
        (Some(lag), "") => format!("; {} lags by {lag}", peer.node),
        (Some(lag), note) if lag > 0 => format!("; {} lags by {lag}: {note}", peer.node),
        (_, note) => format!("; {}: {note}", peer.node),
    });
    parts.collect()
}

/// Names what the driver does not offer, if anything.
fn driver_lacks(status: &Status) -> Option<String> {
    let Some(stated) = status.capabilities else {
        return Some("a statement of its capabilities, so outvoting and repair may be off".into());
    };
    let lacking = Vec::from_iter(stated.lacking().map(|it| it.to_string()));
    (!lacking.is_empty()).then(|| lacking.join(", "))
}

fn as_json(status: &Status) -> Value {
    json!(quorate_http::json::Status::from(status.clone()))
}

fn as_text(status: &Status, data_dir: &str) -> String {
    let mut text = format!(
        "node         {}\n\
         version      {}\n\
         driver       {}\n\
         durability   {}\n\
         data         {data_dir}\n\
         health       {}",
        status.node, status.version, status.driver, status.durability, status.health
    );
    text.extend(driver_lacks(status).map(|lacks| format!("\nlacks        {lacks}")));
    if let Some(timeline) = status.timeline() {
        text += &format!("\ntimeline     {timeline}");
    }
    for Problem { message, advice, .. } in &status.problems {
        text += &format!("\nproblem      {}. {advice}", escaped(message));
    }
    for group in &status.groups {
        let checkpoint = match group.checkpoint {
            0 => "none yet".into(),
            index => format!("at {index}"),
        };
        text += &format!(
            "\n\ngroup        {}, {}\
             \napplied      {} of {} committed batches\
             \nlog          from {}\
             \ncheckpoint   {checkpoint}\
             \nlog time     {}\
             \nsessions     {}\
             \nhistory      {}",
            group.group.number(),
            group.role,
            group.applied,
            group.committed,
            group.log_first,
            group.log_time,
            group.sessions,
            HEXLOWER.encode(&group.history),
        );
        if let Some(protocol) = group.protocol {
            text += &format!("\nprotocol     {protocol}");
        }
        for peer in group.peers.iter().filter(|peer| !peer.note.is_empty()) {
            text += &format!("\npeer         {}: {}", peer.node, peer.note);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate::GroupId;
    use quorate::config::Durability;
    use quorate::status::{PeerStatus, Role};

    use super::*;

    #[test]
    fn every_format_shows_the_misbehaviour_of_a_peer() {
        const NOTE: &str = "prevoted for two values at height 7, round 0";
        let mut group = GroupStatus::new(GroupId::new(0), Role::Validator);
        group.peers = vec![PeerStatus::new(NodeId::new(2)), PeerStatus::new(NodeId::new(3))];
        group.peers[0].note = NOTE.into();
        let mut status = Status::new(NodeId::new(1), "quorum", Durability::Disk, Health::Ready);
        status.groups.push(group);

        assert_eq!(as_json(&status)["groups"][0]["peers"][0]["note"], NOTE);
        let local = as_text(&status, "data");
        for text in [local, cluster_text(&vec![(status.node, Ok(status))])] {
            assert!(text.ends_with(&format!(" n2: {NOTE}")), "{text}");
        }
    }

    #[test]
    fn silent_member_is_named_while_the_protocol_version_is_old() {
        let advises = |protocol, silent| {
            let mut group = GroupStatus::new(GroupId::new(0), Role::Leader);
            group.protocol = Some(protocol);
            group.members = [1, 2].map(NodeId::new).into();
            let mut status = Status::new(NodeId::new(1), "raft", Durability::Disk, Health::Ready);
            status.groups.push(group);
            let node = NodeId::new(silent);
            let down = StatusError::timed_out(node, "a:1".into(), STATUS_TIMEOUT);
            let statuses = vec![(status.node, Ok(status)), (node, Err(down))];
            cluster_text(&statuses).contains(&format!("start n{silent}, or remove"))
        };
        assert!(advises(1, 2));
        assert!(!advises(6, 2));
        // The client's configuration may still list a removed node.
        assert!(!advises(1, 3));
    }
}
