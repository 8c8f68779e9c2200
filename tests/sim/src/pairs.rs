//! Simulates whole nodes that have two troubles at once, on volumes at 1/64 of the default sizes.
//!
//! What must hold depends on the best quorum that is left:
//!
//! 1. A healthy quorum accepts each write within a bound, and one of its nodes is ready.
//! 2. So does a slow quorum, within a longer bound.
//! 3. A quorum that lacks space accepts a write or refuses it, and takes deletes.
//! 4. When the troubles end, every node catches up. Deletes end a shortage. A node may need a
//!    larger volume only if the room for its snapshot has gone to another group, or to a quorum
//!    that has needed it after it fell behind.

use std::time::Duration;

use quorate_replicator::{BackupRequest, Consistency, Health, NodeId};
use quorate_storage::{Disk as _, SimDisk};
use tokio::time::{Instant, sleep};

use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::volumes::writer::{Outcome, Writer};
use crate::volumes::{scale_down, volume_bytes};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, PATIENCE};

const SEGMENT_BYTES: u64 = 256 << 10;

const FAST: Duration = Duration::from_millis(1);
const HANGING: Duration = Duration::from_secs(1 << 20);

/// How long a write may take with a healthy quorum, and with any other.
const HEALTHY_WITHIN: Duration = Duration::from_secs(15);
const TROUBLED_WITHIN: Duration = Duration::from_secs(120);

/// The longest time for which the writer goes on after a trouble has begun.
const PHASE: Duration = Duration::from_secs(60);

/// How many times more state the other nodes have room for than a node that is short of space.
const ROOMY_FACTOR: u64 = 12;

/// What a node can do for a quorum, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Healthy,
    Slow,
    /// It takes deletes.
    Short,
    /// It runs out of space, and deletes cannot change that.
    Filling,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Dead,
    /// The node neither hears nor flushes. Unlike those of a stopped process, its timers run.
    Paused,
    SlowLog,
    HungLog,
    SlowCheckpoint,
    HungCheckpoint,
    /// The node has a small volume, and the state outgrows it.
    ShortOfSpace,
    /// The node has missed much, and receives its snapshots slowly.
    Snapshot,
    /// A backup begins, and never reads.
    Backup,
}

impl Trouble {
    const ALL: [(Self, &'static str, Service); 9] = [
        (Self::Dead, "dead nodes", Service::None),
        (Self::Paused, "paused nodes", Service::None),
        (Self::SlowLog, "slow logs", Service::Slow),
        (Self::HungLog, "hung logs", Service::None),
        (Self::SlowCheckpoint, "slow checkpoints", Service::Slow),
        (Self::HungCheckpoint, "hung checkpoints", Service::Filling),
        (Self::ShortOfSpace, "nodes that are short of space", Service::Short),
        (Self::Snapshot, "nodes that need a snapshot", Service::Slow),
        (Self::Backup, "running backups", Service::Healthy),
    ];
}

/// A trouble of one node.
#[derive(Clone, Copy, Debug)]
struct Drawn {
    node: NodeId,
    trouble: Trouble,
    name: &'static str,
    service: Service,
}

struct Run<'a, 'b> {
    writer: Writer<'a, 'b>,
    troubles: Vec<Drawn>,
    /// The keys that every volume has room for.
    fitting_keys: u32,
    /// The size of the small volumes, and of the others.
    small_bytes: u64,
    usual_bytes: u64,
    backups: Vec<Box<dyn Send>>,
}

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_pairs(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let sizes: &[_] = if driver == Driver::Raft { &[3, 3, 3, 5] } else { &[4] };
        let mut cluster = Cluster::draw_among(driver, sizes, &[1, 1, 1, 2], seed, trace);
        scale_down(&mut cluster, SEGMENT_BYTES);
        let kinds = [(); 2].map(|()| Trouble::ALL[cluster.rng.usize(..Trouble::ALL.len())]);
        let has = |trouble| kinds.iter().any(|it| it.0 == trouble);
        let state_bytes = cluster.rng.u64(128 << 10..256 << 10);
        let small_bytes = volume_bytes(&cluster, 8, state_bytes);
        let room = if has(Trouble::ShortOfSpace) { ROOMY_FACTOR } else { 1 };
        let usual_bytes = small_bytes.max(volume_bytes(&cluster, 5, room * state_bytes));
        if has(Trouble::Snapshot) {
            cluster.hosts.config.snapshots.bytes_per_second = Some(state_bytes / 5);
        }
        for id in &cluster.ids {
            cluster
                .hosts
                .disks
                .entry(*id)
                .insert_entry(SimDisk::new(seed))
                .get()
                .set_volume(usual_bytes);
        }
        let writer = Writer::new(&mut cluster, &[20_000, 24_000]);
        let (troubles, backups) = Default::default();
        let mut run = Run { writer, troubles, fitting_keys: 0, small_bytes, usual_bytes, backups };
        let outcome = run.episode(kinds, state_bytes).await;
        drop(run);
        cluster.end(outcome).await
    })
}

