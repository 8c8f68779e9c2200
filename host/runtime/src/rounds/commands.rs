//! The first step of a *round*, one pass of the node's event loop: passes each command to the
//! *core* of its group, which is the group's logic without I/O. Waking a group schedules its core
//! to run.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_host_core::Packet;
use quorate_replicator::{Consistency, Position};

use super::Rounds;
use crate::disk::edits::Found;
use crate::disk::room::Room;
use crate::fitness::DiskCondition;
use crate::peers::snapshots::SnapshotReport;
use crate::rounds::group_slot::GroupSlot;
use crate::rounds::held_calls::Groups;
use crate::rounds::peer_reports::Report;
use crate::threads::command::{Command, ForGroup, NoCut, Proposed};

impl Rounds {
    /// If the group has just restored a snapshot, checks it against this build's replicated types.
    /// Stops the group if the build would lose stored fields, or needs fields that the snapshot
    /// lacks.
    fn check_snapshot(&mut self, group: usize) {
        let GroupSlot { core, effects, .. } = &mut self.groups[group];
        let Some(guard) = &self.edits else { return };
        let Position { group, index, .. } = core.position();
        let Some(found) = core.newly_restored().map(|it| Found::new(group, index, it)) else {
            return;
        };
        if let Err(refusal) = guard.check_snapshot(&[found]) {
            core.fail(refusal.to_string(), effects);
        }
    }

    /// Handles one command from a client, a peer or a worker thread.
    pub(super) fn handle(&mut self, now: Duration, command: Command) {
        if let Some(time) = &mut self.runtime_time {
            time.finished(&command);
        }
        match command {
            Command::Group(group, ForGroup::Propose(proposed, deadline)) => {
                self.propose(now, group, proposed, deadline);
            }
            Command::ProposeEach(parts, deadline) => {
                parts.into_iter().for_each(|(group, it)| self.propose(now, group, it, deadline));
            }
            Command::Group(group, command) => {
                self.schedule.wake(group);
                // Do the node-wide bookkeeping first. The group itself gets the command below.
                match command {
                    ForGroup::Durable(seq) => {
                        self.fitness.flushes.durable(self.fitness.now, group, seq)
                    }
                    // The clock behind `now` stops while the computer is suspended. Tell the group
                    // about that time, or a read with bounded staleness could return data that is
                    // too old.
                    ForGroup::Read(Consistency::Bounded(_), ..) => {
                        self.groups[group].core.set_suspended(now, self.clock.suspended());
                    }
                    ForGroup::JobFinished(_) => {
                        self.shared.status_cache().jobs.remove(&group);
                    }
                    ForGroup::Decided(..) | ForGroup::Rewind(..) => self.prepare_log_read(),
                    ForGroup::Checkpointed(..) => {
                        // A new checkpoint normally lets the group trim its log. Prevent that while
                        // a backup reads the log, or while it is the only intact copy of the state.
                        // `Room::expire` has the disk space divided anew between log and
                        // checkpoints.
                        let is_held = self.shared.log_holds.load(Ordering::SeqCst) > 0
                            || self.shared.status_cache().needs_log.contains(&group);
                        self.groups[group].core.hold_log(is_held);
                        self.room.iter_mut().for_each(Room::expire);
                    }
                    ForGroup::Installed(_) => {
                        self.fitness.end_install(group);
                        self.room.iter_mut().for_each(Room::expire);
                    }
                    _ => {}
                }
                let ends_job = matches!(command, ForGroup::JobFinished(_));
                let may_restore = ends_job || matches!(command, ForGroup::Installed(_));
                if self.is_current(group, &command) {
                    self.meter.command(now, group, &command);
                    self.groups[group].handle(now, command);
                }
                if may_restore {
                    self.check_snapshot(group);
                }
                if ends_job {
                    self.continue_close(now, group);
                }
            }
            // All groups of this call must admit their frames, or none. `hold` ensures that.
            Command::ProposeSpread(parts, deadline) => self.hold(now, parts, deadline),
            // A proposal waits until its namespace has moved to another group.
            Command::Park(call) => self.parked.add(call),
            Command::Packet(from, group, packet, permit) => {
                if let Some(network) = &mut self.network
                    && network.heard(from, now)
                {
                    self.report_peer(from, Report::Alive(true));
                }
                self.peer_reports.heard(from);
                if matches!(packet, Packet::Stopped) {
                    self.fitness.reported(from, DiskCondition::Stopped);
                }
                if let Packet::Alive(members) = packet {
                    // A liveness packet must not wake the group.
                    if let Some(network) = &mut self.network {
                        network.receive_members(now, from, members);
                    }
                } else {
                    self.schedule.wake(group);
                    let slot = &mut self.groups[group];
                    slot.core.packet(now, from, packet, &mut slot.effects);
                }
                // The packet no longer counts against the limit of queued bytes.
                drop(permit);
            }
            // A backup needs a *cut*: the positions of all groups at one instant.
            Command::Cut(router, responder) => {
                self.prepare_log_read();
                let cuts = self.groups.iter().map(|slot| {
                    let no_cut =
                        if slot.core.delays_cut() { NoCut::Delayed } else { NoCut::Refused };
                    slot.core.cut(now).map_err(no_cut)
                });
                let cuts: Result<_, _> = cuts.collect();
                // Moving a namespace takes steps in both its old and its new group. The cut is
                // *torn* if one group is too far ahead: a restore would lose the namespace, or
                // serve it twice.
                let torn = router.and_then(|router| router.torn_move());
                // A send fails only if the caller has stopped waiting.
                let _ = responder.send(cuts.map(|cuts| (cuts, torn)));
            }
            Command::PeerGone(node) => self.peer_gone(now, node),
            Command::PeerTrouble(node, trouble) => self.fitness.reported(node, trouble),
            Command::LogFailed(cause) => self.fail_all(&cause.to_string()),
            Command::MaintainLog(unreadable) => self.drop_unreadable(now, unreadable),
            Command::FetchDamaged(group, fetch) => self.postpone_fetch(now, group, fetch),
            Command::Tick => {}
            Command::Measured(sample) => self.room.iter_mut().for_each(|it| it.measured(sample)),
            Command::Close => {
                self.parked.wake_all();
                self.begin_close(now);
            }
        }
    }

