//! `quorate kv`: single keys.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use quorate::error::{ProposeError, ReadError};
use quorate::kv::{
    Condition, DeleteOptions, Entry, KvError, KvReadError, Page, PutOptions, ReadOptions, Scan,
};
use quorate::limits::FRAME_BYTES_MAX;
use quorate::shard::StateLimit;
use quorate::{Kv, SessionError, ShardKey};
use serde_json::json;

use crate::cli::{KvCommand, Output};
use crate::exit::{Exit, Failure};
use crate::nodes::cluster_status::status_hint;
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::terminal::output::{
    Stdout, column, is_terminal, json_with, output_failure, print, print_as, print_done,
};
use crate::terminal::stderr::eprint_line;

/// How long to wait for the session to close. The result does not depend on it.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The advice after a write that the command stopped waiting for.
pub(crate) const MAY_BE_APPLIED: &str =
    "the write may still be applied, so read the key to find out";

pub(crate) async fn run(
    spec: TargetSpec,
    command: &KvCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    // Read the value first, so that the data directory is not locked while the user types.
    let value = match command {
        KvCommand::Put { value, .. } if value == "-" => Some(standard_input()?),
        KvCommand::Put { value, .. } => Some(value.clone().into_bytes()),
        _ => None,
    };
    let is_local =
        matches!(command, KvCommand::Get { local: true, .. } | KvCommand::List { local: true, .. });
    let target = match command {
        KvCommand::Put { .. } => spec.open().await?,
        _ => spec.local_if(is_local).open_existing().await?,
    };
    let kv = target.kv();
    let work = execute(kv, command, value, within.time(), output);
    let result = match is_local {
        true => work.await,
        false => {
            let result = within.unless_majority_lost(&target, Duration::ZERO, work).await;
            result.unwrap_or_else(|reason| Err(abandoned(command, &reason.to_string())))
        }
    };
    close_session(kv).await;
    target.close(result).await
}

pub(crate) async fn close_session(kv: &Kv) {
    if let Err(error) = kv.session().close(CLOSE_TIMEOUT).await {
        // The unused session expires eventually.
        tracing::info!(%error, "the session of this command was not closed");
    }
}

async fn execute(
    kv: &Kv,
    command: &KvCommand,
    value: Option<Vec<u8>>,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    match command {
        KvCommand::Get { shard, key, local, .. } => {
            get(kv, shard, key, read_options(*local).within(within), output).await
        }
        KvCommand::Put { shard, key, ttl, if_absent, if_revision, .. } => {
            let mut options = PutOptions::default().within(within);
            options.ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
            options.condition = match if_absent {
                true => Some(Condition::Missing),
                false => if_revision.map(Condition::Revision),
            };
            put(kv, shard, key, &value.unwrap_or_default(), options, output).await
        }
        KvCommand::Del { shard, key: None, prefix, .. } => {
            let prefix = prefix.as_deref().expect("clap requires a key or a prefix");
            del_prefix(kv, shard, prefix, within, output).await
        }
        KvCommand::Del { shard, key: Some(key), if_revision, .. } => {
            let mut options = DeleteOptions::default().within(within);
            options.condition = if_revision.map(Condition::Revision);
            del(kv, shard, key, options, output).await
        }
        KvCommand::List { shard, prefix, limit, local } => {
            list(kv, shard, prefix, *limit, read_options(*local).within(within), output).await
        }
        KvCommand::Limit { bytes } => limit(kv, *bytes, within, output).await,
    }
}

/// The failure of a command that stopped waiting for the cluster.
fn abandoned(command: &KvCommand, reason: &str) -> Failure {
    Failure::service(match command {
        KvCommand::Get { .. } | KvCommand::List { .. } => {
            format!("{reason}; --local reads from one node, and may return stale data")
        }
        KvCommand::Limit { bytes: None } => reason.to_owned(),
        KvCommand::Limit { .. } => format!("{reason}; the new limit may still be applied"),
        KvCommand::Put { .. } | KvCommand::Del { .. } => {
            format!("{reason}; {MAY_BE_APPLIED}")
        }
    })
}

