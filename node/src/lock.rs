//! `quorate lock`: runs a command under a cluster-wide lock.

use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use quorate::kv::{KvError, ReadOptions};
use quorate::lock::limits::PAGE_LOCKS_MAX;
use quorate::lock::{Guard, LockError, LockOptions, Locks};
use quorate::{Kv, SessionError, ShardKey};
use rustix::system::uname;
use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use crate::cli::{LockCommand, LockReleaseArgs, LockRunArgs, LockShowArgs, Output};
use crate::cluster_status::status_hint;
use crate::exit::{Exit, Failure};
use crate::job::Job;
use crate::kv::read_failure;
use crate::output::print;
use crate::signals::{Signals, Stop};
use crate::stderr::BackgroundWriter;
use crate::target::{Target, TargetSpec};
use crate::within::Within;

/// The variable that passes the fencing token to the command. Scripts rely on this name. It avoids
/// the prefix `QUORATE_`, which a nested `quorate` would treat as a setting.
const TOKEN: &str = "FENCING_TOKEN";

/// Maximum time for the command and its children to exit gracefully.
const GRACE_MAX: Duration = Duration::from_secs(10);

/// Time to leave the queue or release the lock after a signal. Supervisors often kill after 10 s.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the release after a command waits for a lost majority: the exit code depends on it.
const RELEASE_AT_LEAST: Duration = Duration::from_secs(10);

pub(crate) async fn run(
    spec: TargetSpec,
    command: &LockCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    // A blocked message must not delay a renewal, or the end of a command that lost its lock.
    let _writer = matches!(command, LockCommand::Run(_))
        .then(BackgroundWriter::start)
        .transpose()
        .map_err(Failure::service)?;
    let target = match command {
        LockCommand::Run(_) => spec.open().await?,
        LockCommand::Show(_) | LockCommand::Release(_) => spec.open_existing().await?,
    };
    let result = execute(&target, command, within, output).await;
    Stop::conclude(&target, result).await
}

