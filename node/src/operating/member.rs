//! `quorate member`: lists and changes the members of a running cluster.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use quorate::certificate::{ChangeProposal, ValidatorChange};
use quorate::error::{AdminError, StatusError};
use quorate::status::MemberRole;
use quorate::{Client, ClientConfig, ErrorKind, GroupId, Health, MemberChange, NodeId, Status};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cli::{MemberArgs, MemberCommand, Output};
use crate::exit::{Exit, Failure};
use crate::nodes::address::NodeAt;
use crate::nodes::cluster_status::{NOT_ASKED, STATUS_TIMEOUT, addresses, members, newest};
use crate::nodes::target::{TargetSpec, connect, list_members};
use crate::nodes::within::Within;
use crate::quorum::{change_file, voting_power};
use crate::setup::founding::QUORUM;
use crate::terminal::output::{print_as, print_done};
use crate::terminal::progress;
use crate::terminal::stderr::eprint_line;

/// How long `member approve` waits for each further answer once one node has reported the change as
/// active. Without this limit, a node that is down or not yet added would delay the command for its
/// whole timeout, `--within`.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two queries for the progress of a change.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &MemberArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let TargetSpec::Remote(mut config) = spec else {
        return Err(Failure::usage(
            "`quorate member` needs a running cluster: name the client's file with --connect \
             CLIENT.toml; `quorate init-cluster` creates that file",
        ));
    };
    list_members(&mut config).await?;
    let approved = match &arguments.command {
        MemberCommand::Approve { files } => Some(change_file::read_all(files)?),
        MemberCommand::Power { node, power } => {
            let change = ValidatorChange::Power { node: node.number(), power: *power };
            Some(change_file::change_proposal(vec![change], Vec::new())?)
        }
        MemberCommand::Remove { node } if needs_approval(&config, *node).await? => {
            let change = ValidatorChange::Remove { node: node.number() };
            Some(change_file::change_proposal(vec![change], Vec::new())?)
        }
        _ => None,
    };
    if let Some(change_proposal) = approved {
        return approve(&config, &change_proposal, within.time(), output).await;
    }
    if let MemberCommand::Remove { node: old } | MemberCommand::Replace { old, .. } =
        &arguments.command
        && config.nodes.len() > 1
    {
        // Peers stop talking to a removed member, so it may never learn that the change completed.
        config.nodes.remove(old);
    }
    if let MemberCommand::Campaign { node, .. } = &arguments.command {
        // The connected node campaigns.
        config.nodes.retain(|known, _| known == node);
        if config.nodes.is_empty() {
            return Err(Failure::usage(format!(
                "{node} is not in [client.nodes]; add its address"
            )));
        }
    }
    let known = config.nodes.clone();
    config.connect_within = within.or(config.connect_within);
    let client = connect(*config).await?;
    let result = act(&client, &known, &arguments.command, within, output).await;
    client.close().await;
    result
}

/// Returns whether removing a member needs approvals. Returns `false` if the cluster is
/// unreachable; the ordinary removal then reports the error.
///
/// # Errors
///
/// No node knows this member. Reporting success for a mistyped id could lead the operator to stop a
/// node that is still a member.
async fn needs_approval(config: &ClientConfig, old: NodeId) -> Result<bool, Failure> {
    let Ok(client) = connect(config.clone()).await else { return Ok(false) };
    let is_quorum = client.backend().status().driver == QUORUM;
    let statuses = client.statuses(STATUS_TIMEOUT).await;
    client.close().await;
    let known = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
    // Check all groups: the member may have been removed from only some of them.
    let mut groups = known.flat_map(|status| &status.groups);
    let is_member = groups.any(|group| members(group).any(|(node, _)| node == old));
    let present: Vec<_> = newest(&statuses).into_iter().flat_map(members).collect();
    if is_member || present.is_empty() {
        return Ok(is_quorum);
    }
    let present = present.into_iter().map(|(node, _)| node.to_string());
    Err(Failure::usage(format!(
        "{old} is not a member; the members are {}",
        present.collect::<Vec<_>>().join(", ")
    )))
}

