//! `quorate lock`: acquires, renews and releases cluster-wide locks, or runs a command under one.

use quorate::ShardKey;
use quorate::kv::ReadOptions;
use quorate::lock::{Guard, Lease, LockError, LockOptions, Locks};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::locks::hold::Hold;
use crate::locks::lock_args::{ClaimArgs, LockAcquireArgs, LockCommand};
use crate::locks::lock_args::{LockReleaseArgs, LockRenewArgs, LockRunArgs};
use crate::locks::lock_client::{LockClient, describe_process, failure};
use crate::locks::lock_show::{show, statistics};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::process::signals::{Signals, Stop};
use crate::terminal::output::{escaped, print_done};

pub(crate) async fn run(
    spec: TargetSpec,
    command: &LockCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let acquires = matches!(command, LockCommand::Run(_) | LockCommand::Acquire(_));
    LockClient::with(spec, within, acquires, async |client| match command {
        LockCommand::Run(arguments) => under_lock(client, arguments).await,
        LockCommand::Acquire(arguments) => acquire_and_detach(client, arguments, output).await,
        LockCommand::Renew(arguments) => Ok(renew(client, arguments).await?),
        LockCommand::Release(arguments) => Ok(release(client, arguments).await?),
        LockCommand::Show(arguments) => Ok(show(client, arguments, output).await?),
        LockCommand::Stats(arguments) => Ok(statistics(client, &arguments.shard, output).await?),
    })
    .await
}

async fn under_lock(client: &LockClient<'_>, arguments: &LockRunArgs) -> Result<Exit, Stop> {
    let LockRunArgs { acquire: LockAcquireArgs { claim, wait, metadata }, command } = arguments;
    let metadata = metadata.clone().unwrap_or_else(|| describe_process(command));
    let work = async |options: LockOptions, lease: Option<&Lease>| {
        let (ttl, options) = (options.ttl, options.wait(*wait).metadata(metadata));
        let hold = async { acquire(client, claim, options, lease).await.map(Hold::Lock) };
        client.run_under(hold, ttl, command).await
    };
    client.claim(claim, work).await
}

async fn acquire_and_detach(
    client: &LockClient<'_>,
    arguments: &LockAcquireArgs,
    output: Output,
) -> Result<Exit, Stop> {
    let LockAcquireArgs { claim, wait, metadata } = arguments;
    let work = async |options: LockOptions, lease: Option<&Lease>| {
        let options = options.wait(*wait).metadata(metadata.clone().unwrap_or_default());
        let mut signals = Signals::terminating().map_err(Failure::service)?;
        let guard = client.obtain(&mut signals, acquire(client, claim, options, lease)).await?;
        let token = guard.detach();
        print_done(output, || json!({ "token": token }), || token.to_string());
        Ok(Exit::Done)
    };
    client.claim(claim, work).await
}

async fn acquire(
    LockClient { target, locks, within }: &LockClient<'_>,
    ClaimArgs { shard, name, .. }: &ClaimArgs,
    options: LockOptions,
    lease: Option<&Lease>,
) -> Result<Guard, Failure> {
    let wait = options.wait;
    let work = async {
        match lease {
            Some(lease) => lease.acquire(name, options).await,
            None => locks.acquire(shard, name, options).await,
        }
    };
    match within.unless_majority_lost(target, wait, work).await.map_err(Failure::not_held)? {
        Ok(guard) => Ok(guard),
        Err(LockError::Held { by, left }) => {
            let by = describe(locks, shard, name, by).await;
            Err(Failure::not_held(format!(
                "lock is held by {by}, for another {left:?} unless renewed; wait longer with --wait"
            )))
        }
        Err(error) => Err(failure(target.kv(), error)),
    }
}

/// Returns the holder's metadata, or its name if it has none or no longer holds the lock.
async fn describe(locks: &Locks, shard: &ShardKey, name: &str, holder: String) -> String {
    let text = match locks.get(shard, name, ReadOptions::default()).await {
        Ok(Some((lock, _))) if lock.holder == holder && !lock.metadata.is_empty() => lock.metadata,
        _ => holder,
    };
    escaped(text)
}

async fn renew(client: &LockClient<'_>, arguments: &LockRenewArgs) -> Result<Exit, Failure> {
    let LockRenewArgs { shard, name, token, ttl } = arguments;
    let is_held = client.write(client.locks.renew(shard, name, *token, *ttl)).await?;
    if_held(is_held, name, &format!("with token {token}"))
}

async fn release(client: &LockClient<'_>, arguments: &LockReleaseArgs) -> Result<Exit, Failure> {
    let LockReleaseArgs { shard, name, token, holder } = arguments;
    if let Some(token) = token {
        let was_held = client.write(client.locks.release_token(shard, name, *token)).await?;
        return if_held(was_held, name, &format!("with token {token}"));
    }
    let holder = holder.as_deref().expect("either a token or a holder is required");
    let had_claim = client.write(client.locks.release_holder(shard, name, holder)).await?;
    if_held(had_claim, name, &format!("or awaited by {holder}"))
}

fn if_held(is_held: bool, name: &str, how: &str) -> Result<Exit, Failure> {
    is_held.then_some(Exit::Done).ok_or_else(|| Failure {
        exit: Exit::Problems,
        message: format!(
            "{name} is not held {how}; `quorate lock show` lists the holders and their tokens"
        ),
    })
}