async fn execute(
    target: &Target,
    command: &LockCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Stop> {
    let kv = target.kv();
    let locks = Locks::new(kv.clone()).map_err(Failure::service)?.within(within.time());
    let result = match command {
        LockCommand::Run(arguments) => return under_lock(target, &locks, arguments, within).await,
        LockCommand::Show(arguments) => {
            let work = show(kv, &locks, arguments, within.time(), output);
            within.unless_majority_lost(target, Duration::ZERO, work).await
        }
        LockCommand::Release(arguments) => {
            let work = release(kv, &locks, arguments);
            within.unless_majority_lost(target, Duration::ZERO, work).await
        }
    };
    Ok(result.map_err(Failure::service)??)
}

/// Converts the error of acquiring or releasing a lock.
fn failure(kv: &Kv, error: LockError) -> Failure {
    match error {
        LockError::Unanswered(Some(cause)) => {
            Failure::service(format!("the outcome is unknown: {cause}; {}", status_hint(kv)))
        }
        LockError::Unanswered(None)
        | LockError::Kv(KvError::Session(SessionError::Unknown { .. })) => {
            Failure::service(format!("not decided in time: {}; then try again", status_hint(kv)))
        }
        error => Failure::service(error),
    }
}

async fn under_lock(
    target: &Target,
    locks: &Locks,
    arguments: &LockRunArgs,
    within: Within,
) -> Result<Exit, Stop> {
    let mut signals = Signals::terminating().map_err(Failure::service)?;
    let guard = match signals.interrupt(acquire(target, locks, arguments, within)).await {
        Ok(Ok(guard)) => guard,
        Ok(Err(failure)) => {
            settle(locks, &mut signals, within.time().min(CLEANUP_TIMEOUT)).await;
            return Err(failure.into());
        }
        Err(caught) => {
            settle(locks, &mut signals, CLEANUP_TIMEOUT).await;
            return Err(Stop::Signalled(caught));
        }
    };
    let ended = run_command(&guard, arguments, &mut signals).await;
    let releasing = within.unless_majority_lost(target, RELEASE_AT_LEAST, guard.release());
    let mut releasing = pin!(releasing);
    let released = match signals.interrupt(&mut releasing).await {
        Ok(released) => released,
        Err(caught) => {
            timeout(CLEANUP_TIMEOUT, releasing).await.map_err(|_| Stop::Signalled(caught))?
        }
    };
    let released = released.and_then(|answer| answer.map_err(|error| error.to_string()));
    let (status, is_cut_short) = ended?;
    // The release can succeed even though this process had given up the lock as lost.
    let held = if is_cut_short { Ok(false) } else { released };
    Ok(outcome(&arguments.command, status, held)?)
}

/// Waits until this process has left the queue. A signal terminates it at once.
async fn settle(locks: &Locks, signals: &mut Signals, within: Duration) {
    if let Err(caught) = signals.interrupt(timeout(within, locks.settled())).await {
        caught.terminate();
    }
}

async fn acquire(
    target: &Target,
    locks: &Locks,
    arguments: &LockRunArgs,
    within: Within,
) -> Result<Guard, Failure> {
    let LockRunArgs { shard, name, ttl, wait, priority, command } = arguments;
    let options = LockOptions::default().ttl(*ttl).wait(*wait).priority(*priority);
    let (process, host) = (std::process::id(), uname());
    let host = host.nodename().to_string_lossy();
    let metadata = format!("process {process} on {host}: {}", command[0]);
    let work = locks.acquire(shard, name, options.metadata(metadata));
    match within.unless_majority_lost(target, *wait, work).await.map_err(Failure::service)? {
        Ok(guard) => Ok(guard),
        Err(LockError::Held { by, left }) => {
            let by = describe(locks, shard, name, by).await;
            Err(Failure::service(format!(
                "lock is held by {by}, for another {left:?} unless renewed; wait longer with --wait"
            )))
        }
        Err(error) => Err(failure(target.kv(), error)),
    }
}

/// Combines the status of the command with whether the lock was held until it exited.
fn outcome(
    command: &[String],
    status: ExitStatus,
    held: Result<bool, String>,
) -> Result<Exit, Failure> {
    match held {
        Ok(true) if status.success() => Ok(Exit::Done),
        Ok(true) => {
            Err(Failure { exit: Exit::Problems, message: format!("{}: {status}", command[0]) })
        }
        Ok(false) => Err(Failure::service(format!(
            "the lock was lost before {} exited ({status}); another holder may have run at the \
             same time",
            command[0]
        ))),
        Err(error) => Err(Failure::service(format!(
            "{} exited ({status}), but it is unknown whether the lock was held until then: {error}",
            command[0]
        ))),
    }
}

/// Returns the holder's metadata, or its name if it has none or no longer holds the lock.
async fn describe(locks: &Locks, shard: &ShardKey, name: &str, holder: String) -> String {
    match locks.get(shard, name, ReadOptions::default()).await {
        Ok(Some((lock, _))) if lock.holder == holder && !lock.metadata.is_empty() => lock.metadata,
        _ => holder,
    }
}

/// Runs the command, and terminates it if the lock is lost. Returns its status, and whether it was
/// terminated for that reason.
async fn run_command(
    guard: &Guard,
    arguments: &LockRunArgs,
    signals: &mut Signals,
) -> Result<(ExitStatus, bool), Failure> {
    let LockRunArgs { ttl, command, .. } = arguments;
    let mut process = Command::new(&command[0]);
    process.args(&command[1..]).env(TOKEN, guard.token().to_string());
    // This much of the time to live remains before the next holder may start.
    let grace = (*ttl / 5).min(GRACE_MAX);
    let job = Job::start(&mut process, grace, signals)
        .map_err(|error| Failure::usage(format!("cannot run {}: {error}", command[0])))?;
    job.supervise(guard).await.map_err(Failure::service)
}

async fn show(
    kv: &Kv,
    locks: &Locks,
    arguments: &LockShowArgs,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let LockShowArgs { shard, prefix } = arguments;
    let mut after: Option<String> = None;
    loop {
        let max = u32::try_from(PAGE_LOCKS_MAX).expect("a page is small");
        let options = ReadOptions::default().within(within);
        let page = locks.list(shard, prefix, after.as_deref(), max, options).await;
        let page = page.map_err(|error| read_failure(kv, error))?;
        for lock in &page {
            match output {
                Output::Json => print(json!({
                    "name": lock.name, "holder": lock.holder, "token": lock.token,
                    "expires_ms": lock.expires.as_ms(),
                    "metadata": lock.metadata,
                }))?,
                Output::Text => print(format!("{}\t{}\t{}", lock.name, lock.token, lock.metadata))?,
            }
        }
        match page.last() {
            Some(last) if page.len() == PAGE_LOCKS_MAX => after = Some(last.name.clone()),
            _ => return Ok(Exit::Done),
        }
    }
}

async fn release(kv: &Kv, locks: &Locks, arguments: &LockReleaseArgs) -> Result<Exit, Failure> {
    let LockReleaseArgs { shard, name, token } = arguments;
    match locks.release_token(shard, name, *token).await {
        Ok(true) => Ok(Exit::Done),
        Ok(false) => {
            let message = format!(
                "{name} is not held with token {token}; `quorate lock show` lists the holders and \
                 their tokens"
            );
            Err(Failure { exit: Exit::Problems, message })
        }
        Err(error) => Err(failure(kv, error)),
    }
}

#[cfg(test)]
mod tests {
    use quorate::{Config, Node, ProposeError};

    use super::*;

    #[tokio::test]
    async fn unknown_outcome_names_its_cause() {
        let node = Node::open(Config::in_memory()).await.unwrap();
        let cause = ProposeError::StorageFull;
        let Failure { exit, message } =
            failure(node.kv(), LockError::Unanswered(Some(cause.clone())));
        assert_eq!(exit, Exit::Service);
        assert!(message.contains(&cause.to_string()), "{message}");
        node.close().await.unwrap();
    }
}