pub(crate) fn standard_input() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    // Read one byte beyond the limit, so that an oversized value is refused instead of truncated.
    io::stdin()
        .take(FRAME_BYTES_MAX as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| Failure::usage(format!("cannot read the value: {error}")))?;
    Ok(value)
}

pub(crate) fn read_options(local: bool) -> ReadOptions {
    if local { ReadOptions::local() } else { ReadOptions::default() }
}

async fn get(
    kv: &Kv,
    shard: &ShardKey,
    key: &str,
    options: ReadOptions,
    output: Output,
) -> Result<Exit, Failure> {
    let got = kv.get(shard, key.as_bytes(), options).await;
    let got = got.map_err(|error| read_failure(kv, error))?;
    let Some(entry) = got.entry else { return missing(shard, key) };
    match output {
        Output::Json => print(as_json(&entry, got.revision))?,
        Output::Text => {
            let mut out = Stdout::new();
            out.write_all(&entry.value).map_err(output_failure)?;
            // Files and pipes get the exact value, without a newline.
            if is_terminal() {
                writeln!(out).map_err(output_failure)?;
            }
            out.flush().map_err(output_failure)?;
            eprint_line(&format!("revision {}, created at {}\n", entry.modified, entry.created));
        }
    }
    Ok(Exit::Done)
}

async fn put(
    kv: &Kv,
    shard: &ShardKey,
    key: &str,
    value: &[u8],
    options: PutOptions<'_>,
    output: Output,
) -> Result<Exit, Failure> {
    let done = kv.put(shard, key.as_bytes(), value, options).await;
    let done = done.map_err(|error| conditional_write_failure(kv, key, error))?;
    print_done(
        output,
        || json!({ "key": key, "revision": done.revision, "created": done.created }),
        || done.revision.to_string(),
    );
    Ok(Exit::Done)
}

async fn del(
    kv: &Kv,
    shard: &ShardKey,
    key: &str,
    options: DeleteOptions<'_>,
    output: Output,
) -> Result<Exit, Failure> {
    let done = kv.delete(shard, key.as_bytes(), options).await;
    let done = done.map_err(|error| conditional_write_failure(kv, key, error))?;
    if !done.existed {
        return missing(shard, key);
    }
    print_done(
        output,
        || json!({ "key": key, "revision": done.revision }),
        || done.revision.to_string(),
    );
    Ok(Exit::Done)
}

async fn del_prefix(
    kv: &Kv,
    shard: &ShardKey,
    prefix: &str,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let mut removed = 0;
    let revision = loop {
        let done = kv.delete_prefix(shard, prefix.as_bytes(), within).await.map_err(|error| {
            let Failure { exit, mut message } = write_failure(kv, error);
            if removed > 0 {
                message += &format!("; {removed} keys were deleted before");
            }
            Failure { exit, message }
        })?;
        removed += u64::from(done.removed);
        if !done.more {
            break done.revision;
        }
    };
    eprint_line(&format!("keys deleted: {removed}\n"));
    let json = || json!({ "removed": removed, "revision": revision });
    print_done(output, json, || revision.to_string());
    Ok(Exit::Done)
}

async fn list(
    kv: &Kv,
    shard: &ShardKey,
    prefix: &str,
    limit: Option<u64>,
    options: ReadOptions,
    output: Output,
) -> Result<Exit, Failure> {
    let mut left = limit.unwrap_or(u64::MAX);
    let mut scan = Scan::prefix(prefix.as_bytes());
    let (mut out, mut revision) = (Stdout::new(), None);
    while left > 0 {
        let keys_max = usize::try_from(left).unwrap_or(usize::MAX);
        let page = page_at(kv, shard, &scan.clone().limit(keys_max), revision, options).await?;
        revision = Some(page.revision);
        left -= page.entries.len() as u64;
        for entry in &page.entries {
            let line = match output {
                Output::Json => as_json(entry, page.revision).to_string().into_bytes(),
                Output::Text => {
                    let revision = format!("\t{}\t", entry.modified);
                    [&column(&entry.key), revision.as_bytes(), &column(&entry.value)].concat()
                }
            };
            out.write_all(&line).and_then(|()| out.write_all(b"\n")).map_err(output_failure)?;
        }
        let Some(next) = page.next else { break };
        scan = scan.after(next);
    }
    out.flush().map_err(output_failure)?;
    Ok(Exit::Done)
}

