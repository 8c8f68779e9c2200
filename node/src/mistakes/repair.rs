//! `quorate repair`: makes a stopped node get the state of its peers.

use quorate::Config;
use serde_json::json;

use super::arguments::RepairArgs;
use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::plug_ins;
use crate::terminal::output::print_done;

pub(crate) fn run(
    config: &Config,
    machine: &Machine,
    arguments: &RepairArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let RepairArgs { group, undo } = *arguments;
    let done = match undo {
        true => quorate_host::undo_repair(&config.node.data_dir, group)
            .map(|groups| (groups, None))
            .map_err(Into::into),
        false => plug_ins::drivers()
            .repair(config, group, &machine.offline(config))
            .map(|(groups, aside)| (groups, Some(aside.display().to_string()))),
    };
    let (groups, aside) = done.map_err(Failure::data)?;
    let (numbers, names): (Vec<_>, Vec<_>) =
        groups.iter().map(|it| (it.number(), it.to_string())).unzip();
    let names = names.join(", ");
    print_done(
        output,
        || json!({ "groups": numbers, "set_aside": aside }),
        || match &aside {
            Some(aside) => format!(
                "set the state of {names} aside in {aside}; start the node, which gets a snapshot"
            ),
            None => format!("brought the state of {names} back; start the node"),
        },
    );
    Ok(Exit::Done)
}
