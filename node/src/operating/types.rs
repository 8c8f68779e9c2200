//! `quorate type`: the replicated types of a node or cluster.

use quorate::state::{TypeStatus, Types};
use quorate_json::TypeInGroup;
use serde_json::{Value, json};

use crate::cli::{Output, TypeCommand};
use crate::exit::{Exit, Failure};
use crate::keys::kv::close_session;
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::terminal::output::{escaped, json_with, print_as, print_done};

pub(crate) async fn run(
    spec: TargetSpec,
    command: &TypeCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let target = spec.open_existing().await?;
    let types = Types::new(target.kv().clone()).within(within.time());
    let result = execute(&types, command, output).await;
    close_session(target.kv()).await;
    target.close(result.map(|()| Exit::Done)).await
}

async fn execute(types: &Types, command: &TypeCommand, output: Output) -> Result<(), Failure> {
    match command {
        TypeCommand::List => {
            for status in types.list().await.map_err(|error| Failure::of(&error))? {
                print_as(output, || as_json(&status), || as_text(&status))?;
            }
        }
        TypeCommand::Activate { name } => {
            types.activate(name).await.map_err(|error| Failure::of(&error))?;
            print_done(output, || json!({ "name": name }), || format!("activated {name}"));
        }
    }
    Ok(())
}

fn as_json(status: &TypeStatus) -> Value {
    let own = json!({ "name": status.name, "program_version": status.program_version });
    json_with(TypeInGroup::from(status.clone()), own)
}

fn as_text(status: &TypeStatus) -> String {
    let TypeStatus { group, program_version, values, stored_bytes, .. } = status;
    let active =
        status.active_version.map_or_else(|| "inactive".into(), |it| format!("version {it}"));
    let waits_for: Vec<_> = status.waits_for.iter().map(ToString::to_string).collect();
    let change = format!("this node's version {program_version} and its commands wait for");
    let note = match (status.is_current, waits_for.is_empty()) {
        (true, _) => "current".into(),
        (false, true) => format!("{change} their activation"),
        (false, false) => format!("{change} {}", waits_for.join(", ")),
    };
    let name = escaped(&status.name);
    format!("{group}\t{name}\t{active}\t{values} values\t{stored_bytes} bytes\t{note}")
}
