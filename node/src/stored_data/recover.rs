//! `quorate recover`: continues from one node after the loss of a quorum, or with other outcomes.

use quorate::Config;
use quorate::builtin::{self, DataDirInfo, SwitchOptions};
use quorate::plugin::Tolerance;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::stored;
use crate::plug_ins;
use crate::stored_data::backup::arguments::RecoverArgs;
use crate::stored_data::{driver_command, jump};
use crate::terminal::stderr::eprint_line;

pub(crate) fn run(
    config: &Config,
    machine: &Machine,
    arguments: &RecoverArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let (survivor, directory) = (arguments.survivor, config.node.data_dir.display());
    let info = builtin::data_dir_info(&config.node.data_dir).map_err(Failure::data)?;
    let info = info.ok_or_else(|| {
        Failure::data(format!("{directory} has no data; pass the survivor's --config"))
    })?;
    if let Some(survivor) = survivor.filter(|it| *it != info.node) {
        return Err(Failure::usage(format!(
            "{directory} belongs to {}, and not to {survivor}; run this command on {survivor}, \
             with its --config",
            info.node
        )));
    }
    let is_whole =
        plug_ins::tolerance(&info.driver) == Some(Tolerance::SingleNode) && !info.is_damaged;
    if is_whole && arguments.accept_other_outcomes.is_none() {
        return Err(Failure::usage(format!(
            "{directory} has driver {}, which needs no quorum; start the node",
            info.driver
        )));
    }
    let may_lose_data = survivor.is_some() && !is_whole;
    if may_lose_data {
        warn(&info);
        if !arguments.accept_data_loss {
            return Err(Failure::usage("nothing was changed; to recover, add --accept-data-loss"));
        }
    }
    let to = if may_lose_data { next_driver(&info.driver) } else { &info.driver };
    let mut options = SwitchOptions::default();
    (options.from_this_replica, options.allow_same_driver) = (may_lose_data, true);
    options.accept_other_outcomes.clone_from(&arguments.accept_other_outcomes);
    options.backup.clone_from(&arguments.backup);
    let (machine, clock) = arguments.jump.machine(machine)?;
    let switched =
        driver_command::switch_to(&stored::complete(config)?, &machine, to, &options, output);
    switched.inspect(|_| jump::explain(&clock))
}

/// Returns the driver of the recovered node.
pub(crate) fn next_driver(driver: &str) -> &str {
    // The old genesis names the lost validators, so their cluster cannot continue.
    if plug_ins::tolerance(driver) == Some(Tolerance::Lies) { "local" } else { driver }
}

pub(crate) fn warn(info: &DataDirInfo) {
    let survivor = info.node;
    eprint_line(&format!(
        "WARNING: recovery makes {survivor} the only member of cluster {}.\n\
         - Accepted writes that {survivor} lacks are LOST, and so are such revocations.\n\
         - Writes that {survivor} stored without a decision take effect.\n\
         - A new timeline begins: revisions and fencing tokens jump above all earlier ones.\n\
         - Backups of the new timeline need a new location.\n\
         - The other nodes must never start with their old data: the cluster could split.\n\
         - Never recover a second node.\n",
        info.cluster
    ));
}