/// Approves a change of the validators at every configured node, and waits until it is active.
///
/// The change becomes active once validators with a quorum of the voting power have approved it.
/// Prints each node's answer, and fails unless at least one node reports the change as active.
async fn approve(
    config: &ClientConfig,
    change_proposal: &ChangeProposal,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    // The request also carries the addresses of the nodes that the change adds.
    let new = change_proposal.addresses().iter().map(|(node, at)| (NodeId::new(*node), at.clone()));
    let change = MemberChange::Approve { change: change_proposal.encode(), new: new.collect() };
    // Each node approves only for itself, so ask all at once, each through a separate client.
    let mut asked = JoinSet::new();
    for (node, address) in &config.nodes {
        let mut alone = config.clone();
        alone.nodes = [(*node, address.clone())].into();
        // Accept this one node's answer, without asking other validators to confirm it.
        alone.confirm_answers = false;
        let (node, change) = (*node, change.clone());
        asked.spawn(async move {
            let answer = match connect(alone).await {
                Ok(client) => {
                    let answer = client.backend().admin().change_members(change, within).await;
                    client.close().await;
                    answer.map_err(|error| (error.kind(), error.to_string()))
                }
                Err(failure) => Err((ErrorKind::Unavailable, failure.message)),
            };
            (node, answer)
        });
    }
    // Collect the answers. A node counts as silent until its answer arrives.
    let silent = || Err((ErrorKind::Unavailable, "has not answered".to_owned()));
    let mut answers = BTreeMap::from_iter(config.nodes.keys().map(|node| (*node, silent())));
    let mut is_done = false;
    // Each request has its own timeout, so wait without a limit until the change is active.
    while let Ok(Some(joined)) =
        timeout(if is_done { LATE_ANSWER_TIMEOUT } else { Duration::MAX }, asked.join_next()).await
    {
        let (node, answer) = joined.expect("no task panics or is aborted");
        is_done |= answer.is_ok();
        answers.insert(node, answer);
    }
    print_done(
        output,
        || {
            let nodes = answers.iter().map(|(node, answer)| {
                let problem = answer.as_ref().err().map(|(_, problem)| problem);
                json!({ "node": node.number(), "problem": problem })
            });
            json!({
                "change": change_proposal.to_string(),
                "in_force": is_done,
                "nodes": nodes.collect::<Vec<_>>(),
            })
        },
        || {
            let lines = answers.iter().map(|(node, answer)| match answer {
                Ok(()) => format!("{:<6} the change is active", node.to_string()),
                Err((_, problem)) => format!("{:<6} {problem}", node.to_string()),
            });
            format!("{change_proposal}\n{}", lines.collect::<Vec<_>>().join("\n"))
        },
    );
    if let Some(warning) = voting_power::warning(config, change_proposal).await {
        eprint_line(&format!("warning: {warning}\n"));
    }
    if is_done {
        return Ok(Exit::Done);
    }
    let mut problems = answers.values().filter_map(|answer| answer.as_ref().err());
    // An unknown outcome means that a node has taken the approval, and still waits for a quorum. A
    // denial is then not the cause: the nodes of other operators are expected to deny this client.
    let is_pending = problems.clone().any(|(kind, _)| *kind == ErrorKind::OutcomeUnknown);
    if let Some((_, denial)) = problems.find(|(kind, _)| *kind == ErrorKind::Denied && !is_pending)
    {
        return Err(Failure::service(denial));
    }
    Err(Failure::service(
        "the change is not active: validators with a quorum of the voting power must approve the \
         same change while these nodes run; repeat the command to retry",
    ))
}

async fn act(
    client: &Client,
    known: &BTreeMap<NodeId, String>,
    command: &MemberCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let (change, done) = match command {
        MemberCommand::List => return list(client, within.or(STATUS_TIMEOUT), output).await,
        MemberCommand::Transfer { to, group } => {
            let transfer =
                async |group| client.backend().admin().transfer(group, *to, within.time()).await;
            return make_leader(client, *to, *group, transfer, output).await;
        }
        MemberCommand::Campaign { node, group } => {
            let campaign =
                async |group| client.backend().admin().campaign(group, within.time()).await;
            return make_leader(client, *node, *group, campaign, output).await;
        }
        MemberCommand::SetData { node, text } => (
            MemberChange::SetData { node: *node, data: text.clone().into() },
            format!("the data of {node} is set"),
        ),
        MemberCommand::Add { node, learner } => {
            check_id_is_free(client, known, node)?;
            let role = if *learner { MemberRole::Learner } else { MemberRole::Voter };
            let change =
                MemberChange::Add { node: node.node, address: node.address.to_string(), role };
            (change, format!("{} was added as a {role}", node.node))
        }
        MemberCommand::Promote { node } => {
            (MemberChange::Promote { node: *node }, format!("{node} votes"))
        }
        MemberCommand::Remove { node } => (
            MemberChange::Remove { node: *node },
            format!("{node} is removed; stop it, the cluster no longer needs its data"),
        ),
        MemberCommand::Approve { .. } | MemberCommand::Power { .. } => {
            unreachable!("`run` handles approvals")
        }
        MemberCommand::Replace { old, new } => {
            let change = MemberChange::Replace {
                old: *old,
                new: new.node,
                address: new.address.to_string(),
            };
            (change, format!("{} replaced {old} as a voter; stop {old}", new.node))
        }
    };
    let description = change.to_string();
    let backend = client.backend();
    tokio::select! {
        changed = backend.admin().change_members(change, within.time()) => {
            changed.map_err(Failure::service)?;
        }
        never = report_catching_up(client), if progress::is_shown() => match never {},
    }
    print_done(output, || json!({ "done": description }), || done);
    Ok(Exit::Done)
}

