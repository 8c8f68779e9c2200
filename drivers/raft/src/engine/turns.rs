//! Ticks, turns, and the membership steps that a leader takes by itself.

use quorate_driver_api::Output;
use quorate_replicator::NodeId;
use quorate_storage::{Index, Seq};

use super::{HELLO_TICKS, Participation, RaftEngine, TICK, TURNS_MAX};
use crate::core::{Core, CoreMessage, Turn, wire};
use crate::hello::Envelope;
use crate::membership::{Change, TargetRole};
use crate::packing::pack;
use crate::reads::ReadTimeouts;

impl RaftEngine {
    pub(super) fn tick(&mut self, out: &mut Output) {
        if self.sleep.since.is_some() {
            return;
        }
        out.timers.push((TICK, Some(self.timing.tick)));
        self.ticks += 1;
        self.notified.clear();
        self.reads.tick();
        if self.ticks.is_multiple_of(HELLO_TICKS) {
            self.send_hellos(out);
        }
        self.ask_whether_settled(out);
        if let Participation::Member(core) = &mut self.part {
            if self.removed_at.is_none() {
                core.tick(self.now);
                core.note_decided(out);
            } else {
                // Other nodes may not know of the removal yet, and may need this node's vote.
                core.tick_silently();
            }
        }
        self.tick_requests(out);
        self.tick_sleep(out);
    }

    /// Produces all output for the inputs since the last turn.
    pub(super) fn turn(&mut self, out: &mut Output) {
        if let Some(fault) = self.fault.take() {
            out.fault = Some(fault);
        }
        let timeouts =
            ReadTimeouts { round: 2 * self.timing.heartbeat, read: 2 * self.timing.election };
        for _ in 0..TURNS_MAX {
            let Participation::Member(core) = &mut self.part else {
                self.reads.settle(None, timeouts, out);
                break;
            };
            self.reads.settle(Some(core), timeouts, out);
            let Turn { messages, snapshots, reads, changes } = core.settle(self.now, out);
            for (name, index) in reads {
                self.reads.answered(&name, index, out);
            }
            let quiet = changes.is_empty();
            self.send(messages, snapshots, out);
            for (at, change) in changes {
                self.changed(at, &change, out);
            }
            let more = self.drive_members();
            self.settle_requests(out);
            if quiet && !more {
                break;
            }
        }
    }

    pub(super) fn send(
        &self,
        messages: Vec<(CoreMessage, Seq)>,
        snapshots: Vec<(u64, Index, wire::SnapshotHead)>,
        out: &mut Output,
    ) {
        if !messages.is_empty() {
            pack(messages, |raft_id| self.address(raft_id), &mut out.sends);
        }
        for (to, index, head) in snapshots {
            let Some((node, envelope)) = self.address(to) else { continue };
            let mut writer = envelope.begin_snapshot();
            head.write(&mut writer);
            out.snapshots.push((node, index, writer.finish()));
        }
    }

    pub(crate) fn address(&self, raft_id: u64) -> Option<(NodeId, Envelope)> {
        let Participation::Member(core) = &self.part else { return None };
        let known =
            core.members().by_raft_id(raft_id).map(|member| (member.node, member.incarnation));
        let (node, to) = known.or_else(|| self.unknown_senders.get(&raft_id).copied())?;
        let from = self.incarnation;
        Some((node, Envelope { from_id: core.id(), from, to_id: raft_id, to }))
    }

    /// Handles a delivered membership change.
    pub(super) fn changed(&mut self, at: Index, change: &Change, out: &mut Output) {
        let Participation::Member(core) = &mut self.part else { return };
        let members = core.members();
        self.wrong_directory.retain(|node| members.by_node(*node).is_some());
        self.unknown_senders.retain(|raft_id, _| *raft_id >= members.next_raft_id());
        self.last_contact.retain(|raft_id, _| {
            *raft_id >= members.next_raft_id() || members.by_raft_id(*raft_id).is_some()
        });
        if members.by_raft_id(core.id()).is_none() && core.id() < members.next_raft_id() {
            self.removed_at = Some(at);
            core.leave();
        } else if matches!(change, Change::Remove { .. } | Change::LeaveJoint) && core.leads() {
            // Best effort: a removed node that misses this is notified when it requests votes.
            let out_now = members.removed_at(at);
            for removed in out_now {
                self.notify_removed(removed.node, removed.raft_id, out);
            }
        }
    }

    /// On a leader, promotes a learner that has caught up, or leaves an applied joint
    /// configuration. Returns whether a change was proposed.
    pub(super) fn drive_members(&mut self) -> bool {
        let Participation::Member(core) = &mut self.part else { return false };
        if !core.may_propose() || core.change_is_pending() {
            return false;
        }
        match next_change(core) {
            Some(change) => core.propose_change(change),
            None => false,
        }
    }
}

/// If the leader was removed, makes the first voter campaign without waiting for a timeout.
pub(super) fn succeed_removed_leader(core: &mut Core) {
    let members = core.members();
    let gone = core.leader().is_some_and(|leader| {
        leader < members.next_raft_id() && members.by_raft_id(leader).is_none()
    });
    if gone && members.voters().next().is_some_and(|first| first.raft_id == core.id()) {
        core.campaign(true);
    }
}

fn next_change(core: &Core) -> Option<Change> {
    if core.members().is_joint() {
        return Some(Change::LeaveJoint);
    }
    let member = core.members().pending_learner()?;
    let ready = core.has_caught_up(member.raft_id);
    match member.target {
        TargetRole::Voter if ready => Some(Change::Promote { raft_id: member.raft_id }),
        TargetRole::Replace(old) if ready => Some(Change::EnterJoint { new: member.raft_id, old }),
        _ => None,
    }
}
