//! `quorate backup`: makes, lists, verifies and prunes backups.

pub(crate) mod arguments;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use indicatif::HumanBytes;
use quorate::{Config, Consistency, GroupId, Position};
use quorate_backup::{
    BackupError, BackupId, BackupInfo, BackupOptions, Created, Repository, RestoreOptions,
    RestorePoint, StoreError,
};
use serde_json::{Value, json};

use self::arguments::{BackupArgs, BackupCommand};
use crate::cli::{Global, Output};
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::nodes::{open, stored};
use crate::process::signals::Signals;
use crate::terminal::output::{print_as, print_done};
use crate::terminal::stderr::eprint_line;

/// Maximum number of groups listed in text output.
const GROUPS_LISTED_MAX: usize = 8;

pub(crate) async fn run(global: &Global, arguments: &BackupArgs) -> Result<Exit, Failure> {
    let open = |url| Repository::open(url).map_err(failure);
    let output = global.output;
    match &arguments.command {
        Some(BackupCommand::List { url }) => list(&open(url)?, output).await,
        Some(BackupCommand::Verify { url, id }) => {
            verify(&open(url)?, *id, &global.machine, output).await
        }
        Some(BackupCommand::Prune { url, keep, keep_for }) => {
            prune(&open(url)?, *keep, keep_for.unwrap_or_default(), output).await
        }
        None => {
            let url = arguments.url.as_ref().expect("clap requires a URL or a subcommand");
            create(&open(url)?, global, arguments).await
        }
    }
}

async fn create(
    repository: &Repository,
    global: &Global,
    arguments: &BackupArgs,
) -> Result<Exit, Failure> {
    let mut options = BackupOptions::default();
    options.full = arguments.full;
    let within = Within::new(global.within);
    options.within = within.time();
    if arguments.local {
        options.consistency = Consistency::Local;
    }
    let spec = match TargetSpec::of(global)? {
        TargetSpec::Local(..) if arguments.local => {
            return Err(Failure::usage("--local needs a running node; pass --connect"));
        }
        TargetSpec::Local(config, machine) => {
            TargetSpec::Local(Box::new(stored::complete(&config)?), machine)
        }
        remote @ TargetSpec::Remote(_) => remote,
    };
    let target = within.apply_to(spec).open_any_existing().await?;
    let node = target.replicator();
    let created = until_signal(repository, repository.backup(&*node, &options)).await;
    target.close(created.map(|created| report(&created, global.output))).await
}

fn report(Created { backup, written_bytes, continues, .. }: &Created, output: Output) -> Exit {
    let json = || {
        let mut document = as_json(backup, *continues);
        document["written_bytes"] = json!(written_bytes);
        document
    };
    let text = || {
        let gap = match continues {
            Some(false) => {
                "\nlog          has a gap, so no moment since the previous backup can \
                            be restored; see retain.age"
            }
            Some(true) | None => "",
        };
        format!("{}\nwritten      {}{gap}", as_text(backup), HumanBytes(*written_bytes))
    };
    print_done(output, json, text);
    Exit::Done
}

async fn list(repository: &Repository, output: Output) -> Result<Exit, Failure> {
    let (mut previous, mut exit) = (None, Exit::Done);
    let ids = repository.list().await.map_err(failure)?;
    if ids.is_empty() {
        eprint_line("no complete backup at this location\n");
    }
    for id in ids {
        let backup = match repository.describe(id).await {
            Ok(backup) => backup,
            Err(error @ BackupError::Corrupt { .. }) => {
                eprint_line(&format!("{error}\n"));
                (previous, exit) = (None, Exit::Problems);
                continue;
            }
            Err(error) => return Err(failure(error)),
        };
        let continues = previous.as_ref().map(|previous| backup.continues(previous));
        let log = match continues {
            Some(true) => "  with the log since the previous one",
            Some(false) | None => "",
        };
        let (time, size) = (time(backup.time), HumanBytes(backup.bytes).to_string());
        let (node, timeline) = (backup.head.node, backup.timeline.id);
        let text = || format!("{id}  {time}  {node}  {size:>11}  timeline {timeline}{log}");
        print_as(output, || as_json(&backup, continues), text)?;
        previous = Some(backup);
    }
    Ok(exit)
}

async fn verify(
    repository: &Repository,
    id: Option<BackupId>,
    machine: &Machine,
    output: Output,
) -> Result<Exit, Failure> {
    let id = match id {
        Some(id) => id,
        None => repository.newest().await.map_err(failure)?,
    };
    let backup = repository.verify(id).await.map_err(failure)?;
    let restored = if try_restore(repository, id, machine).await? {
        "\nthis program can restore it"
    } else {
        ""
    };
    let text = || format!("the backup is intact\n{}{restored}", as_text(&backup));
    print_as(output, || as_json(&backup, None), text)?;
    Ok(Exit::Done)
}