    /// Passes a proposal to its group. While disk space is short, `hold` takes it instead, and
    /// decides whether it may pass, must wait for space, or is refused.
    #[inline]
    fn propose(&mut self, now: Duration, group: usize, proposed: Proposed, deadline: Duration) {
        if self.fitness.is_full() {
            return self.hold(now, vec![(group, proposed)], deadline);
        }
        self.schedule.wake(group);
        self.meter.proposal(proposed.began());
        self.groups[group].propose(proposed, deadline);
    }

    /// Adds a call to the queue in which calls wait until their groups can take them, or `deadline`
    /// passes. Each of the `parts` has the index of a group, and the call's frames for that group.
    fn hold(&mut self, now: Duration, parts: Vec<(usize, Proposed)>, deadline: Duration) {
        let Self { groups, schedule, shared, .. } = self;
        self.held.add(now, parts, deadline, Groups { slots: groups, schedule, shared });
    }

    fn prepare_log_read(&mut self) {
        if let Err(cause) = self.make_log_readable() {
            self.fail_all(&cause.to_string());
        }
    }

    /// Returns `false` for the report of a snapshot that has since been replaced or discarded.
    fn is_current(&self, group: usize, command: &ForGroup) -> bool {
        let ForGroup::Snapshot(report) = command else { return true };
        matches!(report, SnapshotReport::Unreadable { .. })
            || self.network.as_ref().is_some_and(|network| network.is_current(group, report))
    }
}
