//! Fault injection and its limits.
//!
//! Any number of nodes may crash, lose unsynced writes or be partitioned at any time. Synced data
//! is lost or corrupted on only one voter at a time, only in a minority, and never during a
//! membership change. That node must not vote until it has been removed and added again.
//!
//! Corruption hits a checkpoint or the log. It spares the last log block, where it would be
//! indistinguishable from a torn write.

use quorate_storage::{Disk as _, Fault, LogError};

use super::Cluster;
use super::event::{Event, OngoingFault};
use super::swarm::{Kind, MS};
use crate::blocking_machine::DATABASE_FILE;
use crate::node::Node;
use crate::violation::{Checked, violation};
use crate::workload::Workload;

/// The sector size in bytes.
const SECTOR: usize = quorate_storage::SECTOR_BYTES;

/// The maximum number of disk operations before an armed fault fires.
const ARMED_OPS: u64 = 60;

impl Cluster<'_> {
    /// Injects a random fault and schedules the next one.
    pub(super) fn fault(&mut self) -> Checked {
        if !self.faults_on {
            return Ok(());
        }
        let every = self.swarm.fault_interval;
        let next = self.draw(every / 4, every * 2);
        self.plan(next, Event::Fault);
        let kind = self.swarm.kinds[self.rng.usize(..self.swarm.kinds.len())];
        let Some(machine_index) = self.victim() else { return Ok(()) };
        self.report.faults += 1;
        let id = self.machines[machine_index].id;
        let election = self.swarm.timeout;
        let lasts = self.draw(election / 4, election * 3);
        match kind {
            Kind::Kill | Kind::Absence if self.loses_database(machine_index) => {
                self.lose_database(machine_index)?;
            }
            Kind::Kill => {
                self.log_event(|_| format!("{id} is killed"));
                self.kill(machine_index, None)?;
                self.restart_after(machine_index, MS * 5, election * 2);
            }
            Kind::Close => {
                self.close(machine_index)?;
                self.restart_after(machine_index, MS * 5, election);
            }
            Kind::PowerCut => {
                let keep = self.keep();
                self.log_event(|_| format!("{id} loses power, keeping {keep:?}"));
                self.kill(machine_index, Some(keep))?;
                self.restart_after(machine_index, MS * 5, election * 2);
            }
            Kind::Blackout => self.blackout()?,
            Kind::ArmedPowerCut => {
                let disk = &self.machines[machine_index].disk;
                disk.cut_at(disk.ops() + self.rng.u64(..ARMED_OPS));
                self.machines[machine_index].armed = true;
            }
            Kind::DiskFault => {
                let fault = [Fault::Eio, Fault::Short][self.rng.usize(..2)];
                let disk = &self.machines[machine_index].disk;
                disk.fail_at(disk.ops() + self.rng.u64(..ARMED_OPS), fault);
                self.machines[machine_index].armed = true;
            }
            Kind::FullDisk => {
                let disk = &self.machines[machine_index].disk;
                let room = self.rng.u64(..64 << 10);
                disk.set_capacity(Some(disk.used() + room));
                self.log_event(|_| format!("the disk of {id} has {room} bytes left"));
                self.plan(lasts, Event::Over(OngoingFault::FullDisk(machine_index)));
            }
            Kind::SlowDisk => {
                self.log_event(|_| format!("the disk of {id} is slow for {lasts:?}"));
                self.machines[machine_index].slow_until = self.now + lasts;
            }
            Kind::Pause => {
                self.log_event(|_| format!("{id} is paused for {lasts:?}"));
                self.machines[machine_index].paused_until = self.now + lasts;
            }
            Kind::Storm => self.storm(lasts),
            Kind::Partition | Kind::Isolation | Kind::OneWay | Kind::Partial | Kind::Swizzle => {
                self.cut(kind, machine_index, lasts);
            }
            Kind::Rolling => return self.roll(0),
            Kind::Duel => self.duel(),
            Kind::Absence => self.absence(machine_index)?,
            Kind::Wipe => self.wipe(machine_index)?,
            Kind::Corruption => self.flip_bits(machine_index)?,
            Kind::ClockJump => {
                self.log_event(|_| format!("the clock of {id} jumps forward by {lasts:?}"));
                self.machines[machine_index].jump(lasts);
                if !self.is_byzantine(machine_index) {
                    self.jumped += lasts;
                }
                return self.after(machine_index);
            }
        }
        Ok(())
    }

    /// Picks a running machine, with a bias towards the leader.
    fn victim(&mut self) -> Option<usize> {
        let up: Vec<_> = (0..self.machines.len())
            .filter(|machine_index| self.machines[*machine_index].is_up())
            .collect();
        let any = *up.get(self.rng.usize(..up.len().max(1)))?;
        let leader = self.leader().and_then(|leader| self.index_of(leader));
        if self.rng.bool() { leader.or(Some(any)) } else { Some(any) }
    }

    fn close(&mut self, machine_index: usize) -> Checked {
        self.log_event(|it| format!("{} is closed", it.machines[machine_index].id));
        self.drop_streams(machine_index);
        if let Some(mut node) = self.machines[machine_index].node.take() {
            if !self.is_byzantine(machine_index) {
                self.oracle.check_state(&node)?;
            }
            self.machines[machine_index].copies = std::mem::take(&mut node.copies);
            // A clean shutdown may fail on a faulty disk; the next start checks the remaining data.
            drop(node.close());
        }
        self.kill(machine_index, None)
    }

    fn blackout(&mut self) -> Checked {
        self.log_event(|_| "all nodes lose power".to_owned());
        let election = self.swarm.timeout;
        for machine_index in 0..self.machines.len() {
            if self.machines[machine_index].is_up() {
                let keep = self.keep();
                self.kill(machine_index, Some(keep))?;
                self.restart_after(machine_index, MS * 5, election);
            }
        }
        Ok(())
    }

    /// Performs one step of a rolling restart.
    pub(super) fn roll(&mut self, machine_index: usize) -> Checked {
        if !self.faults_on || machine_index >= self.machines.len() {
            return Ok(());
        }
        let election = self.swarm.timeout;
        if self.machines[machine_index].is_up() {
            self.close(machine_index)?;
            self.restart_after(machine_index, MS * 5, MS * 50);
        }
        self.plan(election / 2, Event::Roll(machine_index + 1));
        Ok(())
    }

    /// Keeps a node down while the others continue and restart. Their next checkpoint trims the log
    /// from before the restart, so the returning node needs a snapshot.
    fn absence(&mut self, machine_index: usize) -> Checked {
        // The cluster can spare only one node.
        if self.machines.iter().any(|machine| machine.incarnation > 0 && !machine.is_up()) {
            return Ok(());
        }
        self.log_event(|it| {
            format!("{} stays down for a long time", it.machines[machine_index].id)
        });
        self.kill(machine_index, None)?;
        let election = self.swarm.timeout;
        self.restart_after(machine_index, election * 4, election * 6);
        self.plan(election, Event::Roll(0));
        Ok(())
    }

    fn storm(&mut self, lasts: std::time::Duration) {
        let nodes = self.machines.len();
        let all = self.rng.bool();
        let mut links = Vec::new();
        for from in 0..nodes {
            for to in 0..nodes {
                if all || self.rng.bool() {
                    links.push((from, to));
                }
            }
        }
        self.log_event(|_| format!("network faults on {} links for {lasts:?}", links.len()));
        links.iter().for_each(|(from, to)| self.network.storm(*from, *to, true));
        self.plan(lasts, Event::Over(OngoingFault::Storm(links)));
    }

    fn cut(&mut self, kind: Kind, machine_index: usize, lasts: std::time::Duration) {
        let nodes = self.machines.len();
        let other = self.rng.usize(..nodes);
        let mut links = Vec::new();
        match kind {
            Kind::Partition => {
                let side: Vec<bool> = (0..nodes).map(|_| self.rng.bool()).collect();
                for from in 0..nodes {
                    for to in 0..nodes {
                        if side[from] != side[to] {
                            links.push((from, to));
                        }
                    }
                }
            }
            Kind::Isolation => {
                let (can_receive, can_send) =
                    [(false, false), (true, false), (false, true)][self.rng.usize(..3)];
                for peer in 0..nodes {
                    if !can_send {
                        links.push((machine_index, peer));
                    }
                    if !can_receive {
                        links.push((peer, machine_index));
                    }
                }
            }
            Kind::OneWay => links.push((machine_index, other)),
            Kind::Partial => links.extend([(machine_index, other), (other, machine_index)]),
            _ => {
                // Cut each link separately, so that each recovers at a different time.
                for peer in (0..nodes).filter(|peer| *peer != machine_index) {
                    let link = vec![(machine_index, peer), (peer, machine_index)];
                    self.network.cut(&link, true);
                    let over = self.draw(lasts / 2, lasts * 2);
                    self.plan(over, Event::Over(OngoingFault::Cut(link)));
                }
                let id = self.machines[machine_index].id;
                return self.log_event(|_| format!("{id} loses its links one by one"));
            }
        }
        self.log_event(|_| format!("{kind:?} for {lasts:?}: {links:?}"));
        self.network.cut(&links, true);
        self.plan(lasts, Event::Over(OngoingFault::Cut(links)));
    }

    /// Makes two nodes campaign almost simultaneously while the others restart. No node may vote
    /// twice.
    fn duel(&mut self) {
        self.log_event(|_| "two nodes campaign at the same time".to_owned());
        let mut machine_indexes: Vec<_> = (0..self.machines.len()).collect();
        self.rng.shuffle(&mut machine_indexes);
        for (rank, machine_index) in machine_indexes.into_iter().enumerate() {
            let incarnation = self.machines[machine_index].incarnation;
            let after = self.draw(std::time::Duration::ZERO, MS * 20);
            let event = if rank < 2 {
                Event::Campaign { machine_index, incarnation }
            } else {
                Event::QuickRestart { machine_index, incarnation }
            };
            self.plan(after, event);
        }
    }

    /// Kills a process and restarts it immediately.
    pub(super) fn quick_restart(&mut self, machine_index: usize, incarnation: u32) -> Checked {
        if self.faults_on && self.is_current(machine_index, incarnation) {
            self.log_event(|it| format!("{} is killed", it.machines[machine_index].id));
            self.kill(machine_index, None)?;
            self.restart_after(machine_index, MS, MS * 10);
        }
        Ok(())
    }

    /// Ends a temporary fault.
    pub(super) fn fault_over(&mut self, ongoing: OngoingFault) {
        if !self.faults_on {
            return;
        }
        match ongoing {
            OngoingFault::Cut(links) => self.network.cut(&links, false),
            OngoingFault::Storm(links) => {
                links.iter().for_each(|(from, to)| self.network.storm(*from, *to, false));
            }
            OngoingFault::FullDisk(machine_index) => {
                self.machines[machine_index].disk.set_capacity(None)
            }
        }
    }

    /// Draws whether a node loses its database, if the cluster can tolerate that.
    fn loses_database(&mut self, machine_index: usize) -> bool {
        self.swarm.settings.workload == Workload::Database
            && !self.swarm.heals_majority_only
            && !self.is_byzantine(machine_index)
            && self.may_wipe(self.machines[machine_index].id)
            && self.rng.bool()
    }

    /// Restarts a node without its database, but with its log.
    fn lose_database(&mut self, machine_index: usize) -> Checked {
        self.kill(machine_index, None)?;
        let machine = &mut self.machines[machine_index];
        // An armed disk fault may keep the file.
        machine.lacks_database = true;
        let _ = machine.disk.remove(DATABASE_FILE);
        self.log_event(|it| format!("the database of {} is lost", it.machines[machine_index].id));
        self.restart_after(machine_index, MS * 5, self.swarm.timeout);
        Ok(())
    }

    /// Wipes a voter's disk, if the cluster can tolerate the loss.
    fn wipe(&mut self, machine_index: usize) -> Checked {
        let id = self.machines[machine_index].id;
        if !self.may_wipe(id) {
            return Ok(());
        }
        self.log_event(|_| format!("the disk of {id} is lost"));
        self.kill(machine_index, None)?;
        self.lose(machine_index);
        Ok(())
    }

    /// Restarts a node with an empty disk. A Raft node must not vote until it is added again.
    pub(super) fn lose(&mut self, machine_index: usize) {
        self.report.wipes += 1;
        let machine = &mut self.machines[machine_index];
        let copies = std::mem::take(&mut machine.copies);
        machine.lost.absorb(copies);
        match &mut self.votes {
            Some(votes) => votes.loses(machine.id),
            // The node is unusable until the operator has removed it.
            None => machine.wiped = true,
        }
        machine.replace_disk(&mut self.rng);
        if self.votes.is_some() || self.machines[machine_index].founders.len() == 1 {
            // Configure the current voters as peers: other nodes may have joined, or replaced all
            // that this node knew. A sole Raft founder would otherwise start a new group at once.
            self.machines[machine_index].founders = self.view().0;
        }
        let election = self.swarm.timeout;
        self.restart_after(machine_index, MS * 5, election);
    }

    /// Corrupts a voter's disk with a bit flip or a misdirected write, if the cluster can tolerate
    /// the loss.
    ///
    /// Half of the time the node keeps running until it reads the corrupt data or is killed. A
    /// restart must either fail and report the corruption, or lose nothing.
    fn flip_bits(&mut self, machine_index: usize) -> Checked {
        let id = self.machines[machine_index].id;
        if !self.may_wipe(id) {
            return Ok(());
        }
        // Bypass the RNG, so that recorded seeds keep their random sequence.
        let keeps_running = self.report.faults.is_multiple_of(2);
        if !keeps_running {
            self.kill(machine_index, None)?;
        }
        let before = self.machines[machine_index].node.as_ref().map(Node::entries);
        let files = self.machines[machine_index].disk.files();
        let mut segments: Vec<_> =
            files.iter().filter(|(path, _)| path.contains("/segment-")).collect();
        // The log cannot distinguish a corrupt last block from a torn write. That block can be
        // anywhere in the newest segment, so only this segment's header is a target.
        let newest = segments.pop();
        let checkpoints = files.iter().filter(|(path, _)| path.ends_with(".redb"));
        let spots =
            segments.into_iter().chain(checkpoints).map(|(path, bytes)| (path, bytes.len()));
        let spots: Vec<_> = spots.chain(newest.map(|(path, _)| (path, SECTOR))).collect();
        if !spots.is_empty() {
            let (path, length) = spots[self.rng.usize(..spots.len())];
            let mut at = self.rng.usize(..length);
            if path.ends_with(".redb") {
                // The file is mostly empty, so pick a sector that holds data.
                let written =
                    files[path].chunks(SECTOR).map(|sector| sector.iter().any(|it| *it != 0));
                let written: Vec<_> = (0..).zip(written).filter(|(_, is)| *is).collect();
                at = written[self.rng.usize(..written.len())].0 * SECTOR + at % SECTOR;
            }
            self.machines[machine_index].corrupted = true;
            let disk = &self.machines[machine_index].disk;
            if self.rng.bool() {
                disk.flip_bits(path, at as u64, 1 << self.rng.u8(..8));
                self.log_event(|_| format!("a bit of {path} at {id} flips, at byte {at}"));
            } else {
                let bytes = &files[path];
                let from = self.rng.usize(..bytes.len()) / SECTOR * SECTOR;
                let to = at / SECTOR * SECTOR;
                disk.overwrite(path, to as u64, &bytes[from..from + SECTOR]);
                self.log_event(|_| {
                    format!("a write to byte {from} of {path} at {id} went to {to}")
                });
            }
        }
        if !keeps_running {
            return self.start(machine_index);
        }
        // Reading the whole log must now report the corruption or return the original entries.
        match (before, self.machines[machine_index].node.as_ref().map(Node::entries)) {
            (_, Some(Err(LogError::Corrupt { .. }))) => self.report.damage += 1,
            (Some(Ok(before)), Some(Ok(now))) if before != now => {
                return violation(format!("{id} read altered entries from a corrupt log"));
            }
            _ => {}
        }
        let incarnation = self.machines[machine_index].incarnation;
        self.plan(self.swarm.timeout * 4, Event::QuickRestart { machine_index, incarnation });
        Ok(())
    }
}