/// Restores a backup into a temporary directory, if the program has types or a database. Checksums
/// alone cannot show that this program can decode the data.
async fn try_restore(
    repository: &Repository,
    id: BackupId,
    machine: &Machine,
) -> Result<bool, Failure> {
    if machine.offline(&Config::in_memory())(GroupId::new(0)).application().is_none() {
        return Ok(false);
    }
    let scratch = tempfile::tempdir().map_err(|error| Failure::data(format!("TMPDIR: {error}")))?;
    let config = Config::in_dir(scratch.path().join("data"));
    let mut options = RestoreOptions::default();
    options.point = RestorePoint::Backup(id);
    options.machine = Some(Arc::new(machine.offline(&config)));
    until_signal(repository, repository.restore(&config, &options)).await.map(|_| true)
}

async fn prune(
    repository: &Repository,
    keep: NonZeroU32,
    keep_for: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    // A mistyped path would otherwise be created, and reported as pruned.
    repository.newest().await.map_err(failure)?;
    let pruned = until_signal(repository, repository.prune(keep, keep_for)).await?;
    let removed: Vec<_> = pruned.removed.iter().map(ToString::to_string).collect();
    let (kept, freed) = (pruned.kept, pruned.freed_bytes);
    print_done(
        output,
        || json!({ "removed": removed, "kept": kept, "freed_bytes": freed }),
        || format!("backups: {} removed, {kept} kept; {} freed", removed.len(), HumanBytes(freed)),
    );
    Ok(Exit::Done)
}

/// Runs an operation that holds a lease, and deletes the lease if a signal cancels it.
async fn until_signal<T>(
    repository: &Repository,
    operation: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, Failure> {
    let mut signals = Signals::terminating().map_err(Failure::service)?;
    if let Ok(done) = signals.interrupt(operation).await {
        return done.map_err(failure);
    }
    let _ = tokio::time::timeout(Duration::from_secs(5), repository.release()).await;
    Err(Failure::service("interrupted; the complete backups are intact"))
}

fn as_json(backup: &BackupInfo, continues: Option<bool>) -> Value {
    let head = &backup.head;
    let groups = head.groups.iter().map(|group| group_json(group.position, &group.history));
    json!({
        "id": backup.id.to_string(),
        "time": time(backup.time),
        "cluster": head.cluster.to_string(),
        "timeline": backup.timeline.id.to_string(),
        "parent_timeline": backup.timeline.parent.map(|parent| parent.to_string()),
        "node": head.node.number(),
        "driver": head.driver,
        "bytes": backup.bytes,
        "continues": continues,
        "groups": groups.collect::<Vec<_>>(),
    })
}

fn as_text(backup: &BackupInfo) -> String {
    let head = &backup.head;
    format!(
        "backup       {}\n\
         time         {}\n\
         from         {} of cluster {}, driver {}\n\
         timeline     {}\n\
         {}\n\
         size         {}",
        backup.id,
        time(backup.time),
        head.node,
        head.cluster,
        head.driver.escape_debug(),
        backup.timeline,
        groups_text(head.groups.iter().map(|group| (group.position, &group.history))),
        HumanBytes(backup.bytes)
    )
}

pub(crate) fn group_json(position: Position, history: &[u8; 32]) -> Value {
    let Position { group, epoch, index, .. } = position;
    json!({ "group": group.number(), "epoch": epoch, "index": index, "history": HEXLOWER.encode(history) })
}

/// Lists the first groups with their index and history hash, and counts the rest.
pub(crate) fn groups_text<'a>(
    groups: impl ExactSizeIterator<Item = (Position, &'a [u8; 32])>,
) -> String {
    let more = groups.len().saturating_sub(GROUPS_LISTED_MAX);
    let line = |(position, history): (Position, &[u8; 32])| {
        let group = position.group.to_string();
        format!("{group:<12} index {}, history {}", position.index, HEXLOWER.encode(history))
    };
    let mut lines: Vec<_> = groups.take(GROUPS_LISTED_MAX).map(line).collect();
    lines.extend((more > 0).then(|| format!("             and {more} more groups")));
    lines.join("\n")
}

pub(crate) fn time(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

/// Maps an error to its exit code.
pub(crate) fn failure(error: BackupError) -> Failure {
    let exit = match error {
        BackupError::Restore(error) => return open::failure(error),
        BackupError::Source(error) => return Failure::service(error),
        BackupError::Corrupt { .. } => Exit::Problems,
        BackupError::Refused { .. } | BackupError::Store(StoreError::Location { .. }) => {
            Exit::Usage
        }
        _ => Exit::Service,
    };
    Failure { exit, message: error.to_string() }
}
