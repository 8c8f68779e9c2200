//! Running nodes lose their checkpoints, and an operator follows their advice.

use quorate_replicator::{NodeId, Remedy};
use quorate_storage::Disk as _;

use crate::simulation::Driver;
use crate::violation::{Checked, violation};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, PATIENCE};

/// Deletes a checkpoint of some nodes, which their logs cannot replace. Returns whether enough
/// copies were left, so that the run can go on.
pub(super) async fn lose(cluster: &mut Cluster<'_>) -> Checked<bool> {
    let (size, mut victims) = (cluster.ids.len(), cluster.ids.clone());
    cluster.rng.shuffle(&mut victims);
    victims.truncate(if cluster.rng.bool() { 1 } else { cluster.rng.usize(1..=size) });
    // A short log is trimmed only up to the checkpoint at which its node has started.
    checkpoint_all(cluster).await?;
    cluster.start_all(Program::Usual).await?;
    checkpoint_all(cluster).await?;
    cluster.is_idle = true;
    cluster.run_for(4000).await?;
    if victims.iter().any(|id| cluster.status(*id).log_first <= 1) {
        cluster.is_idle = false;
        return Ok(true);
    }
    cluster.log(&format!("{victims:?} lose their checkpoints"));
    for id in &victims {
        let (disk, path) = (&cluster.hosts.disks[id], format!("checkpoint/{}.redb", cluster.group));
        disk.remove(&path).and_then(|()| disk.sync_dir("checkpoint")).expect("the file exists");
    }
    cluster.damaged.extend(&victims);
    let liars = if cluster.hosts.driver == Driver::Quorum { size / 3 } else { 0 };
    let (case, remedy) = match victims.len() {
        lost if lost <= cluster.failures_tolerated() => ("nodes that open again", None),
        lost if size - lost > liars => ("advised restarts", Some(Remedy::Restart)),
        _ => ("states only in memory", Some(Remedy::Export)),
    };
    cluster.record(case);
    await_advice(cluster, &victims, remedy).await?;
    if remedy == Some(Remedy::Export) {
        return cluster.serves("damaged checkpoints stop the cluster").await.map(|()| false);
    }
    restart(cluster, &victims).await.map(|()| true)
}

async fn checkpoint_all(cluster: &mut Cluster<'_>) -> Checked {
    cluster.check_ledgers().await?;
    for node in cluster.running.values() {
        node.backend
            .admin()
            .checkpoint(PATIENCE)
            .await
            .or_else(|error| violation(error.to_string()))?;
    }
    Ok(())
}

/// Without a `remedy`, the nodes must ask to be opened again. With one, they must never do so.
async fn await_advice(
    cluster: &mut Cluster<'_>,
    victims: &[NodeId],
    remedy: Option<Remedy>,
) -> Checked {
    let advise = |it: &Cluster<'_>| {
        let mut all = victims.iter().map(|id| it.running[id].backend.admin().metrics().damage);
        all.all(|it| (it.remedy, it.needs_restart) == (remedy, remedy.is_none()))
    };
    cluster.until(&format!("the nodes never advise {remedy:?}"), advise).await.or_else(
        |failure| {
            let all = Vec::from_iter(
                cluster.running.values().map(|it| it.backend.admin().metrics().damage),
            );
            violation(format!("{}; {all:?}", failure.what))
        },
    )?;
    for _ in 0..if remedy.is_some() { 15 } else { 0 } {
        cluster.run_for(500).await?;
        if cluster.running.values().any(|it| it.backend.admin().metrics().damage.needs_restart) {
            return violation("a node would give up a state that its cluster needs");
        }
    }
    Ok(())
}

async fn restart(cluster: &mut Cluster<'_>, victims: &[NodeId]) -> Checked {
    cluster.draw_load();
    // While these are down, a write stays undecided although the victims have voted for it.
    let intact = cluster.ids.iter().copied().filter(|id| !victims.contains(id));
    let count = if cluster.rng.bool() { cluster.failures_tolerated() + 1 } else { 0 };
    let down = Vec::from_iter(intact.take(count));
    for id in &down {
        cluster.crash(*id).await;
        cluster.run_for(500).await?;
    }
    for id in victims.iter().chain(&down) {
        cluster.begin_write().await;
        cluster.start(*id, Program::Usual).await?;
    }
    // A further power cut can interrupt the install of the snapshot.
    if cluster.rng.bool() {
        let (id, operations) = (victims[0], cluster.rng.u64(..150));
        cluster.doomed = Some(id);
        cluster.hosts.disks[&id].cut_at(cluster.hosts.disks[&id].ops() + operations);
        cluster.run_for(4000).await?;
        cluster.start(id, Program::Usual).await?;
        cluster.doomed = None;
    }
    cluster.until_ready().await?;
    cluster.is_idle = false;
    cluster.check_ledgers().await
}
