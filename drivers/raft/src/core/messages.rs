//! Describes the core's messages to modules that do not use `raft`.

#[cfg(test)]
use quorate_driver_api::Body;
use quorate_driver_api::Index;
use raft::eraftpb::{Message, MessageType};

use super::commit_notices::is_commit_notice;
#[cfg(test)]
use super::entries::body_of;
#[cfg(test)]
use crate::membership::{Change, ChangeEntry};

pub(crate) fn summarize(m: &Message) -> Summary {
    match m.get_msg_type() {
        MessageType::MsgAppend => Summary::Append {
            entries: m.entries.len(),
            bytes: m.entries.iter().map(|e| e.data.len()).sum(),
        },
        MessageType::MsgAppendResponse if !m.reject => {
            Summary::Ack { term: m.term, index: m.index }
        }
        MessageType::MsgHeartbeatResponse => Summary::HeartbeatResponse { term: m.term },
        _ => Summary::Other,
    }
}

pub(crate) fn is_pre_vote_request(m: &Message) -> bool {
    m.get_msg_type() == MessageType::MsgRequestPreVote
}

/// Returns whether the message may overtake appends. A commit notice would then have no effect.
pub(crate) fn is_urgent(m: &Message) -> bool {
    m.get_msg_type() != MessageType::MsgAppend && !is_commit_notice(m)
}

/// The properties of a message that matter for packing and for sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Summary {
    Append {
        entries: usize,
        bytes: usize,
    },
    /// A successful append response.
    Ack {
        term: u64,
        index: Index,
    },
    HeartbeatResponse {
        term: u64,
    },
    Other,
}

/// Formats a message for transcripts.
#[cfg(test)]
pub(crate) fn format_message(m: &Message) -> String {
    if is_commit_notice(m) {
        return format!("commitnotice term={} index={}", m.term, m.index);
    }
    let kind = format!("{:?}", m.get_msg_type());
    // "Msg" is the prefix of the variant names in `raft`, and must not change.
    let mut text = kind.trim_start_matches("Msg").to_lowercase();
    let mut add = |name: &str, value: u64| text += &format!(" {name}={value}");
    if m.term > 0 {
        add("term", m.term);
    }
    match m.get_msg_type() {
        MessageType::MsgAppend => {
            text += &format!(" after={}/{} commit={}", m.log_term, m.index, m.commit);
            for entry in m.entries.iter() {
                let body = match body_of(entry) {
                    Body::Empty => "empty".to_owned(),
                    Body::Frames(frames) => String::from_utf8_lossy(&frames).into_owned(),
                    Body::Members(change) => format_change(&change),
                };
                text += &format!(" [{}/{} {body}]", entry.term, entry.index);
            }
        }
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
            text += &format!(" last={}/{}", m.log_term, m.index);
        }
        MessageType::MsgAppendResponse if m.reject => {
            text += &format!(" refused={} hint={}/{}", m.index, m.log_term, m.reject_hint);
        }
        MessageType::MsgAppendResponse | MessageType::MsgReadIndexResp => add("index", m.index),
        MessageType::MsgHeartbeat => add("commit", m.commit),
        _ if m.reject => text += " refused",
        _ => {}
    }
    text
}

/// Formats a membership change for transcripts.
#[cfg(test)]
pub(crate) fn format_change(bytes: &[u8]) -> String {
    match ChangeEntry::decode(bytes).expect("this driver encoded the change").change {
        Change::AddLearner { raft_id, node, target, .. } => {
            format!("add {node} as {raft_id}, to {target:?}").to_lowercase()
        }
        change => format!("{change:?}").to_lowercase(),
    }
}
