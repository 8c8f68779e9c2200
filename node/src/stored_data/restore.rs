//! `quorate restore`: creates a data directory from a backup.

use std::sync::Arc;
use std::time::SystemTime;

use quorate::plugin::Tolerance;
use quorate::{Config, builtin};
use quorate_backup::{Repository, RestoreOptions, RestorePoint, Restored};
use quorate_storage::shell_word;
use serde_json::{Value, json};

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::setup::cluster::revoked;
use crate::stored_data::backup::arguments::RestoreArgs;
use crate::stored_data::backup::{failure, group_json, groups_text, time};
use crate::stored_data::jump;
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_line;
use crate::{plug_ins, program};

/// Restores the selected backup into the data directory of `config`, and warns about revoked keys
/// that the older data makes valid again. `machine` is the program's state machine.
pub(crate) async fn run(
    config: Config,
    machine: &Machine,
    arguments: &RestoreArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let RestoreArgs { url, id, at, keep_identity, revoked, accept_other_outcomes, jump } =
        arguments;
    // A restore makes all revisions jump ahead, so that none repeats a revision that clients saw
    // after the backup. `clock` determines how far.
    let (machine, clock) = jump.machine(machine)?;
    // Read the list of revoked keys first, so that a bad file fails before anything is written.
    let read = |file: &std::path::Path| {
        revoked::parse(file, &std::fs::read_to_string(file).map_err(|it| Failure::file(file, &it))?)
    };
    let revoked = revoked.as_deref().map(read).transpose()?;
    let mut options = RestoreOptions::default();
    options.point =
        id.map(RestorePoint::Backup).or_else(|| at.map(RestorePoint::Moment)).unwrap_or_default();
    options.keep_identity = *keep_identity;
    options.accept_other_outcomes.clone_from(accept_other_outcomes);
    options.drivers = plug_ins::drivers().clone();
    let repository = Repository::open(url).map_err(failure)?;
    // Find out which state machine wrote the backup. Ignore errors here, because the restore itself
    // reports a missing or unreadable backup.
    let sample = async {
        let id = match id {
            Some(id) => *id,
            None => repository.newest().await?,
        };
        repository.describe(id).await
    };
    let name = sample.await.map(|backup| backup.head.machine).unwrap_or_default();
    options.machine = Some(Arc::new(machine.for_data_of(&name).offline(&config)));
    let restored = repository.restore(&config, &options).await.map_err(failure)?;
    if let Some(policy) = &revoked {
        builtin::store_revocations(&config, policy).await.map_err(Failure::data)?;
    }
    jump::explain(&clock);
    // The cluster keeps its id, so old certificates still work, but later revocations are lost.
    if *keep_identity {
        let place = if revoked.is_some() { " on other nodes" } else { "" };
        eprint_line(&format!(
            "warning: keys that were revoked after this backup are valid \
             again{place}; before you start other nodes, run `quorate certs revoke --again \
             --authority DIR`, and check the access rules\n"
        ));
    }
    // Under a driver that tolerates malicious nodes, clients sign their calls, and their public
    // keys are part of the restored data.
    if plug_ins::tolerance(&restored.backup.head.driver) == Some(Tolerance::Lies) {
        eprint_line(
            "warning: signing keys that were replaced after this backup are valid again; before \
             you admit clients, repeat each `quorate access key NAME KEY`\n",
        );
    }
    print_done(output, || as_json(&restored), || as_text(&config, &restored, *at));
    Ok(Exit::Done)
}

fn as_json(Restored { backup, directory, .. }: &Restored) -> Value {
    let groups = directory.groups.iter().map(|group| group_json(group.position, &group.history));
    json!({
        "backup": backup.id.to_string(),
        "cluster": directory.cluster.to_string(),
        "node": directory.node.number(),
        "driver": directory.driver,
        "groups": groups.collect::<Vec<_>>(),
    })
}

fn as_text(config: &Config, restored: &Restored, at: Option<SystemTime>) -> String {
    let Restored { backup, directory, .. } = restored;
    let log = at.map(|at| format!(", and the log up to {}", time(at))).unwrap_or_default();
    let (groups, added) = (backup.head.home_groups(), backup.head.added_groups);
    let settings = match (groups, added) {
        (1, 0) => String::new(),
        _ => format!(" with shard.groups = {groups} and shard.added_groups = {added}"),
    };
    let next = match config.transport.kind.as_str() {
        "none" if plug_ins::tolerance(&config.driver.kind) == Some(Tolerance::Lies) => format!(
            "use it as a single node{settings}; to grow a cluster, restore without --driver"
        ),
        "none" => format!(
            "use it as a single node{settings}, or grow a cluster: {} init-cluster --from {} \
             --founders HOST:PORT,.. --like OLD/node/node.toml",
            program::name(),
            shell_word(&config.node.data_dir),
        ),
        _ if config.cluster.has_secret() => {
            "start the node, and then the others, each with an empty directory".into()
        }
        _ => "start the node, and add the others, each with an empty directory".into(),
    };
    format!(
        "restored     backup {} of {}{log}\n\
         to           {}: {} of cluster {}, driver {}\n\
         {}\n\
         next         {next}",
        backup.id,
        time(backup.time),
        config.node.data_dir.display(),
        directory.node,
        directory.cluster,
        directory.driver,
        groups_text(directory.groups.iter().map(|group| (group.position, &group.history))),
    )
}
