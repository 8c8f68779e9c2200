//! Simulates whole Raft nodes with several groups, whose leader adds and replaces members.
//!
//! Timeouts and power cuts interrupt the changes, so that the groups often differ in their members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_raft::forming::{AddressBook, Healer, Introduction};
use quorate_replicator::{GroupStatus, MemberChange, NodeId};
use quorate_transport_memory::LinkFaults;
use tokio::task::JoinSet;

use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, PATIENCE};

const SILENCE: Duration = Duration::from_secs(1);

/// The timeout of a change. On the slowest links, it is too short for a round trip for each group.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_replacements(seed: u64, trace: &mut dyn FnMut(&str)) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let (book, healers) = Default::default();
        let mut run = Run { cluster: Cluster::draw(Driver::Raft, seed, trace), book, healers };
        let outcome = run.episodes().await;
        run.healers.clear();
        run.cluster.end(outcome).await
    })
}

struct Run<'a> {
    cluster: Cluster<'a>,
    book: AddressBook,
    /// The healer of each running node, and the change that it makes.
    healers: BTreeMap<NodeId, (Healer, JoinSet<bool>)>,
}

impl Run<'_> {
    async fn episodes(&mut self) -> Checked {
        let Cluster { host, hub, rng, .. } = &mut self.cluster;
        host.groups = [2, 3, 4, 12][rng.usize(..4)];
        if rng.bool() {
            let slow =
                LinkFaults::none().delay(Duration::from_millis(20)..=Duration::from_millis(30));
            hub.set_faults(&slow).expect("the faults are valid");
        }
        for id in self.cluster.ids.clone() {
            self.book.assume(id, &format!("{id}:1"));
            self.start(id).await?;
        }
        for new in [101, 102].map(NodeId::new) {
            self.cluster.check_ledgers().await?;
            let (old, kind) = (
                self.cluster.any_running(),
                self.cluster.rng.u8(..if self.cluster.ids.len() > 2 { 3 } else { 1 }),
            );
            self.cluster
                .record(["further machines", "lost machines", "lost disks"][usize::from(kind)]);
            if kind > 0 {
                self.healers.remove(&old);
                self.cluster.crash(old).await;
                self.cluster.ids.retain(|id| *id != old);
            }
            let address = self
                .book
                .get(old)
                .filter(|_| kind == 2)
                .map_or_else(|| format!("{new}:1"), String::from);
            self.book.assume(new, &address);
            self.cluster.ids.push(new);
            self.start(new).await?;
            self.heal().await?;
        }
        self.cluster.check_ledgers().await
    }

    async fn start(&mut self, id: NodeId) -> Checked {
        self.healers.insert(id, (Healer::new(SILENCE), JoinSet::new()));
        self.cluster.start(id, Program::Usual).await
    }

    /// Runs until each group on each node has just the running nodes, all as voters.
    async fn heal(&mut self) -> Checked {
        let (end, mut cuts) = (self.cluster.began.elapsed() + PATIENCE, self.cluster.rng.u8(..4));
        loop {
            let views =
                self.cluster.running.iter().map(|(id, it)| (*id, it.replicator.status().groups));
            let views: BTreeMap<_, _> = views.collect();
            let is_healed =
                |it: &GroupStatus| it.members == self.cluster.ids && it.learners.is_empty();
            let Some(odd) = views.values().flatten().find(|it| !is_healed(it)) else {
                return Ok(());
            };
            if self.cluster.began.elapsed() >= end {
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
            (self.cluster.began.elapsed(), views.keys().copied().collect());
        let mut has_begun = false;
        for (id, (healer, call)) in &mut self.healers {
            for (node, groups) in views {
                let theirs = Introduction {
                    node: Some(*node),
                    replace_after: Some(2 * SILENCE),
                    ..Introduction::default()
                };
                healer.hear(now, &theirs.with_state(groups, running.clone(), &self.book));
            }
            if let Some(is_done) = call.try_join_next() {
                self.cluster.record(if matches!(is_done, Ok(true)) {
                    "changes"
                } else {
                    "unfinished changes"
                });
            }
            let planned =
                call.is_empty().then(|| healer.plan(now, &views[id], &running, &self.book));
            let Some((_, change)) = planned.flatten() else { continue };
            if matches!(change, MemberChange::Replace { old, .. } | MemberChange::Remove { node: old } if running.contains(&old))
            {
                return violation(format!("{id} wants to {change}, although that node answers"));
            }
            let replicator = Arc::clone(&self.cluster.running[id].replicator);
            call.spawn(
                async move { replicator.change_members(change, CHANGE_TIMEOUT).await.is_ok() },
            );
            has_begun = true;
        }
        Ok(has_begun)
    }
}
