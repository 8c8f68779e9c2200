//! `quorate etcd-import`: copies a running etcd into a key space.

use std::mem::discriminant;
use std::time::{Duration, Instant};

use quorate::Kv;
use quorate_etcd_gateway::import::{
    self, ImportError, Imported, Importer, Progress, SourceOptions,
};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::running::etcd_args::EtcdImportArgs;
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_dated;

/// The shortest time between two lines of progress in one phase.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &EtcdImportArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let mut source = SourceOptions::default();
    source.url = arguments.source.clone().unwrap_or_default();
    source.authority_file.clone_from(&arguments.cacert);
    source.identity_files = arguments.cert.clone().zip(arguments.key.clone());
    if let Some(name) = &arguments.user {
        let missing = |_| Failure::usage("--user needs the password in ETCDCTL_PASSWORD");
        source.user = Some((name.clone(), std::env::var("ETCDCTL_PASSWORD").map_err(missing)?));
    }
    let target = spec.open_existing().await?;
    let done = execute(source, target.kv().clone(), arguments, within.time(), output).await;
    let failure = |error| match error {
        ImportError::Url | ImportError::File { .. } => Failure::usage(error),
        error => Failure::service(error),
    };
    target.close(done.map(|()| Exit::Done).map_err(failure)).await
}

async fn execute(
    source: SourceOptions,
    kv: Kv,
    arguments: &EtcdImportArgs,
    within: Duration,
    output: Output,
) -> Result<(), ImportError> {
    let shard = &arguments.namespace;
    if arguments.abort {
        import::abort(kv, shard.clone(), within).await?;
        print_done(
            output,
            || json!({ "namespace": shard.as_str() }),
            || format!("the key space in {shard} is empty"),
        );
        return Ok(());
    }
    let importer = Importer::begin(source, kv, shard.clone(), within, reporter()).await?;
    if !arguments.finish {
        match importer.follow().await? {}
    }
    let Imported { revision, keys, leases, .. } = importer.finish().await?;
    print_done(
        output,
        || json!({ "namespace": shard.as_str(), "revision": revision, "keys": keys, "leases": leases }),
        || {
            format!(
                "{shard} equals the source, and serves from revision {revision} (keys: {keys}, \
                 leases: {leases}); stop the source, and start the clients"
            )
        },
    );
    Ok(())
}

fn reporter() -> impl FnMut(Progress) {
    let (mut phase, mut shown, mut shown_at) = (None, String::new(), Instant::now());
    move |progress| {
        let line = match progress {
            Progress::Copying { done, keys } => format!("copying: {done} of {keys} keys\n"),
            Progress::Comparing { done, keys } => format!("comparing: {done} of {keys} keys\n"),
            Progress::Following { revision } => format!(
                "following at revision {revision}; stop the writers, and run this with --finish\n"
            ),
        };
        let is_new_phase = phase.replace(discriminant(&progress)) != phase;
        if is_new_phase || line != shown && shown_at.elapsed() >= REPORT_INTERVAL {
            eprint_dated(&line);
            (shown, shown_at) = (line, Instant::now());
        }
    }
}
