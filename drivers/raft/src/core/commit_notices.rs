//! How followers learn the commit index when no other message carries it.
//!
//! Appends, heartbeats and read answers all carry the commit index, so a busy leader sends nothing
//! for a commit. If no such message follows, it sends a *commit notice*: at once to a follower
//! whose callers wait for the commit, and after [`COMMIT_DELAY`] to the others.
//!
//! A notice is a read answer with an empty request id. A follower of any version commits up to its
//! index if the entry there has the leader's term, finds no matching request, and does not reply.
//! The next heartbeat makes up for a lost notice.

use quorate_driver_api::{Index, Now, Output};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{ProgressState, Raft, StateRole};

use super::store::Store;
use crate::membership::RaftId;
use crate::timing::{COMMIT_DELAY, COMMIT_TIMER};

#[derive(Debug, Default)]
pub(super) struct CommitNotices {
    /// The members that this node has sent to since it became the leader.
    followers: Vec<Follower>,
    is_timer_set: bool,
}

#[derive(Debug)]
struct Follower {
    raft_id: RaftId,
    /// The highest commit index that the leader has sent to this follower.
    sent: Index,
    /// The follower's callers wait for commits up to this index.
    awaited: Index,
    /// When a notice is due, unless another message carries the commit index first.
    due: Option<Now>,
}

impl CommitNotices {
    /// Records that callers on a follower wait for the commit of `index`.
    pub(super) fn set_awaited(&mut self, raft: &Raft<Store>, raft_id: RaftId, index: Index) {
        let follower = self.follower(raft, raft_id);
        follower.awaited = follower.awaited.max(index);
    }

    pub(super) const fn on_timer(&mut self) {
        self.is_timer_set = false;
    }

    /// Adds the notices that are due to the messages of `raft`, and sets the timer for the others.
    /// Call this before the messages are taken.
    pub(super) fn send_due(&mut self, raft: &mut Raft<Store>, now: Now, out: &mut Output) {
        if raft.state != StateRole::Leader {
            return self.followers.clear();
        }
        self.record_messages(raft);
        let mut next_due: Option<Now> = None;
        for follower in &mut self.followers {
            let Some(index) = follower.unsent_commit(raft) else { continue };
            let due = *follower.due.get_or_insert(now + COMMIT_DELAY);
            if follower.sent < follower.awaited || due <= now {
                follower.notify(raft, index);
            } else {
                next_due = Some(next_due.map_or(due, |next| next.min(due)));
            }
        }
        // A timer that is already set expires earlier. Moving it would cost the host on each batch.
        if let Some(due) = next_due.filter(|_| !self.is_timer_set) {
            self.is_timer_set = true;
            out.timers.push((COMMIT_TIMER, Some(due - now)));
        }
    }

    /// Sends all delayed notices, because the leader is about to step down.
    pub(super) fn send_all(&mut self, raft: &mut Raft<Store>) {
        self.record_messages(raft);
        for follower in &mut self.followers {
            if let Some(index) = follower.unsent_commit(raft) {
                follower.notify(raft, index);
            }
        }
    }

    /// Drops the followers that are no longer members.
    pub(super) fn forget_removed(&mut self, raft: &Raft<Store>) {
        self.followers.retain(|follower| raft.prs().get(follower.raft_id).is_some());
    }

    /// Records the commit indexes in the messages that `raft` is about to send.
    fn record_messages(&mut self, raft: &Raft<Store>) {
        for message in &raft.msgs {
            let commit = match message.get_msg_type() {
                MessageType::MsgAppend => {
                    message.commit.min(message.index + message.entries.len() as u64)
                }
                MessageType::MsgHeartbeat => message.commit,
                MessageType::MsgReadIndexResp => match raft.prs().get(message.to) {
                    Some(progress) if progress.matched >= message.index => message.index,
                    // The answer may overtake the entries, and then commits nothing.
                    Some(_) => {
                        self.set_awaited(raft, message.to, message.index);
                        continue;
                    }
                    None => continue,
                },
                _ => continue,
            };
            self.follower(raft, message.to).record_sent(commit);
        }
    }

    fn follower(&mut self, raft: &Raft<Store>, raft_id: RaftId) -> &mut Follower {
        let known = self.followers.iter().position(|follower| follower.raft_id == raft_id);
        let position = known.unwrap_or_else(|| {
            // A new leader does not know which followers forwarded the entries of earlier terms.
            let awaited = raft.raft_log.last_index();
            self.followers.push(Follower { raft_id, sent: 0, awaited, due: None });
            self.followers.len() - 1
        });
        &mut self.followers[position]
    }
}

impl Follower {
    /// Returns the index that a notice would commit on this follower, if any.
    fn unsent_commit(&self, raft: &Raft<Store>) -> Option<Index> {
        if self.sent >= raft.raft_log.committed {
            return None;
        }
        let progress = raft.prs().get(self.raft_id)?;
        let index = raft.raft_log.committed.min(progress.next_idx - 1);
        let is_effective = progress.state == ProgressState::Replicate
            && index > self.sent
            && raft.raft_log.match_term(index, raft.term);
        is_effective.then_some(index)
    }

    fn notify(&mut self, raft: &mut Raft<Store>, index: Index) {
        let mut notice = Message::default();
        notice.set_msg_type(MessageType::MsgReadIndexResp);
        (notice.from, notice.to) = (raft.id, self.raft_id);
        (notice.term, notice.index) = (raft.term, index);
        notice.set_entries(vec![Entry::default()].into());
        raft.msgs.push(notice);
        self.record_sent(index);
    }

    const fn record_sent(&mut self, commit: Index) {
        if commit > self.sent {
            (self.sent, self.due) = (commit, None);
        }
    }
}

/// Returns whether the message is a commit notice.
pub(super) fn is_commit_notice(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgReadIndexResp
        && message.entries.iter().all(|request_id| request_id.data.is_empty())
}
