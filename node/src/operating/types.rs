//! `quorate type`: the replicated types of a node or cluster.

use quorate::Kv;
use quorate::state::{TypeStatus, Types};
use quorate_http::json::TypeInGroup;
use quorate_services::state::Untyped;
use quorate_shard::state::wire;
use serde_json::{Value, json};

use super::any_json::AnyJson;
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
    let target = spec.open_guarded().await?;
    let result = execute(target.kv(), command, within, output).await;
    close_session(target.kv()).await;
    target.close(result.map(|()| Exit::Done)).await
}

async fn execute(
    kv: &Kv,
    command: &TypeCommand,
    within: Within,
    output: Output,
) -> Result<(), Failure> {
    let types = Types::new(kv.clone()).within(within.time());
    match command {
        TypeCommand::List => {
            for status in types.list().await.map_err(|error| Failure::of(&error))? {
                print_as(output, || as_json(&status), || as_text(&status))?;
            }
        }
        TypeCommand::Remove { name, namespace } => {
            let value = Untyped::new(kv.clone(), namespace, name).within(within.time());
            if !value.remove().await.map_err(|error| Failure::of(&error))? {
                let message = format!("{namespace} has no value of type `{name}`");
                return Err(Failure { exit: Exit::Problems, message });
            }
            print_done(
                output,
                || json!({ "name": name }),
                || format!("removed the value of {name}"),
            );
        }
        TypeCommand::ReleaseEffects => {
            let held = types.release_effects().await.map_err(|error| Failure::of(&error))?;
            let text = if held { "released the effects" } else { "no effects were held" };
            print_done(output, || json!({ "were_held": held }), || text.into());
        }
        TypeCommand::DiscardEffects { name, namespace } => {
            let value = Untyped::new(kv.clone(), namespace, name).within(within.time());
            let count = value.discard_effects().await.map_err(|error| Failure::of(&error))?;
            print_done(
                output,
                || json!({ "discarded": count }),
                || format!("discarded {count} effects"),
            );
        }
        TypeCommand::Effects { name, namespace } => {
            let value = Untyped::new(kv.clone(), namespace, name).within(within.time());
            value.check_type().await.map_err(|error| Failure::of(&error))?;
            let mut after = None;
            loop {
                let page = value.effects(after).await.map_err(|error| Failure::of(&error))?;
                for (id, effect) in &page {
                    print_effect(&id.text(namespace, name), effect, output)?;
                }
                let Some((last, _)) = page.last() else { break };
                after = Some(*last);
            }
        }
        TypeCommand::DropEffect { id: text } => {
            let (namespace, name, id) = wire::EffectId::parse(text).ok_or_else(|| Failure {
                exit: Exit::Usage,
                message: format!(
                    "{text:?} is no id of an effect; `quorate type effects` lists them"
                ),
            })?;
            let value = Untyped::new(kv.clone(), &namespace, name).within(within.time());
            if !value.drop_effect(id).await.map_err(|error| Failure::of(&error))? {
                let message = format!("no effect {text} waits; it has run, or was dropped");
                return Err(Failure { exit: Exit::Problems, message });
            }
            print_done(output, || json!({ "id": text }), || format!("dropped {text}"));
        }
        TypeCommand::Activate { name } => {
            types.activate(name).await.map_err(|error| Failure::of(&error))?;
            print_done(output, || json!({ "name": name }), || format!("activated {name}"));
        }
    }
    Ok(())
}

fn print_effect(id: &str, effect: &[u8], output: Output) -> Result<(), Failure> {
    let unreadable = |problem| Failure {
        exit: Exit::Problems,
        message: format!("the effect {id} cannot be read: {problem}"),
    };
    let (AnyJson(value), bytes) = (wire::decode_request(effect).map_err(unreadable)?, effect.len());
    let text = || format!("{id}\t{bytes} bytes\t{}", escaped(value.to_string()));
    print_as(output, || json!({ "id": id, "bytes": bytes, "value": value }), text)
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
        (true, _) if status.has_other_programs() => "some members run another program".into(),
        (true, _) => "current".into(),
        (false, true) => format!("{change} their activation; if that lasts, run `type activate`"),
        (false, false) => format!("{change} {}", waits_for.join(", ")),
    };
    let name = escaped(&status.name);
    let size = match status.is_database {
        true => "-\t-".into(),
        false => format!("{values} values\t{stored_bytes} bytes"),
    };
    format!("{group}\t{name}\t{active}\t{size}\t{note}")
}
