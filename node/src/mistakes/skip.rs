//! `quorate skip`: lets a halted group go on without the step that panics.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate::builtin::{self, SwitchOptions};
use quorate::limits::DEFAULT_TIMEOUT;
use quorate::{Config, Position};
use quorate_host::Notes;
use quorate_host_core::Obstacle;
use serde_json::json;

use super::arguments::SkipArgs;
use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::stored;
use crate::nodes::within::Within;
use crate::stored_data::{driver_command, recover};
use crate::terminal::output::print_done;

/// Members that have an approval pass it on within this time.
const AGREEMENT_TIME: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const WITH_LOSS: &str = "start all nodes with a program that completes it; or stop all nodes, and \
                         add --accept-data-loss to go on from this one, in a new timeline";

pub(crate) fn run(
    config: &Config,
    machine: &Machine,
    arguments: &SkipArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let directory = &config.node.data_dir;
    let info = builtin::data_dir_info(directory).map_err(Failure::data)?.ok_or_else(|| {
        Failure::data(format!("{} has no data; pass the node's --config", directory.display()))
    })?;
    if arguments.accept_data_loss {
        recover::warn(&info);
        let mut options = SwitchOptions::default();
        (options.from_this_replica, options.allow_same_driver) = (true, true);
        options.skip.clone_from(&arguments.positions);
        let to = recover::next_driver(&info.driver);
        return driver_command::switch_to(
            &stored::complete(config)?,
            machine,
            to,
            &options,
            output,
        );
    }
    let [position] = arguments.positions[..] else {
        return Err(Failure::usage("a group halts at one step at a time; name one position"));
    };
    let pending = approve(directory, position, within.or(DEFAULT_TIMEOUT))?;
    print_done(
        output,
        || json!({ "position": position.to_string(), "skipped": pending.is_none(), "pending": pending }),
        || {
            pending.as_ref().map_or_else(
                || format!("skipped {position}"),
                |why| format!("approved {position}; {why}"),
            )
        },
    );
    Ok(Exit::Done)
}

/// Approves the skip. If the operator must do more before it takes effect, returns what is missing.
fn approve(
    directory: &Path,
    position: Position,
    within: Duration,
) -> Result<Option<String>, Failure> {
    let (group, began) = (position.group, Instant::now());
    let unusable = |error| Failure::data(format!("{}: {error}", directory.display()));
    let refused = |message| Failure { exit: Exit::Problems, message };
    let notes = Notes::at(directory).map_err(unusable)?;
    let mut approved = None;
    loop {
        let note = notes.read(group).map_err(unusable)?;
        let is_named = |skip: &quorate_host_core::Skip| {
            approved.as_ref().map_or(skip.position == position, |it| it == skip)
        };
        let panic = match note.panic {
            Some(panic) if is_named(&panic.skip) => panic,
            _ if note.skipped.iter().any(is_named) => return Ok(None),
            Some(panic) => {
                return Err(refused(format!(
                    "nothing panics at {position}, but {}",
                    panic.description
                )));
            }
            None => return Err(refused(format!("{group} has not halted on this node"))),
        };
        let failure = match panic.obstacle {
            Some(obstacle @ Obstacle::MayHaveCompleted(_)) => {
                Some(refused(format!("{position} is not skipped: {obstacle}; {WITH_LOSS}")))
            }
            Some(obstacle @ Obstacle::NotApproved(_))
                if began.elapsed() >= AGREEMENT_TIME.min(within) =>
            {
                return Ok(Some(obstacle.to_string()));
            }
            obstacle if began.elapsed() >= within => {
                let why = obstacle
                    .map_or_else(|| "the node does not respond".into(), |it| it.to_string());
                Some(Failure::service(format!("{position} is not skipped: {why}")))
            }
            _ => None,
        };
        if let Some(failure) = failure {
            notes.withdraw(group).map_err(unusable)?;
            return Err(failure);
        }
        if approved.replace(panic.skip).is_none() {
            notes.approve(position).map_err(unusable)?;
            if !notes.is_node_running() {
                return Ok(Some("start the node".into()));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
