//! `quorate driver`: shows or switches the driver of a stopped node's data directory.

use data_encoding::HEXLOWER;
use quorate::builtin::{
    self, DataDirInfo, GroupSwitched, SwitchError, SwitchOptions, SwitchReport,
};
use quorate::config::Durability;
use quorate::{Config, NodeError};
use quorate_storage::shell_word;
use serde_json::{Value, json};

use crate::cli::{DriverCommand, Output, SwitchArgs};
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::{open, stored};
use crate::quorum::change_file::JOIN_FILE;
use crate::setup::founding::QUORUM;
use crate::terminal::output::{print_as, print_done};
use crate::terminal::stderr::eprint_line;
use crate::{plug_ins, program};

/// Maximum number of namespaces listed in text output.
const NAMESPACES_LISTED_MAX: usize = 8;

pub(crate) fn run(
    config: &Config,
    machine: &Machine,
    command: &DriverCommand,
    output: Output,
) -> Result<Exit, Failure> {
    match command {
        DriverCommand::Show => show(config, output),
        DriverCommand::Switch(arguments) => {
            switch(&stored::complete(config)?, machine, arguments, output)
        }
    }
}

fn show(config: &Config, output: Output) -> Result<Exit, Failure> {
    let directory = config.node.data_dir.display();
    if config.node.durability == Durability::Memory {
        return Err(Failure::usage("durability is memory: nothing is stored"));
    }
    let dir_info =
        builtin::data_dir_info(&config.node.data_dir).map_err(|error| Failure::data(&error))?;
    let Some(DataDirInfo { driver, cluster, node, groups, added_groups, .. }) = dir_info else {
        return Err(Failure::data(format!(
            "data directory {directory} is not set up: check the path, or start the node, which \
             sets it up for driver {}",
            config.driver.kind
        )));
    };
    let (configured, groups) = (&config.driver.kind, groups + added_groups);
    print_as(
        output,
        || {
            json!({
                "driver": driver, "configured": configured, "node": node.number(),
                "cluster": cluster.to_string(),
                "groups": groups,
            })
        },
        || {
            let differs = match driver == *configured {
                true => String::new(),
                false => format!(
                    "\nconfigured   {configured}: `{} driver switch --to {}` with the \
                     same options converts the directory",
                    program::name(),
                    shell_word(configured)
                ),
            };
            format!(
                "driver       {driver}\n\
                 node         {node}\n\
                 cluster      {cluster}\n\
                 groups       {groups}{differs}"
            )
        },
    )?;
    Ok(Exit::Done)
}

fn switch(
    config: &Config,
    machine: &Machine,
    arguments: &SwitchArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let SwitchArgs { to, from_this_replica, backup } = arguments;
    let mut options = SwitchOptions::default();
    (options.from_this_replica, options.backup) = (*from_this_replica, backup.clone());
    switch_to(config, machine, to, &options, output)
}

/// Switches the directory to the driver `to`, and prints the result.
pub(crate) fn switch_to(
    config: &Config,
    machine: &Machine,
    to: &str,
    options: &SwitchOptions,
    output: Output,
) -> Result<Exit, Failure> {
    if output == Output::Text {
        eprint_line(&format!(
            "switching {} to driver {to}: creating a backup, then rewriting and verifying all \
             decided data\n",
            config.node.data_dir.display()
        ));
    }
    let report = plug_ins::drivers().switch(config, to, options, Some(&machine.offline(config)));
    let report = report.map_err(failure)?;
    print_done(output, || as_json(&report), || as_text(config, machine, &report, options));
    Ok(Exit::Done)
}

fn failure(error: NodeError) -> Failure {
    let exit = match &error {
        NodeError::Switch(SwitchError::Write { .. } | SwitchError::InForce { .. }) => Exit::Data,
        NodeError::Switch(SwitchError::Differs { .. }) => Exit::Service,
        NodeError::Switch(_) => Exit::Usage,
        _ => return open::failure(error),
    };
    Failure { exit, message: error.to_string() }
}

