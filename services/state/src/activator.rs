//! Announces the types of a node, and activates each once all members have announced it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_replicator::{
    Backoff, Consistency, Error, ErrorKind, GroupStatus, NodeId, ReplicatorExt as _, ShardKey,
    join_unordered,
};
use quorate_shard::Kv;
use quorate_shard::state::{TypeStatus, wire};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::types::Types;

/// The longest pause is well below the timeout of a command, which may wait for the activation.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_secs(1));

/// Members that start together need this long at most, which is no problem yet.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The number of groups that are handled at the same time.
const GROUPS_AT_ONCE: usize = 64;

/// The task of a node, which ends when all groups use its types, or when this is dropped.
#[derive(Debug)]
pub struct Activator(JoinHandle<()>);

impl Activator {
    /// Starts the task. It passes what it waits for to `report`, and `None` when it is done.
    pub fn start(kv: Kv, report: impl Fn(Option<String>) + Send + 'static) -> Self {
        Self(tokio::spawn(run(Types::new(kv), report)))
    }

    /// Ends the task.
    pub fn stop(&self) {
        self.0.abort();
    }
}

impl Drop for Activator {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(types: Types, report: impl Fn(Option<String>)) {
    let replicator = types.kv.session().replicator();
    let mut pending = replicator.shard_of_each_group();
    let (began, mut backoff, mut reported) = (Instant::now(), BACKOFF, None);
    while !pending.is_empty() {
        let (status, mut problem) = (replicator.status(), None);
        for shards in std::mem::take(&mut pending).chunks(GROUPS_AT_ONCE) {
            let settled = shards.iter().map(async |shard| {
                let group = status.groups.get(replicator.group(shard).number() as usize);
                match group.filter(|group| group.has_joined()) {
                    Some(group) => settle(&types, status.node, group, shard).await.err().map(Some),
                    // The node reports that by itself.
                    None => Some(None),
                }
                .map(|error| (shard.clone(), error))
            });
            for (shard, error) in join_unordered(settled.collect()).await.into_iter().flatten() {
                pending.push(shard);
                problem = problem.or(error);
            }
        }
        let problem = problem.filter(|_| began.elapsed() >= GRACE_PERIOD).map(|it| it.to_string());
        if problem != reported {
            problem.iter().for_each(|problem| tracing::warn!("{problem}"));
            report(problem.clone());
            reported = problem;
        }
        if !pending.is_empty() {
            sleep(backoff.pause()).await;
        }
    }
}

/// Takes the next steps in one group. Succeeds once nothing is left to do.
async fn settle(
    types: &Types,
    node: NodeId,
    group: &GroupStatus,
    shard: &ShardKey,
) -> Result<(), Error> {
    let peers = group.peers.iter().map(|peer| peer.node);
    let members: BTreeSet<_> =
        group.members.iter().chain(&group.learners).copied().chain(peers).collect();
    // Waiting needs no barrier, which would keep idle groups awake. The end needs one, because this
    // node may have announced another program since the state that it has.
    for consistency in [Consistency::Local, Consistency::Linearizable] {
        let options = types.read_options().consistency(consistency);
        let mut own = types.kv.types(shard, options).await.map_err(|it| failed(it.into()))?;
        if !own.iter().all(|status| status.is_announced_by(node)) {
            let body = wire::announcement(node, members.iter().copied().collect(), &own);
            match types.write(shard, wire::ANNOUNCE, &body).await {
                // Validators with access rules cannot write, so an operator has activated it.
                Err(error) if error.kind() == ErrorKind::Denied && own.iter().all(is_current) => {}
                announced => announced.map_err(failed)?,
            }
            own = types.kv.types(shard, options).await.map_err(|it| failed(it.into()))?;
        }
        let mut waiting = None;
        for status in own.iter().filter(|status| !status.is_current) {
            let missing = members.iter().filter(|member| !status.is_announced_by(**member));
            let missing: Vec<_> = missing.map(ToString::to_string).collect();
            if missing.is_empty() {
                let body = wire::activation_of(status);
                types.write(shard, wire::ACTIVATE, &body).await.map_err(failed)?;
            } else {
                waiting = Some(format!(
                    "version {} of type `{}` and its new commands wait for {} to run this program",
                    status.program_version,
                    status.name,
                    missing.join(", ")
                ));
            }
        }
        if let Some(waiting) = waiting {
            return Err(Error::new(ErrorKind::Unavailable, waiting));
        }
    }
    Ok(())
}

const fn is_current(status: &TypeStatus) -> bool {
    status.is_current
}

fn failed(error: Error) -> Error {
    Error::new(error.kind(), format!("the node cannot announce or activate its types: {error}"))
}
