//! `quorate watch`: prints the changes of keys as they happen.

use std::time::Duration;

use quorate::Kv;
use quorate::error::ReadError;
use quorate::kv::{Change, KvReadError};
use quorate::watch::{Watch, WatchCursor, WatchError, WatchEvent, WatchOptions};
use quorate_http::json::WatchEventKind;
use serde_json::json;

use crate::cli::{Output, WatchArgs};
use crate::exit::{Exit, Failure};
use crate::nodes::cluster_status::status_hint;
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::terminal::output::{escaped, json_with, print, print_as};
use crate::terminal::stderr::eprint_line;

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &WatchArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let WatchArgs { shard, prefix, from, after, limit, no_follow, progress_every } = arguments;
    let mut options = WatchOptions::default()
        .prefix(prefix.as_bytes())
        .progress_interval(*progress_every)
        .within(within.time());
    options.after = *after;
    if let Some(revision) = from {
        options = options.from_revision(*revision);
    }
    // While this process has the data directory open, no other can write to it.
    let is_local = matches!(spec, TargetSpec::Local(..));
    if is_local && options.after.is_none() {
        return Err(Failure::usage(
            "new changes come only from running nodes; pass --connect, or --from to print the \
             history of a stopped node",
        ));
    }
    let target = spec.open_existing().await?;
    let kv = target.kv();
    let result = async {
        let start = Watch::start(kv, shard, options);
        let started = within.unless_majority_lost(&target, Duration::ZERO, start).await;
        let watch = started.map_err(Failure::service)?.map_err(|error| failure(kv, error))?;
        eprint_line(&format!("watching {shard} after {}\n", watch.cursor()));
        let follows = !no_follow && !is_local;
        print_events(kv, watch, limit.unwrap_or(u64::MAX), follows, output).await
    };
    target.close(result.await).await
}

async fn print_events(
    kv: &Kv,
    mut watch: Watch,
    mut changes_left: u64,
    follows: bool,
    output: Output,
) -> Result<Exit, Failure> {
    let mut has_warned = false;
    while changes_left > 0 {
        let event = watch.next().await.map_err(|error| failure(kv, error))?;
        let cursor = watch.cursor();
        let json = || {
            let kind = WatchEventKind::of(&event);
            kind.map(|kind| quorate_http::json::WatchEvent { kind, cursor: cursor.to_string() })
        };
        let warning = match &event {
            WatchEvent::Change { change, .. } => {
                changes_left -= 1;
                let json = || json_with(json(), json!({ "namespace_revision": change.revision }));
                print_as(output, json, || change_text(change, cursor))?;
                continue;
            }
            WatchEvent::Lagging { behind, .. } => {
                Some(format!("the watch is {behind} revisions behind"))
            }
            WatchEvent::Stale { cause, .. } => Some(format!("changes may be delayed: {cause}")),
            WatchEvent::Progress { .. } => None,
            _ => continue,
        };
        if output == Output::Json {
            print(json!(json()))?;
        }
        if let Some(warning) = warning {
            eprint_line(&format!("warning: {warning}\n"));
            has_warned = true;
        } else if !follows {
            break;
        } else if std::mem::take(&mut has_warned) {
            eprint_line(&format!("up to date at {cursor}\n"));
        }
    }
    Ok(Exit::Done)
}

fn change_text(change: &Change, cursor: WatchCursor) -> String {
    let key = escaped(&change.key);
    match &change.entry {
        Some(entry) => format!("{cursor}\tput\t{key}\t{}", escaped(&entry.value)),
        None => format!("{cursor}\tdel\t{key}"),
    }
}

fn failure(kv: &Kv, error: WatchError) -> Failure {
    match error {
        WatchError::Compacted { .. } | WatchError::Ahead { .. } => {
            Failure { exit: Exit::Problems, message: error.to_string() }
        }
        WatchError::PrefixTooLong { .. } => Failure::usage(error),
        WatchError::Read(KvReadError::Read(ReadError::Timeout)) => Failure::service(format!(
            "the nodes did not confirm the start in time: {}",
            status_hint(kv)
        )),
        error => Failure::service(error),
    }
}
