//! Announces the types of a node, and activates each once all members have announced it.
//!
//! To *announce* a type, a node writes to the group's log which version and commands its program
//! has. It then announces the type's *shape*: its command schema and default value. A group accepts
//! a version's commands only after its *activation*, so every member can apply them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_replicator::support::Backoff;
use quorate_replicator::{
    BackendExt as _, Consistency, Error, ErrorKind, GroupStatus, NodeId, ShardKey,
};
use quorate_shard::Kv;
use quorate_shard::state::{TypeStatus, wire};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::state::legacy;
use crate::state::types::Types;

/// The longest pause is well below the timeout of a command, which may wait for the activation.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_secs(1));

/// Members that start together need this long at most, which is no problem yet.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The number of groups that are handled at the same time.
const GROUPS_AT_ONCE: usize = 64;

/// The task of a node, which ends when all groups use its types, or when this is dropped.
#[derive(Debug)]
pub struct Activator {
    task: JoinHandle<()>,
    /// Whether the task has done all that it can without waiting.
    has_paused: watch::Receiver<bool>,
}

impl Activator {
    /// Starts the task. It passes what it waits for to `report`, and `None` when it is done.
    pub fn start(kv: Kv, report: impl Fn(Option<String>) + Send + 'static) -> Self {
        let (paused, has_paused) = watch::channel(false);
        Self { task: tokio::spawn(run(Types::new(kv), paused, report)), has_paused }
    }

    /// Waits until the types are active, or until this node can do nothing more to activate them.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the task goes on.
    pub async fn settled(&self) {
        // This fails if the task has ended.
        let _ = self.has_paused.clone().wait_for(|it| *it).await;
    }

    /// Ends the task.
    pub fn stop(&self) {
        self.task.abort();
    }
}