fn as_json(report: &SwitchReport) -> Value {
    let group = |group: &GroupSwitched| {
        let left: Vec<_> = group.left_behind.iter().map(|node| node.number()).collect();
        json!({
            "group": group.group.number(),
            "epoch": group.position.epoch,
            "index": group.position.index,
            "history": HEXLOWER.encode(&group.history),
            "sessions": group.sessions,
            "pairs": group.pairs,
            "may_be_missing": group.missing,
            "left_behind": left,
        })
    };
    let namespaces = report.namespaces.iter().map(|namespace| {
        json!({
            "namespace": namespace.shard.to_string(), "revision": namespace.revision,
            "keys": namespace.keys,
        })
    });
    json!({
        "ok": true,
        "from": report.from,
        "to": report.to,
        "voters": [report.node.number()],
        "backup": report.backup.display().to_string(),
        "groups": report.groups.iter().map(group).collect::<Vec<_>>(),
        "namespaces": namespaces.collect::<Vec<_>>(),
    })
}

fn as_text(
    config: &Config,
    machine: &Machine,
    report: &SwitchReport,
    options: &SwitchOptions,
) -> String {
    let SwitchReport { from, to, node, backup, groups, namespaces, .. } = report;
    let sessions: u64 = groups.iter().map(|group| group.sessions).sum();
    let (state, compared) = match machine.for_directory(config) {
        Machine::Shards(_) => {
            let compared =
                format!("; all {} namespaces were read back and compared", namespaces.len());
            (format!("namespaces   {}", named(report)), compared)
        }
        Machine::Custom(_) => ("state        that of the application, whole".into(), String::new()),
    };
    let mut lines = vec![
        format!("driver       {to}, one voter: {node} (it was {from})"),
        state,
        format!("sessions     {sessions}"),
    ];
    if let Some(group) = groups.first() {
        lines.push(format!("positions    continue in epoch {}{compared}", group.position.epoch));
    }
    if options.accept_other_outcomes.is_some() {
        lines.push(format!("effects      held until `{} type release-effects`", program::name()));
    }
    if options.from_this_replica || options.accept_other_outcomes.is_some() {
        lines.push(
            "timeline     new: revisions and fencing tokens jump, and backups need a new location"
                .into(),
        );
    }
    lines.push(format!("backup       {}", backup.display()));
    for group in groups {
        if let Some(missing) = &group.missing {
            // With other members, the driver's text advises how to avoid the loss, which is too
            // late.
            let missing = if group.left_behind.is_empty() {
                missing
            } else {
                "writes that only other nodes had"
            };
            lines.push(format!("may be lost  {}: {missing}", group.group));
        }
    }
    let mut left: Vec<_> = groups.iter().flat_map(|group| &group.left_behind).collect();
    left.sort_unstable();
    left.dedup();
    if !left.is_empty() {
        let left: Vec<_> = left.into_iter().map(ToString::to_string).collect();
        lines.push(format!(
            "left behind  {}: they must rejoin with empty directories",
            left.join(", ")
        ));
    }
    lines.push(match from == to && !options.from_this_replica {
        true => "next         start the node".into(),
        false => next(config, to),
    });
    lines.join("\n")
}

/// Lists the first namespaces, and counts the rest.
fn named(report: &SwitchReport) -> String {
    let named: Vec<_> = report
        .namespaces
        .iter()
        .take(NAMESPACES_LISTED_MAX)
        .map(|namespace| format!("{} at revision {}", namespace.shard, namespace.revision))
        .collect();
    match report.namespaces.len() {
        0 => "none yet".into(),
        all if all > NAMESPACES_LISTED_MAX => {
            format!("{}, and {} more", named.join(", "), all - NAMESPACES_LISTED_MAX)
        }
        _ => named.join(", "),
    }
}

/// Returns the operator's next steps.
fn next(config: &Config, to: &str) -> String {
    let mut steps = Vec::new();
    if config.driver.kind != to {
        steps.push(format!("set `kind = \"{to}\"` in [driver]"));
    }
    let stays_alone = plug_ins::drivers()
        .capabilities(to)
        .is_some_and(|it| !it.offers(quorate::plugin::Capability::MemberChanges));
    if stays_alone || to == QUORUM && config.transport.kind == "none" {
        if config.node.founders.iter().any(|founder| *founder != config.node.id) {
            steps.push("remove the other nodes from `node.founders`".into());
        }
        steps.push("start the node".into());
    } else if config.cluster.has_secret() {
        steps.push("start the node, and then the others, each with an empty directory".into());
    } else {
        steps.push("start the node with a [transport]".into());
        let add = match to {
            QUORUM => format!("`quorate member approve n2/{JOIN_FILE}`"),
            _ => "`quorate member add n2=HOST:PORT`".into(),
        };
        let add = program::rename_in_advice(&add);
        steps.push(format!("add the others, each with an empty directory: {add}"));
    }
    format!("next         {}", steps.join(", "))
}
