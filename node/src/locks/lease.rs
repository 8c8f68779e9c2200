//! `quorate lease`: leases, which give several locks one lifetime.

use quorate::ShardKey;
use quorate::lock::LeaseInfo;
use quorate::lock::limits::PAGE_LEASES_MAX;
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::locks::hold::Hold;
use crate::locks::lock_args::{LeaseCommand, LeaseGrantArgs, LeaseId, LeaseRunArgs};
use crate::locks::lock_client::{LockClient, describe_process};
use crate::locks::lock_show::{Now, duration};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::process::signals::Stop;
use crate::terminal::output::{escaped, json_with, print_as, print_done};

pub(crate) async fn run(
    spec: TargetSpec,
    command: &LeaseCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let acquires = matches!(command, LeaseCommand::Run(_) | LeaseCommand::Grant(_));
    LockClient::with(spec, within, acquires, async |client| execute(client, command, output).await)
        .await
}

async fn execute(
    client: &LockClient<'_>,
    command: &LeaseCommand,
    output: Output,
) -> Result<Exit, Stop> {
    let locks = &client.locks;
    match command {
        LeaseCommand::Run(LeaseRunArgs { grant, command }) => {
            let metadata = grant.metadata.clone().unwrap_or_else(|| describe_process(command));
            let lease = client.write(locks.grant_lease(&grant.shard, grant.ttl, &metadata));
            client.run_under(async { lease.await.map(Hold::Lease) }, grant.ttl, command).await
        }
        LeaseCommand::Grant(LeaseGrantArgs { shard, ttl, metadata }) => {
            let metadata = metadata.as_deref().unwrap_or_default();
            let id = client.write(locks.grant_lease(shard, *ttl, metadata)).await?.detach();
            print_done(output, || json!({ "id": id }), || id.to_string());
            Ok(Exit::Done)
        }
        LeaseCommand::KeepAlive(LeaseId { shard, id }) => {
            Ok(if_alive(client.write(locks.keep_alive(shard, *id)).await?.is_some(), *id)?)
        }
        LeaseCommand::Revoke(LeaseId { shard, id }) => {
            Ok(if_alive(client.write(locks.revoke_lease(shard, *id)).await?, *id)?)
        }
        LeaseCommand::Show(arguments) => Ok(show(client, &arguments.shard, output).await?),
    }
}

fn if_alive(is_alive: bool, id: u64) -> Result<Exit, Failure> {
    is_alive.then_some(Exit::Done).ok_or_else(|| Failure {
        exit: Exit::Problems,
        message: format!("lease {id} is not alive; `quorate lease show` lists the leases that are"),
    })
}

async fn show(client: &LockClient<'_>, shard: &ShardKey, output: Output) -> Result<Exit, Failure> {
    let mut from = 0;
    loop {
        let page = client.locks.leases(shard, from, PAGE_LEASES_MAX as u32, client.read_options());
        let page = client.read(page).await?;
        let Some(last) = page.last() else { return Ok(Exit::Done) };
        from = last.id.saturating_add(1);
        let now = Now::read(client, shard).await;
        for lease @ LeaseInfo { id, ttl_ms, expires, metadata, claims, .. } in &page {
            let json = || {
                let own =
                    json!({ "expires_ms": expires.as_ms(), "left_ms": now.ms_until(*expires) });
                json_with(quorate_http::json::Lease::from(lease.clone()), own)
            };
            print_as(output, json, || {
                let (ttl, expires, metadata) =
                    (duration(*ttl_ms), now.until(*expires), escaped(metadata));
                format!("{id}\tTTL {ttl}\texpires {expires}\tclaims: {claims}\t{metadata}")
            })?;
        }
    }
}