impl Drop for Activator {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(types: Types, paused: watch::Sender<bool>, report: impl Fn(Option<String>)) {
    let backend = types.kv.session().backend();
    let mut pending = backend.shard_of_each_group();
    let (began, mut backoff, mut reported) = (Instant::now(), BACKOFF, None);
    let mut held_back = BTreeSet::new();
    while !pending.is_empty() {
        let (status, mut problem, mut has_announced) = (backend.status(), None, false);
        for shards in std::mem::take(&mut pending).chunks(GROUPS_AT_ONCE) {
            let settled = shards.iter().map(async |shard| {
                let group = status.groups.get(backend.group(shard).number() as usize);
                let progress = match group.filter(|group| group.has_joined()) {
                    Some(group) if held_back.contains(shard) && is_old_copy(group) => {
                        Ok(ActivationProgress::HeldBack)
                    }
                    Some(group) => settle(&types, status.node, group, shard).await,
                    // The node reports that by itself.
                    None => Ok(ActivationProgress::Waiting),
                };
                (shard.clone(), progress)
            });
            for (shard, progress) in join_all(settled).await {
                match progress {
                    Ok(ActivationProgress::Done) => continue,
                    Ok(ActivationProgress::Announced) => (backoff, has_announced) = (BACKOFF, true),
                    Ok(ActivationProgress::HeldBack) => drop(held_back.insert(shard.clone())),
                    progress => problem = problem.or_else(|| progress.err()),
                }
                pending.push(shard);
            }
        }
        let problem = problem.filter(|_| began.elapsed() >= GRACE_PERIOD).map(|it| it.to_string());
        if problem != reported {
            problem.iter().for_each(|problem| tracing::warn!("{problem}"));
            report(problem.clone());
            reported = problem;
        }
        paused.send_modify(|it| *it |= !has_announced);
        if !pending.is_empty() {
            sleep(backoff.pause()).await;
        }
    }
}

/// How far one group has come in activating this node's types.
enum ActivationProgress {
    /// The group uses all types of this program.
    Done,
    /// This node has just written an announcement, so the next step can follow soon.
    Announced,
    /// This node must wait, for its own membership or for the announcements of other members.
    Waiting,
    /// The announcement is postponed, because it would upgrade old data to protocol version 6. The
    /// types are usable without it.
    HeldBack,
}

/// Returns whether the group has a single node, and data from before protocol version 6.
///
/// An announcement is a write, and would upgrade that data. The operator may only want to read it.
fn is_old_copy(group: &GroupStatus) -> bool {
    group.members.len() + group.learners.len() == 1 && legacy::awaits_rise(group)
}

/// Takes the next step towards letting one group use the replicated types of this program.
///
/// Each member first *announces* its types in the log: their versions and commands, and then their
/// *shapes* (command schema and default value). Once all members have announced the same, the type
/// is *activated*, and the group accepts its new commands.
///
/// `node` is this node, and `shard` is any namespace that routes requests to `group`. Fails if a
/// request fails, or if a new version cannot be used because some members have not announced it.
async fn settle(
    types: &Types,
    node: NodeId,
    group: &GroupStatus,
    shard: &ShardKey,
) -> Result<ActivationProgress, Error> {
    let peers = group.peers.iter().map(|peer| peer.node);
    let members: BTreeSet<_> =
        group.members.iter().chain(&group.learners).copied().chain(peers).collect();
    if !members.contains(&node) {
        // An announcement lists the members, and erases the announcements of all other nodes. Two
        // nodes that are not validators yet would thus keep erasing each other's announcements.
        return Ok(ActivationProgress::Waiting);
    }
    // Make two passes. The first reads local state, because this function is polled, and repeated
    // linearizable reads would keep an idle group busy. If that pass finds nothing to do, the
    // second confirms it with a linearizable read. That catches an announcement by this node's
    // previous program that is in the log, but not applied yet.
    //
    // A single node skips the local read. It may still be replaying its log, and must not mistake
    // its state for an empty one.
    let levels = [Consistency::Local, Consistency::Linearizable];
    for consistency in levels.into_iter().skip((members.len() == 1).into()) {
        let options = types.read_options().consistency(consistency);
        // The status of each type that this node's program has.
        let own = types.kv.types(shard, options).await.map_err(|it| failed(it.into()))?;
        // An announcement is a write, and would upgrade the data format of a single node with old
        // data. Hold it back if the types work without it. Use a fresh status for this check, since
        // the node may have replayed more of its log by now.
        let replayed = types.kv.session().backend().group_status(group.group);
        if replayed.as_ref().is_some_and(is_old_copy) && own.iter().all(is_usable) {
            return Ok(ActivationProgress::HeldBack);
        }
        // Write the first missing announcement: the versions and commands, or else the shapes. The
        // result says whether anything was written.
        let announce = async {
            if !own.iter().all(|status| status.is_announced_by(node)) {
                let body = wire::announcement(node, members.iter().copied().collect(), &own);
                return types.write(shard, wire::ANNOUNCE, &body).await.map(|()| true);
            }
            if own.iter().all(|status| status.is_shape_announced_by(node)) {
                return Ok(false);
            }
            let body = wire::shape_announcement(node, &own);
            types.write(shard, wire::ANNOUNCE_SHAPES, &body).await.map(|()| true)
        };
        // Under the driver `quorum` with access rules, a node cannot sign writes, so an operator
        // activates the types. A denial is therefore no error if the types are already active.
        let unless_denied = |error: Error| match error.kind() {
            ErrorKind::Denied if own.iter().all(is_current) => Ok(ActivationProgress::Done),
            _ => Err(failed(error)),
        };
        match announce.await {
            Ok(true) => return Ok(ActivationProgress::Announced),
            Ok(false) => {}
            Err(error) => return unless_denied(error),
        }
        // Activate each type whose shape all members have announced. Waiting for a member is an
        // error only if the group cannot run this program's version and commands meanwhile.
        let mut waiting = None;
        for status in own.iter().filter(|it| !it.is_defined()) {
            let missing = members.iter().filter(|member| !status.is_shape_announced_by(**member));
            let missing: Vec<_> = missing.map(ToString::to_string).collect();
            if missing.is_empty() {
                let definition = wire::definition_of(status);
                if let Err(error) = types.write(shard, wire::DEFINE, &definition).await {
                    return unless_denied(error);
                }
            } else if status.is_current {
                waiting = waiting.or(Some(Ok(ActivationProgress::Waiting)));
            } else {
                let problem = format!(
                    "version {} of type `{}` and its new commands wait for {} to run this program",
                    status.program_version,
                    status.name,
                    missing.join(", ")
                );
                waiting = Some(Err(Error::new(ErrorKind::Unavailable, problem)));
            }
        }
        if let Some(waiting) = waiting {
            return waiting;
        }
    }
    Ok(ActivationProgress::Done)
}

/// Returns whether the group already accepts this program's commands of a type, with no further
/// activation.
const fn is_usable(status: &TypeStatus) -> bool {
    // Version 1 of an application's database needs no activation.
    status.is_current || status.is_database && status.program_version == 1
}

const fn is_current(status: &TypeStatus) -> bool {
    status.is_current
}

fn failed(error: Error) -> Error {
    Error::new(error.kind(), format!("the node cannot announce or activate its types: {error}"))
}
