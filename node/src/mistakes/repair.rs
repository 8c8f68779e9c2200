//! `quorate repair`: makes a stopped node get the state of its peers.

use quorate::{Config, builtin};
use serde_json::json;

use super::arguments::RepairArgs;
use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::terminal::output::print_done;

pub(crate) fn run(
    config: &Config,
    arguments: &RepairArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let (groups, aside) =
        builtin::repair(&config.node.data_dir, arguments.group).map_err(Failure::data)?;
    let (numbers, names): (Vec<_>, Vec<_>) =
        groups.iter().map(|it| (it.number(), it.to_string())).unzip();
    let (names, aside) = (names.join(", "), aside.display().to_string());
    print_done(
        output,
        || json!({ "groups": numbers, "set_aside": aside }),
        || {
            format!(
                "set the state of {names} aside in {aside}; start the node, which gets a snapshot"
            )
        },
    );
    Ok(Exit::Done)
}
