//! `quorate namespace`: where namespaces are, moves between groups, and removal.

use std::time::Duration;

use quorate::moves::{Location, MoveError, Moves};
use quorate::{GroupId, Kv, ShardKey};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::{close_session, write_failure};
use crate::nodes::target::{Target, TargetSpec};
use crate::nodes::within::Within;
use crate::operating::namespace_args::{NamespaceCommand, Trust};
use crate::terminal::output::{print_as, print_done};
use crate::terminal::progress;
use crate::terminal::stderr::eprint_line;

pub(crate) async fn run(
    spec: TargetSpec,
    command: &NamespaceCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let target = spec.open_existing().await?;
    let result = execute(&target, command, within.time(), output).await;
    close_session(target.kv()).await;
    target.close(result.map(|()| Exit::Done)).await
}

async fn execute(
    target: &Target,
    command: &NamespaceCommand,
    within: Duration,
    output: Output,
) -> Result<(), Failure> {
    let moves = |trust: &Trust| match target {
        Target::Node(node) => node.standard().moves(),
        Target::Client(client) if trust.trust_node => client.moves().trusting_node(),
        Target::Client(client) => client.moves(),
    };
    match command {
        NamespaceCommand::List => list(&Moves::new(target.kv().clone()), within, output).await,
        NamespaceCommand::Remove { shard } => remove(target.kv(), shard, within, output).await,
        NamespaceCommand::Move { shard, to, trust } => {
            check_group(target, *to)?;
            progress::report(format_args!("{shard} to {to}"));
            moves(trust).move_to(shard, *to, within).await.map_err(failure)?;
            print_group(shard, *to, output);
            Ok(())
        }
        NamespaceCommand::Cancel { shard, trust } => {
            let group = moves(trust).cancel(shard, within).await.map_err(failure)?;
            print_group(shard, group, output);
            Ok(())
        }
        NamespaceCommand::Rebalance { to, dry_run, trust } => {
            check_group(target, *to)?;
            rebalance(&moves(trust), *to, *dry_run, within, output).await
        }
    }
}

fn check_group(target: &Target, group: GroupId) -> Result<(), Failure> {
    let groups = target.backend().status().groups.len();
    if (group.number() as usize) < groups {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "there is no {group}; groups are numbered below {groups}; add one with shard.added_groups"
    )))
}

async fn list(moves: &Moves, within: Duration, output: Output) -> Result<(), Failure> {
    for Location { shard, group, moving_to, .. } in
        moves.locations(within).await.map_err(failure)?
    {
        let json = || {
            let mut json = as_json(&shard, group);
            json["moving_to"] = json!(moving_to.map(GroupId::number));
            json
        };
        let text = || match moving_to {
            Some(to) => format!("{group}\t{shard}\tunfinished move to {to}"),
            None => format!("{group}\t{shard}"),
        };
        print_as(output, json, text)?;
    }
    Ok(())
}

async fn remove(
    kv: &Kv,
    shard: &ShardKey,
    within: Duration,
    output: Output,
) -> Result<(), Failure> {
    match kv.remove_namespace(shard, within).await {
        Ok(true) => {}
        Ok(false) => return Err(failure(MoveError::NotFound { shard: shard.clone() })),
        Err(error) if error.may_commit() => {
            return Err(Failure::service(
                "not decided in time, and the removal may still be applied; run the command again",
            ));
        }
        Err(error) => return Err(write_failure(kv, error)),
    }
    let json = || json!({ "org": shard.org(), "ns": shard.namespace() });
    print_done(output, json, || format!("removed {shard}"));
    Ok(())
}

async fn rebalance(
    moves: &Moves,
    to: GroupId,
    is_dry_run: bool,
    within: Duration,
    output: Output,
) -> Result<(), Failure> {
    let plan = moves.plan_rebalance(to, within).await.map_err(failure)?;
    if plan.is_empty() {
        eprint_line(&format!("{to} has its share of the namespaces\n"));
    }
    for (number, shard) in (1..).zip(&plan) {
        if is_dry_run {
            print_as(output, || as_json(shard, to), || format!("{shard} would move to {to}"))?;
        } else {
            progress::report(format_args!("{shard} to {to}, {number} of {}", plan.len()));
            moves.move_to(shard, to, within).await.map_err(failure)?;
            print_group(shard, to, output);
        }
    }
    Ok(())
}

fn print_group(shard: &ShardKey, group: GroupId, output: Output) {
    print_done(output, || as_json(shard, group), || format!("{shard} is in {group}"));
}

fn as_json(shard: &ShardKey, group: GroupId) -> serde_json::Value {
    json!({ "org": shard.org(), "ns": shard.namespace(), "group": group.number() })
}

fn failure(error: MoveError) -> Failure {
    match error {
        MoveError::NotFound { .. }
        | MoveError::Refused { .. }
        | MoveError::Busy { .. }
        | MoveError::Overtaken { .. } => {
            Failure { exit: Exit::Problems, message: error.to_string() }
        }
        MoveError::Untrusted => Failure::usage(format!(
            "{error}; list only nodes that you control in the client's file, and pass --trust-node"
        )),
        MoveError::Step(step) if step.may_commit() => Failure::service(
            "a step was not decided in time, and writes to the namespace may be waiting; run the \
             command again, or `quorate namespace cancel`",
        ),
        error => Failure::service(error),
    }
}
