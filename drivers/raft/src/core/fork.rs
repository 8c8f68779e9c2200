//! Notices that a leader lacks entries that this node has committed.
//!
//! Raft rules that out, unless voters forget: for example, when a disk is rolled back to a snapshot
//! of its machine. `raft` never compares committed entries, so it would follow such a leader.

use quorate_driver_api::Index;
use raft::eraftpb::{Message, MessageType};

use super::Core;
use super::error::CoreError;

impl Core {
    /// # Errors
    ///
    /// Fails if `message` shows that its sender has another entry at a committed index.
    pub(super) fn check_for_fork(&self, message: &Message) -> Result<(), CoreError> {
        // If two logs share an entry, they share all earlier ones.
        let entries = message.entries.iter().take_while(|it| it.index <= self.committed());
        let (index, term) = match message.get_msg_type() {
            MessageType::MsgAppend => {
                entries.last().map_or((message.index, message.log_term), |it| (it.index, it.term))
            }
            // A leader answers only once it has committed an entry of its own term.
            MessageType::MsgReadIndexResp => (message.index, message.term),
            _ => return Ok(()),
        };
        if message.term < self.term() || !self.contradicts_commit(index, term) {
            return Ok(());
        }
        Err(CoreError::Fork { term: message.term, index, committed: self.committed() })
    }

    fn contradicts_commit(&self, index: Index, term: u64) -> bool {
        let log = &self.raw.raft.raft_log;
        if index > log.committed || term == 0 {
            return false;
        }
        // A trimmed entry is no newer than the oldest one whose term is known.
        let oldest = log.first_index() - 1;
        log.term(index.max(oldest)).is_ok_and(|own| term > own || term < own && index >= oldest)
    }
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::Body;

    use super::*;
    use crate::RaftConfig;
    use crate::core::fixture::Cluster;

    #[test]
    fn only_a_current_leader_with_another_committed_entry_is_a_fork() {
        let mut cluster = Cluster::elected_with(3, &RaftConfig::default());
        for _ in 0..4 {
            cluster.core(1).propose(Body::Empty);
            cluster.stabilize();
        }
        let core = cluster.core(1);
        core.raw.mut_store().trim(2);
        let (own, last) = (core.term(), core.committed());
        for (kind, term, index, log_term, is_fork) in [
            (MessageType::MsgAppend, own + 1, last, own + 1, true),
            (MessageType::MsgAppend, own + 1, 1, own + 1, true),
            (MessageType::MsgReadIndexResp, own + 1, last, 0, true),
            (MessageType::MsgAppend, own + 1, last, own, false),
            (MessageType::MsgAppend, own + 1, 1, own, false),
            (MessageType::MsgAppend, own + 1, last + 1, own + 1, false),
            (MessageType::MsgAppend, own - 1, last, own + 1, false),
            (MessageType::MsgReadIndexResp, own, last, 0, false),
        ] {
            let mut message = Message { term, index, log_term, ..Message::default() };
            message.set_msg_type(kind);
            assert_eq!(core.check_for_fork(&message).is_err(), is_fork, "{message:?}");
        }
    }
}
