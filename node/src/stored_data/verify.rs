//! `quorate verify`: checks every stored record and checkpoint, without writing and without a node.

use data_encoding::HEXLOWER;
use quorate::Config;
use quorate::builtin::VerifyReport;
use quorate::config::Durability;
use serde_json::{Value, json};

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::{open, stored};
use crate::plug_ins;
use crate::terminal::output::print_as;

const WITHOUT_INVENTORY: &str = "the data may be incomplete: the directory has no inventory, which \
    would show missing files and writes. If this is a copy, copy the whole directory again. If an \
    older release has written it, start the node once. The files that are present are intact";

pub(crate) fn run(config: &Config, machine: &Machine, output: Output) -> Result<Exit, Failure> {
    if config.node.durability == Durability::Memory {
        return Err(Failure::usage("durability is memory: there is no stored data to verify"));
    }
    let config = stored::complete(config)?;
    let reports = plug_ins::drivers()
        .verify(&config, Some(&machine.offline(&config)))
        .map_err(open::finding)?;
    let has_inventory = reports.iter().all(|it| it.has_inventory);
    print_as(
        output,
        || {
            let groups = Vec::from_iter(reports.iter().map(as_json));
            json!({ "ok": has_inventory, "has_inventory": has_inventory, "groups": groups })
        },
        || {
            let mut parts = Vec::from_iter(reports.iter().map(as_text));
            parts.extend(reports.iter().filter_map(|it| {
                Some(format!(
                    "code change  this program does not reproduce the log of {} below its \
                     checkpoint, which a start does not need: {}",
                    it.group,
                    it.outdated_log.as_ref()?
                ))
            }));
            let result =
                if has_inventory { "all stored data is intact" } else { WITHOUT_INVENTORY };
            format!("{result}\n{}", parts.join("\n"))
        },
    )?;
    Ok(if has_inventory { Exit::Done } else { Exit::Problems })
}

fn as_json(report: &VerifyReport) -> Value {
    json!({
        "group": report.group.number(),
        "log_first": report.log_first,
        "log_entries": report.log_entries,
        "checkpoint": report.checkpoint,
        "checkpoint_pairs": report.checkpoint_pairs,
        "checkpoint_digest": HEXLOWER.encode(&report.checkpoint_digest),
        "applied": report.applied,
        "history": HEXLOWER.encode(&report.history),
        "sessions": report.sessions,
        "outdated_log": report.outdated_log,
    })
}

fn as_text(report: &VerifyReport) -> String {
    let checkpoint = match report.checkpoint {
        0 => "none yet".into(),
        index => {
            let digest = HEXLOWER.encode(&report.checkpoint_digest);
            format!("at {index}, {} pairs, digest {digest}", report.checkpoint_pairs)
        }
    };
    format!(
        "group        {}\n\
         log          {} entries from {}\n\
         checkpoint   {checkpoint}\n\
         applied      {}\n\
         history      {}\n\
         sessions     {}",
        report.group,
        report.log_entries,
        report.log_first,
        report.applied,
        HEXLOWER.encode(&report.history),
        report.sessions,
    )
}
