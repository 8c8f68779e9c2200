//! Keeps the leader from sending a follower more than its link can carry.
//!
//! At each heartbeat, `raft` repeats its probe, or sends one append beyond a full window, in case a
//! message was lost. That alone can fill a slow link. An empty append reveals a loss just as well.

use quorate_replicator::NodeId;
use raft::eraftpb::{Message, MessageType};
use raft::{Inflights, ProgressState};

use super::progress::end_needless_probe;
use super::{APPENDS_IN_FLIGHT, Core, is_urgent};
use crate::membership::RaftId;

/// A probe carries its entries only up to this size.
const PROBE_BYTES_MAX: usize = 16 << 10;

impl Core {
    pub(crate) fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        let Some(follower) = self.members.by_node(node).map(|it| it.raft_id) else { return };
        match is_congested {
            true => self.flow.congested.insert(follower),
            false => self.flow.congested.remove(&follower),
        };
        // The acknowledgements of the appends that have waited bring the next ones.
        self.limit_inflight(follower);
    }

    /// Bounds the bytes in flight to a follower, although `raft` can only limit messages.
    ///
    /// At the byte limit no further message is sent. A lagging follower gets full appends, so its
    /// message limit is the byte limit divided by their size.
    pub(super) fn limit_inflight(&mut self, follower: RaftId) {
        if !self.is_leader() || follower == self.id() {
            return;
        }
        let store = self.store();
        let Some(progress) = self.raw.raft.prs().get(follower) else { return };
        let sent = store.bytes_up_to(progress.next_idx.saturating_sub(1));
        let in_flight = sent.saturating_sub(store.bytes_up_to(progress.matched));
        let messages = if self.flow.congested.contains(&follower) {
            0
        } else if in_flight >= self.config.inflight_bytes as u64 {
            1
        } else if store.bytes_after(progress.matched) > self.config.append_bytes_max as u64 {
            (self.config.inflight_bytes / self.config.append_bytes_max).clamp(1, APPENDS_IN_FLIGHT)
        } else {
            APPENDS_IN_FLIGHT
        };
        self.raw.raft.adjust_max_inflight_msgs(follower, messages);
    }

    /// Returns whether a message of the leader may have waited on a full link, and adds no entry.
    pub(crate) fn is_late_without_news(&self, message: &Message) -> bool {
        let last = message.entries.last().map_or(0, |it| it.index).max(message.index);
        !is_urgent(message)
            && (Some(message.from), message.term) == (self.leader(), self.term())
            && last <= self.last_index()
    }

    /// Removes the entries of a large probe. The follower gets them once it has accepted the probe.
    pub(super) fn shorten_probe(&mut self, append: &mut Message) {
        let is_probed =
            |to| self.raw.raft.prs().get(to).is_some_and(|it| it.state == ProgressState::Probe);
        if append.entries.iter().map(|it| it.data.len()).sum::<usize>() > PROBE_BYTES_MAX
            && is_probed(append.to)
        {
            append.entries.clear();
            self.flow.probed_empty.insert(append.to);
        }
    }

    pub(super) fn step_append_response(&mut self, response: Message) {
        let Message { from, index, term, reject, .. } = response;
        let _ = self.raw.step(response);
        end_needless_probe(&mut self.raw.raft, from);
        // `raft` ends a probe only if the follower acknowledges a further entry.
        if !reject
            && self.flow.probed_empty.remove(&from)
            && self.is_leader()
            && term == self.term()
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(from)
            && (progress.state, progress.matched) == (ProgressState::Probe, index)
        {
            progress.become_replicate();
            self.raw.raft.send_append(from);
        }
    }

    pub(super) fn step_heartbeat_response(&mut self, response: Message) {
        let follower = response.from;
        let append = self.append_beyond_window(follower).filter(|_| response.term == self.term());
        let Some(append) = append else { return drop(self.raw.step(response)) };
        // In a window without slots, `raft` can free none.
        let mut window = Inflights::new(0);
        self.swap_window(follower, &mut window);
        let _ = self.raw.step(response);
        self.swap_window(follower, &mut window);
        if !self.flow.congested.contains(&follower) {
            self.raw.raft.msgs.push(append);
        }
    }

    fn swap_window(&mut self, follower: RaftId, window: &mut Inflights) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower) {
            std::mem::swap(&mut progress.ins, window);
        }
    }

    /// If the window of a follower is full, returns an empty append that follows those in flight.
    fn append_beyond_window(&self, follower: RaftId) -> Option<Message> {
        let progress = self.raw.raft.prs().get(follower).filter(|_| self.is_leader())?;
        (progress.state == ProgressState::Replicate && progress.ins.full()).then_some(())?;
        let (index, mut append) = (progress.next_idx - 1, Message::default());
        append.set_msg_type(MessageType::MsgAppend);
        (append.from, append.to, append.term) = (self.id(), follower, self.term());
        (append.index, append.log_term) = (index, self.store().term_of(index)?);
        append.commit = self.committed();
        Some(append)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use quorate_driver_api::{Body, Now, Output, Record};

    use crate::config::RaftConfig;
    use crate::core::Turn;
    use crate::core::fixture::Cluster;

    #[test]
    fn only_an_append_of_the_leader_within_the_log_has_no_news() {
        let (mut cluster, mut append) = (Cluster::elected(3), super::Message::default());
        let follower = cluster.core(2);
        append.set_msg_type(super::MessageType::MsgAppend);
        let (term, last) = (follower.term(), follower.last_index());
        let found = [(1, term, last), (1, term, last + 1), (3, term + 1, last)].map(|sent| {
            (append.from, append.term, append.index) = sent;
            follower.is_late_without_news(&append)
        });
        assert_eq!(found, [true, false, false]);
    }

    #[test]
    fn follower_applies_the_durable_part_of_a_burst() {
        let (mut cluster, held) = (Cluster::elected(3), RefCell::new(Vec::new()));
        let first = cluster.core(2).last_index() + 1;
        for _ in 0..3 {
            cluster.core(1).propose(Body::Frames("frames".into()));
            cluster.stabilize_without(|it| {
                held.borrow_mut().extend((it.to == 2).then(|| it.clone()));
                it.to == 2
            });
        }
        let (follower, mut turn, mut out) = (cluster.core(2), Turn::default(), Output::default());
        // An `Output` numbers the writes, and the follower has already made some.
        (0..100).for_each(|_| _ = out.write(false, Record::Trim { below: 0 }));
        held.take().into_iter().for_each(|message| follower.receive(message).unwrap());
        follower.settle(Now::ZERO, &mut turn, &mut out);
        for durable in 0..=3 {
            follower.on_durable(100 + durable);
            follower.settle(Now::ZERO, &mut turn, &mut out);
            assert_eq!(follower.delivered, first + durable - 1);
        }
    }

    #[test]
    fn heartbeats_add_no_entries_to_a_full_window_or_a_probe_but_reveal_their_loss() {
        for is_probed in [false, true] {
            let config = RaftConfig { inflight_bytes: 1 << 20, ..RaftConfig::default() };
            let (mut cluster, entries) = (Cluster::elected_with(3, &config), Cell::new(0));
            if is_probed {
                cluster.core(1).raw.report_unreachable(2);
            }
            for _ in 0..5 {
                cluster.core(1).propose(Body::Frames(vec![0; 1 << 20].into()));
                cluster.core(1).raw.ping();
                cluster.stabilize_without(|it| {
                    let is_lost = it.to == 2 && it.get_msg_type() == super::MessageType::MsgAppend;
                    entries.set(entries.get() + usize::from(is_lost) * it.entries.len());
                    is_lost
                });
            }
            assert_eq!(entries.get(), usize::from(!is_probed));
            cluster.heartbeat();
            assert_eq!(cluster.core(2).last_index(), cluster.core(1).last_index());
        }
    }
}
