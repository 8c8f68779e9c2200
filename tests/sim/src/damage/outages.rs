//! Reads fail for a while, although no file is damaged.

use crate::violation::{Checked, violation};
use crate::whole_nodes::Cluster;
use crate::whole_nodes::ledger::Program;

/// Fails reads of a running node, and then of its start. The node must keep all its files.
pub(super) async fn interrupt_reads(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("passing read errors");
    let id = cluster.any_running();
    let scrubs = |it: &Cluster<'_>| it.running[&id].backend.admin().metrics().damage.scrubs;
    let (first, before) = (cluster.rng.u64(..60), scrubs(cluster));
    cluster.hosts.disks[&id].interrupt_reads(first..first + (1 << cluster.rng.u32(..7)));
    cluster.until("the scrub never ends", |it| scrubs(it) > before).await?;
    cluster.check_findings()?;

    cluster.crash(id).await;
    let first = cluster.rng.u64(..10);
    cluster.hosts.disks[&id].interrupt_reads(first..first + (1 << cluster.rng.u32(..12)));
    let started = cluster.try_start(id, Program::Usual).await;
    cluster.hosts.disks[&id].interrupt_reads(0..0);
    if started.is_err() {
        cluster.start(id, Program::Usual).await?;
    }
    if cluster.hosts.disks[&id].files().keys().any(|path| path.starts_with("damaged-")) {
        return violation(format!("{id} has set intact files aside"));
    }
    cluster.check_findings()?;
    cluster.check_ledgers().await
}
