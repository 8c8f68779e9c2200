//! Simulates whole nodes with `Stateless`, each of which has a handler with a store of its own.
//!
//! 1. Each handler gets exactly the accepted frames after its cursor, once and in order, through
//!    stalls, power cuts, snapshots, new nodes, driver switches, restores, recoveries and full
//!    disks.
//! 2. A handler meets `Compacted` only if it is behind a release, or ahead of a restored or
//!    recovered history. The copy that was released last then works.
//! 3. Checkpoints at one index are equal on all nodes, also across the rise to protocol version 7.
//!    A new cluster begins with that version, even if announcements are lost.
//! 4. With regular releases, a small volume never fills. A full one recovers by a release.

mod nodes;
mod view;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use quorate_driver_api::ProtocolVersion;
use quorate_replicator::{
    BackupPart, Consistency, Decision, GroupId, MemberChange, MemberRole, NodeId, Position,
    Proposal, ShardKey,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::nodes::{Backup, FIRST, Nodes};
use self::view::{Store, View, payload};
use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::whole_nodes::PATIENCE;

/// The size of a small volume.
const VOLUME_BYTES: u64 = 4 << 20;

/// Runs one seed, and passes a description of each step to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_frames(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let mut rng = Rng::with_seed(seed);
        let mut run = Run {
            nodes: Nodes::draw(driver, &mut rng),
            namespaces: 1 << rng.u8(..5),
            rng,
            views: BTreeMap::new(),
            copy: Store::default(),
            accepted: BTreeMap::new(),
            last_number: 0,
            cases: Coverage::default(),
            trace,
        };
        let outcome = run.episodes().await;
        run.nodes.crash_all().await;
        outcome.map(|()| run.cases.with([("frames", run.last_number)]))
    })
}

struct Run<'a> {
    nodes: Nodes,
    rng: Rng,
    views: BTreeMap<NodeId, View>,
    /// The store that was saved for the last release.
    copy: Store,
    /// The position of each acknowledged frame, by the number in its payload.
    accepted: BTreeMap<u64, Position>,
    last_number: u64,
    /// With few namespaces, a group may never get a frame.
    namespaces: u8,
    cases: Coverage,
    trace: &'a mut dyn FnMut(&str),
}

