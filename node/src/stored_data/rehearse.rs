//! `quorate rehearse`: replays a node's history with this program, without writing.

use quorate::Config;
use quorate::builtin::{Difference, DifferenceKind, Rehearsal, RehearsalReport, ReplayedFrame};
use quorate::config::Durability;
use serde_json::{Value, json};

use crate::cli::{Output, RehearseArgs};
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::open;
use crate::terminal::output::print_done;

pub(crate) fn run(
    config: &Config,
    machine: &Machine,
    arguments: &RehearseArgs,
    output: Output,
) -> Result<Exit, Failure> {
    if config.node.durability == Durability::Memory {
        return Err(Failure::usage("durability is memory: there is no stored history to rehearse"));
    }
    let machine = machine.offline(config);
    let mut rehearsal = Rehearsal::new(&config.node.data_dir, &machine);
    if let Some(copy) = &arguments.since {
        rehearsal = rehearsal.since(copy);
    }
    let reports = rehearsal.run().map_err(|error| open::finding(error.into()))?;
    let is_same = reports.iter().all(|report| report.difference.is_none());
    print_done(
        output,
        || json!({ "ok": is_same, "groups": reports.iter().map(as_json).collect::<Vec<_>>() }),
        || {
            let compared: u64 = reports.iter().map(|report| report.frames_compared).sum();
            let result = match (is_same, compared) {
                (false, _) => {
                    "this program does not reproduce the history; do not deploy it".into()
                }
                (true, 0) => "no difference, but there was no frame to compare".into(),
                (true, _) => format!("no difference in {compared} frames"),
            };
            format!("{result}\n{}", reports.iter().map(as_text).collect::<Vec<_>>().join("\n"))
        },
    );
    Ok(if is_same { Exit::Done } else { Exit::Problems })
}

fn as_json(report: &RehearsalReport) -> Value {
    json!({
        "group": report.group.number(),
        "log_first": report.log_first,
        "log_last": report.log_last,
        "replayed_from": report.replayed_from,
        "compared_through": report.compared_through,
        "frames_compared": report.frames_compared,
        "frames_not_compared": report.frames_not_compared,
        "difference": report.difference.as_ref().map(difference_json),
    })
}

fn difference_json(difference: &Difference) -> Value {
    let frame = |replayed: &ReplayedFrame| {
        json!({
            "position": replayed.position.to_string(),
            "id": replayed.frame.id.to_string(),
            "namespace": replayed.frame.shard.to_string(),
            "outcome": replayed.outcome.to_string(),
        })
    };
    let (kind, reason) = match &difference.kind {
        DifferenceKind::Unknown { reason } => ("unsupported", Some(reason)),
        DifferenceKind::Panic { message } => ("panic", Some(message)),
        _ => ("outcome", None),
    };
    json!({
        "kind": kind,
        "reason": reason,
        "first_batch": difference.batches.start(),
        "last_batch": difference.batches.end(),
        "candidates": difference.candidates,
        "frames": difference.frames.iter().map(frame).collect::<Vec<_>>(),
    })
}

fn as_text(report: &RehearsalReport) -> String {
    let RehearsalReport { group, log_first, replayed_from, compared_through, .. } = report;
    let mut lines = vec![format!("group        {group}")];
    if *replayed_from > 0 && report.difference.is_none() {
        lines.push(format!("not replayed batches 1 to {replayed_from}, which are in a checkpoint"));
        if log_first <= replayed_from {
            lines.push(format!("             --since COPY can reach back to batch {log_first}"));
        }
    }
    if compared_through > replayed_from {
        lines.push(format!(
            "same         batches {} to {compared_through}, with {} frames",
            replayed_from + 1,
            report.frames_compared
        ));
    }
    match &report.difference {
        Some(difference) => lines.push(format!("differs      {difference}")),
        None if report.frames_not_compared > 0 => lines.push(format!(
            "not compared batches {} to {}, with {} frames: no later batch records their hash",
            compared_through + 1,
            report.log_last,
            report.frames_not_compared
        )),
        None => {}
    }
    lines.join("\n")
}