/// Reads one page of a scan. Pass the `revision` of the first page for all later pages, so that the
/// listing never shows half of a transaction.
///
/// `shard` is the namespace. With `None`, the page is read at the current revision. Fails if the
/// node no longer has the history for `revision`.
pub(crate) async fn page_at(
    kv: &Kv,
    shard: &ShardKey,
    scan: &Scan,
    revision: Option<u64>,
    options: ReadOptions,
) -> Result<Page, Failure> {
    let page = match revision {
        Some(revision) => kv.scan_at(shard, scan, revision, options).await,
        None => kv.scan(shard, scan, options).await.map(Some),
    };
    page.map_err(|error| read_failure(kv, error))?.ok_or_else(|| Failure {
        exit: Exit::Problems,
        message: format!(
            "the output is incomplete: {shard} has changed meanwhile, and the node no longer has \
             its earlier keys. Try again with a file as the output, or raise \
             retain.history_bytes; a node of 0.1.5 needs a pause of the writers"
        ),
    })
}

async fn limit(
    kv: &Kv,
    bytes_max: Option<u64>,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let is_set = bytes_max.is_some();
    let limits = match bytes_max {
        None => kv.state_limits(within).await,
        Some(bytes_max) => kv.set_state_limit(bytes_max, within).await,
    };
    let limits = limits.map_err(|error| match error {
        KvError::Session(SessionError::Unknown { .. }) if is_set => Failure::service(format!(
            "not decided in time, and the change may still be applied: {}; `quorate kv limit` \
             shows the current limit",
            status_hint(kv)
        )),
        KvError::Session(SessionError::Unknown { .. }) => {
            Failure::service(format!("not answered in time: {}", status_hint(kv)))
        }
        error => write_failure(kv, error),
    });
    for StateLimit { group, bytes, bytes_max, .. } in limits? {
        let json = || json!({ "group": group.number(), "bytes": bytes, "bytes_max": bytes_max });
        let text = || format!("{group} holds {bytes} of {bytes_max} bytes");
        match is_set {
            true => print_done(output, json, text),
            false => print_as(output, json, text)?,
        }
    }
    Ok(Exit::Done)
}

fn missing(shard: &ShardKey, key: &str) -> Result<Exit, Failure> {
    Err(Failure { exit: Exit::Problems, message: format!("no key {key:?} in {shard}") })
}

fn as_json(entry: &Entry, namespace_revision: u64) -> serde_json::Value {
    let own = json!({ "namespace_revision": namespace_revision });
    json_with(quorate_http::json::Entry::from(entry), own)
}

/// Converts the error of a possibly conditional write.
fn conditional_write_failure(kv: &Kv, key: &str, error: KvError) -> Failure {
    let KvError::CompareFailed { actual, .. } = error else { return write_failure(kv, error) };
    let present = match actual {
        0 => "does not exist".into(),
        revision => format!("is at revision {revision}"),
    };
    let message =
        format!("the condition does not hold, and nothing was changed: key {key:?} {present}");
    Failure { exit: Exit::Problems, message }
}

pub(crate) fn write_failure(kv: &Kv, error: KvError) -> Failure {
    match error {
        error if error.denial().is_some() => Failure::service(error),
        KvError::Refused(_) => Failure { exit: Exit::Problems, message: error.to_string() },
        KvError::Session(SessionError::Propose(
            ProposeError::TooLarge { .. } | ProposeError::Invalid { .. },
        )) => Failure::usage(error),
        KvError::Session(SessionError::Unknown { .. }) => Failure::service(format!(
            "not decided in time, and the write may still be applied: {}; read the key to find out",
            status_hint(kv)
        )),
        error => Failure::service(error),
    }
}

/// Converts the error of a read.
pub(crate) fn read_failure(kv: &Kv, error: KvReadError) -> Failure {
    match error {
        KvReadError::Read(ReadError::Timeout) => Failure::service(format!(
            "the nodes did not confirm the read in time: {}; in a cluster without access rules, \
             `kv get --local` and `kv list --local` read from one node, and may return stale data",
            status_hint(kv)
        )),
        error => Failure::service(error),
    }
}
