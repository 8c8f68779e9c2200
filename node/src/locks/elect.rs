//! `quorate elect`: runs a command as the leader of an election, or observes the leader.

use quorate::lock::{Leader, Lease, LockOptions};
use quorate_http::json::Observed;
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::read_failure;
use crate::locks::hold::Hold;
use crate::locks::lock_args::{ClaimArgs, ElectArgs};
use crate::locks::lock_client::{LockClient, describe_process, failure};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::process::signals::{Signals, Stop};
use crate::terminal::output::{escaped, print_as};

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &ElectArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    LockClient::with(spec, within, !arguments.observe, async |client| {
        if !arguments.observe {
            return campaign(client, arguments).await;
        }
        let mut signals = Signals::terminating().map_err(Failure::service)?;
        let observed = signals.interrupt(observe(client, &arguments.claim, output)).await;
        Ok(observed.map_err(Stop::Signalled)??)
    })
    .await
}

async fn campaign(client: &LockClient<'_>, arguments: &ElectArgs) -> Result<Exit, Stop> {
    let ElectArgs { claim, value, command, .. } = arguments;
    let value = value.clone().unwrap_or_else(|| describe_process(command));
    let work = async |options: LockOptions, lease: Option<&Lease>| {
        let election = match lease {
            Some(lease) => lease.election(&claim.name),
            None => client.locks.election(&claim.shard, &claim.name),
        };
        let ttl = options.ttl;
        let elected = async {
            let guard = election.campaign(&value, options).await;
            guard.map(Hold::Leadership).map_err(|error| failure(client.target.kv(), error))
        };
        client.run_under(elected, ttl, command).await
    };
    client.claim(claim, work).await
}

/// Prints the leader after each change, until an error occurs.
async fn observe(
    client: &LockClient<'_>,
    ClaimArgs { shard, name, .. }: &ClaimArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let mut observer = client.locks.election(shard, name).observe();
    loop {
        let leader = observer.next().await;
        let leader = leader.map_err(|error| read_failure(client.target.kv(), error))?;
        let text = || match &leader {
            Some(Leader { holder, token, value, .. }) => {
                format!("{token}\t{}\t{}", escaped(value), escaped(holder))
            }
            None => "no leader".into(),
        };
        print_as(output, || json!(Observed::from(leader.clone())), text)?;
    }
}
