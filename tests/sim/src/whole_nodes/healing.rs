//! Adds or replaces a Raft node through the healers of all nodes.
//!
//! Timeouts and power cuts interrupt the changes, so that the groups often differ in their members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_raft::forming::{Healer, Introduction};
use quorate_replicator::{GroupStatus, MemberChange, NodeId};
use tokio::task::JoinSet;

use super::ledger::Program;
use super::{Cluster, PATIENCE};
use crate::violation::{Checked, violation};

const SILENCE: Duration = Duration::from_secs(1);

/// The timeout of a change. On the slowest links, it is too short for a round trip for each group.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the node `new`, beside the others or in place of one, and waits until it votes.
pub(crate) async fn join(cluster: &mut Cluster<'_>, new: NodeId) -> Checked {
    let old = cluster.any_running();
    let kind = cluster.rng.usize(..if cluster.ids.len() > 2 { 3 } else { 1 });
    cluster.record(["further machines", "lost machines", "lost disks"][kind]);
    if kind > 0 {
        cluster.crash(old).await;
        cluster.ids.retain(|id| *id != old);
    }
    admit(cluster, new, (kind == 2).then_some(old)).await
}

/// Starts the node `new`, perhaps at the address of a stopped one, and waits until it votes.
pub(crate) async fn admit(cluster: &mut Cluster<'_>, new: NodeId, old: Option<NodeId>) -> Checked {
    let address = old.and_then(|old| cluster.book.get(old));
    let address = address.map_or_else(|| format!("{new}:1"), String::from);
    cluster.book.assume(new, &address);
    let healers = cluster.ids.iter().map(|id| (*id, (Healer::new(SILENCE), JoinSet::new())));
    let mut healing = Healing { healers: healers.collect(), cluster };
    healing.cluster.ids.push(new);
    healing.start(new).await?;
    healing.heal().await
}

struct Healing<'a, 'b> {
    cluster: &'a mut Cluster<'b>,
    /// The healer of each running node, and the change that it makes.
    healers: BTreeMap<NodeId, (Healer, JoinSet<bool>)>,
}

impl Healing<'_, '_> {
    async fn start(&mut self, id: NodeId) -> Checked {
        self.healers.insert(id, (Healer::new(SILENCE), JoinSet::new()));
        self.cluster.start(id, Program::Usual).await
    }

    /// Runs until each group on each node has just the running nodes, all as voters.
    async fn heal(&mut self) -> Checked {
        let (end, mut cuts) = (self.cluster.hosts.elapsed() + PATIENCE, self.cluster.rng.u8(..4));
        loop {
            let views =
                self.cluster.running.iter().map(|(id, it)| (*id, it.backend.status().groups));
            let views: BTreeMap<_, _> = views.collect();
            let Some(odd) = self.cluster.group_with_other_members() else {
                return Ok(());
            };
            if self.cluster.hosts.elapsed() >= end {
                return violation(format!(
                    "a group never gets the voters {:?}: {odd:?}",
                    self.cluster.ids
                ));
            }
            let has_begun = self.plan(&views)?;
            let ms = self.cluster.rng.u64(1..200);
            self.cluster.run_for(ms).await?;
            if has_begun && cuts > 0 && self.cluster.rng.bool() {
                cuts -= 1;
                let id = self.cluster.any_running();
                self.start(id).await?;
            }
        }
    }

    /// Lets each node hear of all, and begin its next change. Returns whether one has.
    fn plan(&mut self, views: &BTreeMap<NodeId, Vec<GroupStatus>>) -> Checked<bool> {
        let (now, running): (_, BTreeSet<_>) =
            (self.cluster.hosts.elapsed(), views.keys().copied().collect());
        let mut has_begun = false;
        for (id, (healer, call)) in &mut self.healers {
            for (node, groups) in views {
                let theirs = Introduction {
                    node: Some(*node),
                    replace_after: Some(2 * SILENCE),
                    dialled: Some(running.clone()),
                    ..Introduction::default()
                };
                healer.hear(now, &theirs.with_state(groups, running.clone(), &self.cluster.book));
            }
            if let Some(is_done) = call.try_join_next() {
                self.cluster.record(if matches!(is_done, Ok(true)) {
                    "changes"
                } else {
                    "unfinished changes"
                });
            }
            let planned =
                call.is_empty().then(|| healer.plan(now, &views[id], &running, &self.cluster.book));
            let Some((_, change)) = planned.flatten() else { continue };
            if matches!(change, MemberChange::Replace { old, .. } | MemberChange::Remove { node: old } if running.contains(&old))
            {
                return violation(format!("{id} wants to {change}, although that node answers"));
            }
            let backend = Arc::clone(&self.cluster.running[id].backend);
            call.spawn(async move {
                backend.admin().change_members(change, CHANGE_TIMEOUT).await.is_ok()
            });
            has_begun = true;
        }
        Ok(has_begun)
    }
}
