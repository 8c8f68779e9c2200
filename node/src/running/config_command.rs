//! `quorate config`: checks or explains the configuration without starting a node.

use quorate::config::Explained;
use quorate::{Config, NodeError, OpenError, builtin};
use serde_json::json;

use crate::cli::{ConfigCommand, Output};
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::open;
use crate::running::startup;
use crate::setup::founding::QUORUM;
use crate::setup::{certs, tolerance};
use crate::terminal::output::{print, print_as};

/// Runs `config check`, which makes the checks of a start, or `config explain`, which prints each
/// setting with its origin. `machine` is the state machine with which the node would start.
pub(crate) fn run(
    config: &Config,
    machine: &Machine,
    command: &ConfigCommand,
    output: Output,
) -> Result<Exit, Failure> {
    match command {
        ConfigCommand::Check => {
            startup::check(config, machine)?;
            if !certs::check_ports(config) {
                let message = "the node would start, but a port has a certificate that is not \
                               valid now; replace it";
                return Err(Failure { exit: Exit::Problems, message: message.into() });
            }
            // The genesis file names the first validators. Warn if they are too few to tolerate a
            // failure.
            if config.driver.kind == QUORUM {
                match builtin::genesis(config) {
                    Ok(genesis) => {
                        let voters = genesis.validators().validators().len();
                        tolerance::warn_if_none(voters, genesis.fault_model());
                    }
                    // No genesis is stored yet, which is fine: the node generates it at its start.
                    Err(NodeError::Open(OpenError::Directory { .. })) => {}
                    Err(error) => return Err(open::failure(error)),
                }
            }
            let (driver, durability) = (&config.driver.kind, config.node.durability);
            print_as(
                output,
                || json!({ "ok": true, "driver": driver, "durability": durability }),
                || format!("the configuration is valid: driver {driver}, durability {durability}"),
            )?;
        }
        ConfigCommand::Explain => {
            let lines = config.explain();
            match output {
                Output::Json => print(serde_json::Value::from_iter(lines.iter().map(as_json)))?,
                Output::Text => {
                    let width = |part: fn(&Explained) -> &str| {
                        lines.iter().map(|line| part(line).chars().count()).max().unwrap_or(0)
                    };
                    let (key, value) = (width(|line| &line.key), width(|line| &line.value));
                    for line in &lines {
                        let Explained { key: k, value: v, origin, .. } = line;
                        print(format!("{k:key$} = {v:value$}  # {origin}"))?;
                    }
                }
            }
        }
    }
    Ok(Exit::Done)
}

fn as_json(line: &Explained) -> serde_json::Value {
    json!({ "key": line.key, "value": line.value, "origin": line.origin.to_string() })
}