impl Run<'_> {
    fn record(&mut self, case: &'static str) {
        self.cases.count(case);
        (self.trace)(&format!("after frame {}: {case}", self.last_number));
    }

    async fn episodes(&mut self) -> Checked {
        match self.rng.u8(..8) {
            0 => return self.fill_volume().await,
            1 => self.rise_to_keeping().await?,
            _ => self.start_all().await?,
        }
        for _ in 0..self.rng.usize(4..10) {
            match self.rng.u8(..9) {
                0 | 1 => self.stall().await?,
                2 | 3 => self.outage().await?,
                4 => self.release().await?,
                5 => self.late_handler().await?,
                6 => self.grow().await?,
                7 => self.switch().await?,
                _ if self.nodes.members.len() > 1 && self.rng.bool() => self.recover().await?,
                _ => self.restore().await?,
            }
            self.load().await?;
        }
        self.late_handler().await?;
        self.compare_checkpoints().await?;
        self.compare_views().await
    }

    async fn start_all(&mut self) -> Checked {
        for id in self.nodes.members.clone() {
            self.start(id).await?;
        }
        Ok(())
    }

    async fn start(&mut self, id: NodeId) -> Checked {
        (self.trace)(&format!("{id} starts"));
        self.nodes.start(id).await?;
        self.views.entry(id).or_insert_with(|| View::new(self.copy.clone())).forget_subscription();
        Ok(())
    }

    fn any_running(&mut self) -> NodeId {
        *self.rng.choice(self.nodes.running.keys()).expect("a node is running")
    }

    fn next_proposal(&mut self) -> Proposal {
        self.last_number += 1;
        // All frames of a call may share a batch, which must fit in half a segment.
        let largest = self.nodes.hosts.config.log.segment_bytes as usize / 20;
        let size_max = [100, 3000, largest][self.rng.usize(..3)];
        let namespace =
            ShardKey::new("acme", &self.rng.u8(..self.namespaces).to_string()).expect("valid");
        Proposal::new(&namespace, payload(self.last_number, self.rng.usize(..size_max)))
    }

    /// Proposes some frames at once. Returns how many were not accepted.
    async fn write(&mut self, count: usize) -> Checked<usize> {
        let mut writes = JoinSet::new();
        for _ in 0..count {
            let (id, proposal) = (self.any_running(), self.next_proposal());
            let (number, replicator) = (self.last_number, self.nodes.replicator(id));
            writes.spawn(async move { (number, replicator.propose(&proposal).await) });
        }
        let mut failures = 0;
        for (number, outcome) in writes.join_all().await {
            match outcome {
                Ok(Decision::Accept(commit)) => drop(self.accepted.insert(number, commit.position)),
                Ok(Decision::Reject(why)) => {
                    return violation(format!("a frame is rejected: {why}"));
                }
                Ok(_) | Err(_) => failures += 1,
            }
        }
        Ok(failures)
    }

    /// Writes for a while, during which the handlers of the running nodes subscribe again.
    async fn load(&mut self) -> Checked {
        for _ in 0..self.rng.usize(1..12) {
            let count = self.rng.usize(1..8);
            self.write(count).await?;
            sleep(Duration::from_millis(1 << self.rng.u32(..10))).await;
            for id in Vec::from_iter(self.nodes.running.keys().copied()) {
                self.subscribe(id).await?;
            }
        }
        Ok(())
    }

    async fn subscribe(&mut self, id: NodeId) -> Checked {
        let view = self.views.get_mut(&id).expect("each node has a view");
        if view.follow(&*self.nodes.replicator(id), &self.copy).await? {
            self.record("copies that a handler loads");
        }
        Ok(())
    }

    async fn until_writable(&mut self) -> Checked {
        let end = Instant::now() + PATIENCE;
        while self.write(4).await? > 0 {
            if Instant::now() > end {
                return violation(format!("writes fail for good{}", self.nodes.describe()));
            }
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Waits until the handler of `id` has all frames that were decided before the call.
    async fn catch_up(&mut self, id: NodeId) -> Checked {
        let end = Instant::now() + PATIENCE;
        for position in self.nodes.barriers(id).await? {
            while !self.views[&id].has_handled(position).await {
                if Instant::now() > end {
                    return violation(format!("the handler of {id} never gets to {position}"));
                }
                self.subscribe(id).await?;
                sleep(Duration::from_millis(100)).await;
            }
        }
        self.views[&id].store().check(&self.accepted).or_else(|it| violation(format!("{id} {it}")))
    }

    async fn compare_views(&mut self) -> Checked {
        self.until_writable().await?;
        let ids = self.nodes.members.clone();
        for id in &ids {
            self.catch_up(*id).await?;
        }
        match ids.iter().find(|id| !self.views[id].store().agrees_with(&self.views[&FIRST].store()))
        {
            Some(id) => violation(format!("the handlers of {FIRST} and {id} have other frames")),
            None => Ok(()),
        }
    }

    /// Stalls a handler while the log is trimmed, and perhaps while its frames are released.
    async fn stall(&mut self) -> Checked {
        self.record("stalls");
        let id = self.any_running();
        self.views[&id].set_stalled(true);
        self.load().await?;
        self.load().await?;
        if self.rng.u8(..4) == 0 {
            self.release_store_of_other(id).await?;
        }
        self.views[&id].set_stalled(false);
        Ok(())
    }

    async fn outage(&mut self) -> Checked {
        if self.accepted.is_empty() {
            // A cluster needs all its founders for its first start.
            self.compare_views().await?;
        }
        let id = self.any_running();
        self.record("power cuts");
        // The power fails while frames are being decided.
        let in_flight = self.rng.u64(..30);
        let _ = tokio::time::timeout(Duration::from_millis(in_flight), self.write(4)).await;
        self.nodes.crash(id).await;
        if self.nodes.members.len() > 2 && self.rng.bool() {
            for _ in 0..3 {
                self.load().await?;
            }
            if self.rng.u8(..4) == 0 {
                self.release_store_of_other(id).await?;
            }
        }
        self.start(id).await?;
        self.subscribe(id).await?;
        self.catch_up(id).await?;
        if self.nodes.replicator(id).admin().metrics().snapshots_installed > 0 {
            self.record("snapshots");
        }
        Ok(())
    }

    async fn release(&mut self) -> Checked {
        let id = self.any_running();
        self.release_store_of(id).await
    }

    async fn release_store_of_other(&mut self, id: NodeId) -> Checked {
        match self.nodes.running.keys().find(|other| **other != id) {
            Some(other) => self.release_store_of(*other).await,
            None => Ok(()),
        }
    }

    /// Saves a copy of the store of `id`, and releases its cursor through any node.
    async fn release_store_of(&mut self, id: NodeId) -> Checked {
        self.catch_up(id).await?;
        self.copy = self.views[&id].store();
        self.record("releases");
        let through = self.any_running();
        let released = self.nodes.replicator(through);
        let end = Instant::now() + PATIENCE;
        while let Err(error) = released.release(&self.copy.cursor).await {
            if Instant::now() > end {
                return violation(format!("{through} takes no release: {error}"));
            }
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Replaces the store of a handler by the copy, as after the loss of its own disk.
    async fn late_handler(&mut self) -> Checked {
        self.record("late handlers");
        let id = self.any_running();
        self.views.insert(id, View::new(self.copy.clone()));
        // Frames keep coming while the handler changes from the checkpoint to the log.
        self.views[&id].set_slow(self.rng.bool());
        self.subscribe(id).await?;
        self.load().await?;
        self.catch_up(id).await
    }

    async fn grow(&mut self) -> Checked {
        if self.nodes.hosts.driver != Driver::Raft || self.nodes.members.len() > 3 {
            return Ok(());
        }
        self.record("new nodes");
        let (node, end) = (self.nodes.new_id(), Instant::now() + PATIENCE);
        self.start(node).await?;
        self.subscribe(node).await?;
        let add = MemberChange::Add { node, address: format!("{node}:1"), role: MemberRole::Voter };
        let first = self.nodes.replicator(FIRST);
        while let Err(error) = first.change_members(add.clone(), PATIENCE).await {
            if Instant::now() > end {
                return violation(format!("{node} cannot be added: {error}"));
            }
            sleep(Duration::from_secs(1)).await;
        }
        self.nodes.members.push(node);
        self.catch_up(node).await
    }

    fn any_driver(&mut self) -> Driver {
        [Driver::Local, Driver::Raft, Driver::Quorum][self.rng.usize(..3)]
    }

    /// Switches the driver of a single node whose handler lags.
    async fn switch(&mut self) -> Checked {
        let to = self.any_driver();
        if self.nodes.members.len() > 1 || to == self.nodes.hosts.driver {
            return Ok(());
        }
        self.record("driver switches");
        self.views[&FIRST].set_stalled(true);
        self.load().await?;
        self.until_writable().await?;
        self.nodes.switch(to).await?;
        self.views[&FIRST].set_stalled(false);
        self.start(FIRST).await
    }

    /// Makes a backup, writes on, and continues from the backup as a single node.
    async fn restore(&mut self) -> Checked {
        self.record("restores");
        let id = self.any_running();
        let (earlier, was_doubted) = (self.views[&id].store(), self.views[&id].is_doubted());
        let backup = self.nodes.backup(id, Consistency::Linearizable).await?;
        let accepted = self.accepted.clone();
        self.load().await?;
        let driver = self.any_driver();
        self.nodes.restore(backup, driver).await?;
        self.accepted = accepted;
        self.views.retain(|id, _| *id == FIRST);
        match self.rng.bool() && !was_doubted {
            true => drop(self.views.insert(FIRST, View::new(earlier))),
            false => self.views[&FIRST].doubt(),
        }
        self.start(FIRST).await
    }

    /// Recovers from a node whose last entries no quorum has, and gives it the store of another
    /// node's handler. That store may have other frames at the same indexes.
    async fn recover(&mut self) -> Checked {
        self.record("recoveries");
        self.compare_views().await?;
        let (first, other) = (self.nodes.replicator(FIRST), self.nodes.members[1]);
        for group in (0..self.nodes.hosts.config.groups).map(GroupId::new) {
            // Only a leader stores entries by itself. If the transfer fails, the case is easier.
            let _ = first.admin().transfer(group, FIRST, Duration::from_secs(2)).await;
        }
        self.catch_up(FIRST).await?;
        let accepted = self.accepted.clone();
        self.nodes.isolate_first();
        for _ in 0..self.rng.usize(..12) {
            let _ = first.propose(&self.next_proposal().within(Duration::from_millis(10))).await;
        }
        for _ in 0..self.rng.usize(..3) {
            let _ = self.nodes.replicator(other).propose(&self.next_proposal()).await;
        }
        sleep(Duration::from_millis(100)).await;
        let inherited = View::new(self.views[&other].store());
        self.nodes.recover().await?;
        self.accepted = accepted;

        let mut stores = Vec::new();
        inherited.doubt();
        for view in [inherited, View::new(self.copy.clone())] {
            self.views = BTreeMap::from([(FIRST, view)]);
            self.start(FIRST).await?;
            self.compare_views().await?;
            stores.push(self.views[&FIRST].store());
        }
        match stores[0].agrees_with(&stores[1]) {
            true => Ok(()),
            false => violation(format!("the store of {other} has frames of the lost history")),
        }
    }

    /// Begins below protocol version 7, as a cluster of an earlier release, and upgrades each node.
    async fn rise_to_keeping(&mut self) -> Checked {
        self.record("upgrades");
        let usual = self.nodes.hosts.config.clone();
        self.nodes.hosts.config.protocol_max = ProtocolVersion::V6;
        self.nodes.hosts.config.retain.bytes = u64::MAX;
        self.start_all().await?;
        self.load().await?;
        self.compare_views().await?;
        self.nodes.hosts.config.protocol_max = usual.protocol_max;
        for id in self.nodes.members.clone() {
            self.start(id).await?;
            self.load().await?;
            self.catch_up(id).await?;
        }
        self.compare_views().await?;
        self.release().await?;
        self.compare_checkpoints().await?;
        self.nodes.hosts.config = usual;
        self.start_all().await
    }

    async fn fill_volume(&mut self) -> Checked {
        self.record("small volumes");
        self.nodes.hosts.config.log.segment_bytes = VOLUME_BYTES / 32;
        self.nodes.set_volumes(VOLUME_BYTES);
        self.start_all().await?;
        self.until_writable().await?;
        let mut written = 0;
        while written < VOLUME_BYTES {
            while self.nodes.kept_bytes(FIRST) < VOLUME_BYTES / 32 {
                if self.write(7).await? > 0 {
                    if self.nodes.is_any_full() {
                        return violation(format!(
                            "full despite releases{}",
                            self.nodes.describe()
                        ));
                    }
                    self.until_writable().await?;
                }
            }
            written += self.nodes.kept_bytes(FIRST);
            self.release_store_of(FIRST).await?;
            self.catch_up(FIRST).await?;
        }
        // A shortage that the next checkpoint ends does not count.
        let mut refusals = 0;
        while refusals < 5 {
            if self.nodes.kept_bytes(FIRST) > VOLUME_BYTES {
                return violation("the frames have outgrown the volume");
            }
            refusals = if self.write(7).await? == 7 { refusals + 1 } else { 0 };
            sleep(Duration::from_secs(refusals)).await;
        }
        self.record("full volumes");
        self.release_store_of(FIRST).await?;
        self.compare_views().await
    }

    async fn compare_checkpoints(&mut self) -> Checked {
        self.until_writable().await?;
        let mut seen = BTreeMap::new();
        for id in self.nodes.members.clone() {
            self.nodes.barriers(id).await?;
            let stored = self.nodes.replicator(id).admin().checkpoint(PATIENCE).await;
            stored.or_else(|error| violation(format!("{id} makes no checkpoint: {error}")))?;
            let Backup { head, chunks } = self.nodes.backup(id, Consistency::Local).await?;
            for (group, backup) in (0..).map(GroupId::new).zip(head.groups) {
                let Some(checkpoint) = backup.checkpoint else { continue };
                let of_host =
                    chunks.iter().filter(|it| (it.group, it.part) == (group, BackupPart::Host));
                let pairs = Vec::from_iter(of_host.map(|it| it.bytes.clone()));
                match seen.insert((group, checkpoint.index), pairs.clone()) {
                    Some(other) if other != pairs => {
                        return violation(format!("the checkpoint of {group} differs on {id}"));
                    }
                    Some(_) => self.cases.count("equal checkpoints"),
                    None => {}
                }
            }
        }
        Ok(())
    }
}