/// Keeps reporting how far the learner with the greatest lag is behind.
async fn report_catching_up(client: &Client) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let statuses = client.statuses(STATUS_TIMEOUT).await;
        let known = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
        let learners = known.flat_map(|status| &status.groups).flat_map(|group| {
            group.peers.iter().filter(|peer| group.learners.contains(&peer.node))
        });
        if let Some(peer) = learners.max_by_key(|peer| peer.lag)
            && let Some(lag) = peer.lag
        {
            progress::report(format_args!("{} is {lag} batches behind  {}", peer.node, peer.note));
        }
    }
}

/// Refuses the id of a member that this client knows at another address. Repeating an addition with
/// the same address is allowed.
fn check_id_is_free(
    client: &Client,
    known: &BTreeMap<NodeId, String>,
    new: &NodeAt,
) -> Result<(), Failure> {
    let status = client.backend().status();
    let is_member =
        status.groups.first().is_some_and(|group| members(group).any(|(node, _)| node == new.node));
    match known.get(&new.node) {
        Some(known) if is_member && *known != new.address.to_string() => {
            Err(Failure::usage(format!(
                "{} is already a member, at {known}; give the new node an id that was never used",
                new.node
            )))
        }
        _ => Ok(()),
    }
}

/// Makes `to` the leader of one group, or of all groups, with a request for each.
async fn make_leader(
    client: &Client,
    to: NodeId,
    group: Option<u32>,
    request: impl AsyncFn(GroupId) -> Result<(), AdminError>,
    output: Output,
) -> Result<Exit, Failure> {
    let groups = client.backend().status().groups;
    let wanted: Vec<_> = groups
        .iter()
        .map(|status| status.group)
        .filter(|known| group.is_none_or(|group| known.number() == group))
        .collect();
    if wanted.is_empty() {
        return Err(Failure::usage(format!(
            "there is no such group; the cluster has {}, numbered from 0",
            groups.len()
        )));
    }
    for group in &wanted {
        request(*group).await.map_err(Failure::service)?;
    }
    print_done(
        output,
        || json!({ "leader": to.number(), "groups": wanted.len() }),
        || match wanted.len() {
            1 => format!("{to} leads"),
            groups => format!("{to} leads {groups} groups"),
        },
    );
    Ok(Exit::Done)
}

/// Prints the members with their role and health.
async fn list(client: &Client, within: Duration, output: Output) -> Result<Exit, Failure> {
    let statuses = client.statuses(within).await;
    let Some(group) = newest(&statuses) else {
        let problems = statuses.iter().filter_map(|(_, status)| status.as_ref().err());
        let problems: Vec<_> = problems.map(StatusError::to_string).collect();
        return Err(Failure::service(problems.join("; ")));
    };
    if members(group).next().is_none() {
        let known = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
        let waiting = known.map(|status| format!("{} is {}", status.node, status.health));
        let waiting = waiting.collect::<Vec<_>>().join("; ");
        return Err(Failure::service(format!("there are no members yet: {waiting}")));
    }
    let states: BTreeMap<NodeId, &Result<Status, StatusError>> =
        statuses.iter().map(|(node, status)| (*node, status)).collect();
    let rows: Vec<_> = members(group).map(|(node, role)| (node, role, states.get(&node))).collect();
    let leads = |node: NodeId| group.leader == Some(node);
    let health = |status: Option<&&Result<Status, StatusError>>| match status {
        Some(Ok(status)) => status.health.to_string(),
        Some(Err(problem)) => problem.to_string(),
        None => NOT_ASKED.into(),
    };
    let data = |node| group.member_data.get(node).map(|data| String::from_utf8_lossy(data));
    print_as(
        output,
        || {
            serde_json::Value::from_iter(rows.iter().map(|(node, role, status)| {
                let is_ready = status.is_some_and(
                    |status| matches!(status, Ok(status) if status.health == Health::Ready),
                );
                json!({
                    "node": node.number(),
                    "role": role.to_string(),
                    "leads": leads(*node),
                    "ready": is_ready,
                    "health": health(*status),
                    "data": data(node),
                    "address": client.nodes().remove(node),
                })
            }))
        },
        || {
            let lines = rows.iter().map(|(node, role, status)| {
                let role = if leads(*node) { "leader".into() } else { role.to_string() };
                let data = data(node).map(|data| format!("  {data:?}")).unwrap_or_default();
                format!("{:<6} {role:<8} {}{data}", node.to_string(), health(*status))
            });
            lines.collect::<Vec<_>>().join("\n")
        },
    )?;
    if output == Output::Text {
        // Print this to stderr, because scripts count and parse the lines on stdout.
        eprint_line(&addresses(client));
    }
    Ok(Exit::Done)
}