impl Run<'_, '_> {
    async fn episode(
        &mut self,
        kinds: [(Trouble, &'static str, Service); 2],
        state_bytes: u64,
    ) -> Checked {
        let cluster = &mut *self.writer.cluster;
        cluster.start_all(Program::Usual).await?;
        cluster.until_ready().await?;
        let leader = cluster.status(cluster.ids[0]).leader;
        let drawn = kinds.map(|(trouble, name, service)| {
            let any = cluster.any_running();
            let node = leader.filter(|_| cluster.rng.u8(..3) == 0).unwrap_or(any);
            Drawn { node, trouble, name, service }
        });
        for Drawn { node, .. } in drawn.iter().filter(|it| it.trouble == Trouble::ShortOfSpace) {
            cluster.hosts.disks[node].set_volume(self.small_bytes);
        }
        self.writer.load(state_bytes).await?;
        self.fitting_keys = self.writer.keys();

        self.begin(drawn[0]).await?;
        // Both small volumes exist already, so the state must not grow for only one of them.
        let halves_max = if drawn.iter().all(|it| it.service == Service::Short) { 0 } else { 2 };
        let head_start = self.writer.cluster.rng.u64(..=halves_max) * self.bytes_to_feel() / 2;
        self.write(head_start).await?;
        self.begin(drawn[1]).await?;
        self.write(self.bytes_to_feel()).await?;
        if self.quorum_service() == Service::Short {
            self.delete_added_keys().await?;
            self.write(self.small_bytes / 8).await?;
        }
        self.recover().await
    }

    /// Returns how much a client must write until the troubles have their full effect.
    fn bytes_to_feel(&self) -> u64 {
        let bytes = |drawn: &Drawn| match drawn.trouble {
            Trouble::SlowCheckpoint | Trouble::HungCheckpoint | Trouble::Backup => self.usual_bytes,
            Trouble::ShortOfSpace => self.small_bytes,
            _ => self.small_bytes / 4,
        };
        self.troubles.iter().map(bytes).max().unwrap_or(0)
    }

    async fn begin(&mut self, mut drawn: Drawn) -> Checked {
        let (id, has_quorum_without) = (drawn.node, self.has_healthy_quorum_without(drawn.node));
        self.note_who_has_fallen_behind();
        let cluster = &mut *self.writer.cluster;
        if !cluster.running.contains_key(&id) {
            return Ok(());
        }
        cluster.record(drawn.name);
        cluster.log(&format!("that is {id}, and {:?} leads", cluster.status(id).leader));
        let (disk, rng) = (cluster.hosts.disks[&id].clone(), &mut cluster.rng);
        let is_hung = |it: &Drawn| it.node == id && it.service >= Service::Filling;
        match drawn.trouble {
            Trouble::SlowLog | Trouble::SlowCheckpoint if self.troubles.iter().any(is_hung) => {}
            Trouble::Dead => cluster.crash(id).await,
            Trouble::Paused => {
                cluster.hosts.hub.disconnect(id);
                disk.set_flush_time(HANGING);
            }
            Trouble::SlowLog => disk.set_flush_time(Duration::from_millis(rng.u64(1100..2500))),
            Trouble::HungLog => disk.set_flush_time(HANGING),
            Trouble::SlowCheckpoint => {
                disk.set_checkpoint_time(Some(Duration::from_millis(rng.u64(1500..8000))));
            }
            Trouble::HungCheckpoint => disk.set_checkpoint_time(Some(HANGING)),
            Trouble::ShortOfSpace => {}
            // Only a quorum without this node can get ahead of it.
            Trouble::Snapshot if !has_quorum_without => drawn.service = Service::Healthy,
            Trouble::Snapshot => {
                cluster.crash(id).await;
                self.troubles.push(Drawn { service: Service::None, ..drawn });
                self.write(self.small_bytes / 2).await?;
                self.troubles.pop();
                self.writer.cluster.start(id, Program::Usual).await?;
            }
            Trouble::Backup => {
                let request =
                    BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
                let backup = cluster.running[&id].backend.admin().backup(request, PATIENCE).await;
                self.backups.extend(backup.map(|it| Box::new(it) as _));
            }
        }
        self.troubles.push(drawn);
        Ok(())
    }

    /// A quorum with room leaves a voter without room behind, which then cannot help any other.
    fn note_who_has_fallen_behind(&mut self) {
        let cluster = &*self.writer.cluster;
        for drawn in self.troubles.iter_mut().filter(|it| it.service == Service::Short) {
            let space = cluster.running[&drawn.node].backend.admin().metrics().space;
            if space.missing_bytes > 0 {
                drawn.service = Service::Filling;
            }
        }
    }

    fn service_of(&self, node: NodeId) -> Service {
        let own = self.troubles.iter().filter(|it| it.node == node);
        own.map(|it| it.service).max().unwrap_or(Service::Healthy)
    }

    fn quorum_size(&self) -> usize {
        self.writer.cluster.ids.len() - self.writer.cluster.failures_tolerated()
    }

    /// Returns the service of the worst node in the best quorum.
    fn quorum_service(&self) -> Service {
        let mut all = Vec::from_iter(self.writer.cluster.ids.iter().map(|id| self.service_of(*id)));
        all.sort();
        all[self.quorum_size() - 1]
    }

    fn has_healthy_quorum_without(&self, node: NodeId) -> bool {
        let others = self.writer.cluster.ids.iter().filter(|id| **id != node);
        others.filter(|id| self.service_of(**id) == Service::Healthy).count() >= self.quorum_size()
    }

    /// Sends the calls to the nodes that a client would choose, and returns the best service.
    fn choose_nodes(&mut self) -> Service {
        let (service, ids) = (self.quorum_service(), self.writer.cluster.ids.clone());
        let usable = service.min(Service::Short);
        self.writer.avoided = ids.into_iter().filter(|id| self.service_of(*id) > usable).collect();
        self.writer.within = Duration::from_secs(if service == Service::Healthy { 3 } else { 40 });
        service
    }

    /// Writes about `bytes`, unless that takes too long or is refused.
    async fn write(&mut self, bytes: u64) -> Checked {
        let (service, end) = (self.choose_nodes(), Instant::now() + PHASE);
        self.writer.cluster.log(&format!("the best quorum is {service:?}"));
        if service == Service::None {
            sleep(PHASE / 4).await;
            return Ok(());
        }
        for _ in 0..bytes / self.writer.value_bytes() {
            if Instant::now() >= end || !self.write_one(service).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns `false` if the write is refused, and may be.
    async fn write_one(&mut self, service: Service) -> Checked<bool> {
        let is_short = |it: &Drawn| it.trouble == Trouble::ShortOfSpace;
        let keys_max = self.fitting_keys * ROOMY_FACTOR as u32;
        let adds = self.troubles.iter().any(is_short) && self.writer.keys() < keys_max;
        let key = if adds { self.writer.keys() } else { self.writer.any_key() };
        let within = if service == Service::Healthy { HEALTHY_WITHIN } else { TROUBLED_WITHIN };
        let (end, mut refusals) = (Instant::now() + within, 0);
        loop {
            match self.writer.attempt(key, Some(1)).await {
                Outcome::Accepted => break,
                Outcome::DiskFull if service >= Service::Short => refusals += 1,
                Outcome::Refused if service == Service::Filling => refusals += 1,
                _ => {}
            }
            if refusals == 10 {
                self.writer.cluster.record("quorums that refuse writes");
                return Ok(false);
            }
            if Instant::now() >= end {
                let disks = self.writer.disks();
                return violation(format!("a {service:?} quorum takes no write{disks}"));
            }
        }
        if service <= Service::Slow {
            let is_ready = |it: &Cluster<'_>| {
                it.running.values().any(|node| node.backend.health() == Health::Ready)
            };
            let waited = self.writer.cluster.until("no node is ready", is_ready).await;
            waited.or_else(|_| violation(format!("no node is ready{}", self.writer.disks())))?;
        }
        Ok(true)
    }

    async fn delete_added_keys(&mut self) -> Checked {
        self.choose_nodes();
        // An attempt with an unknown outcome may have added one more.
        for key in self.fitting_keys..=self.writer.keys() {
            if !self.writer.insist(key, None, TROUBLED_WITHIN).await {
                return violation(format!("no delete is decided{}", self.writer.disks()));
            }
        }
        self.troubles.retain(|it| it.trouble != Trouble::ShortOfSpace);
        let key = self.writer.any_key();
        match self.writer.insist(key, Some(2), TROUBLED_WITHIN).await {
            true => Ok(()),
            false => violation(format!("deletes free no space{}", self.writer.disks())),
        }
    }

    /// Enlarges the volumes that have no room for a snapshot, and returns whether there are any.
    async fn enlarge(&mut self) -> Checked<bool> {
        let cluster = &mut *self.writer.cluster;
        let is_exhausted =
            |id: &NodeId| cluster.hosts.disks[id].free_bytes() < Some(2 * SEGMENT_BYTES);
        let is_unready = |id: &NodeId| cluster.running[id].backend.health() != Health::Ready;
        let ids =
            Vec::from_iter(cluster.ids.iter().copied().filter(is_unready).filter(is_exhausted));
        for id in &ids {
            cluster.record("volumes that deletes do not free");
            cluster.hosts.disks[id].set_volume(2 * self.usual_bytes);
            // A group with types stops if it cannot store its note.
            if cluster.running[id].backend.admin().metrics().groups.iter().any(|it| it.is_faulted) {
                cluster.start(*id, Program::Usual).await?;
            }
        }
        Ok(!ids.is_empty())
    }

    async fn recover(&mut self) -> Checked {
        let may_lack_room = self.writer.cluster.hosts.config.groups > 1
            || self.quorum_service() == Service::Filling;
        self.backups.clear();
        self.troubles.retain(|it| it.trouble == Trouble::ShortOfSpace);
        let cluster = &mut *self.writer.cluster;
        cluster.log("the troubles end");
        cluster.hosts.hub.heal();
        for id in cluster.ids.clone() {
            cluster.hosts.disks[&id].set_flush_time(FAST);
            cluster.hosts.disks[&id].set_checkpoint_time(None);
            if !cluster.running.contains_key(&id) {
                cluster.start(id, Program::Usual).await?;
            }
        }
        // A flush ends when the node next looks at its disk.
        sleep(Duration::from_secs(1)).await;
        if !self.troubles.is_empty() {
            self.delete_added_keys().await?;
        }
        let mut is_ready = self.writer.cluster.until_ready().await;
        // A slow snapshot of the state before the deletes may have to end first.
        if is_ready.is_err()
            && self.writer.cluster.hosts.config.snapshots.bytes_per_second.is_some()
        {
            is_ready = self.writer.cluster.until_ready().await;
        }
        if is_ready.is_err() && may_lack_room && self.enlarge().await? {
            is_ready = self.writer.cluster.until_ready().await;
        }
        is_ready.or_else(|it| {
            let cause = it.what.split(';').next().unwrap_or_default();
            violation(format!("{cause}{}", self.writer.disks()))
        })?;
        self.writer.check().await
    }
}
