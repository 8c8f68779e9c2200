//! Wire encoding of the core's messages. Every field is validated before the core sees it.
//!
//! Entry bodies travel outside the head, and share their buffers with the log.

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{Body, Index};
use raft::eraftpb::{Entry, Message, MessageType};

use super::entries::{body_of, core_entry_with};
use crate::head::read_term;
use crate::membership::{NUMBER_MAX, RaftId};

/// Maximum number of entries in one append.
const ENTRIES_MAX: usize = 16_384;

/// Maximum length of a read request's id, as the requester sends it.
const REQUEST_ID_BYTES_MAX: usize = 24;

/// Maximum length of that id with the leader's suffix.
const CONTEXT_BYTES_MAX: usize = REQUEST_ID_BYTES_MAX + 8;

/// Marks a vote request of a leadership transfer. `raft` matches it, so it must not change.
const TRANSFER: &[u8] = b"CampaignTransfer";

const APPEND: u8 = 1;
const APPEND_REPLY: u8 = 2;
const VOTE: u8 = 3;
const VOTE_REPLY: u8 = 4;
const PRE_VOTE: u8 = 5;
const PRE_VOTE_REPLY: u8 = 6;
const HEARTBEAT: u8 = 7;
const HEARTBEAT_REPLY: u8 = 8;
const READ: u8 = 9;
const READ_REPLY: u8 = 10;
const TIMEOUT_NOW: u8 = 11;
/// Only nodes with a database send this, and no release without it can be their peer.
const SNAPSHOT_REQUEST: u8 = 12;

/// Appends a message to a head, and its bodies to `bodies`. Returns `false` for a kind that is
/// never sent.
pub(crate) fn write_message(m: &Message, writer: &mut Writer, bodies: &mut Vec<Bytes>) -> bool {
    match m.get_msg_type() {
        MessageType::MsgAppend => {
            writer.u8(APPEND).u64(m.term).u64(m.log_term).u64(m.index).u64(m.commit);
            writer.count(m.entries.len());
            for entry in m.entries.iter() {
                let (kind, body) = match body_of(entry) {
                    Body::Empty => (0, None),
                    Body::Frames(frames) => (1, Some(frames)),
                    Body::Members(change) => (2, Some(change)),
                };
                writer.u64(entry.term).u8(kind);
                bodies.extend(body);
            }
        }
        MessageType::MsgAppendResponse if m.request_snapshot > 0 => {
            writer.u8(SNAPSHOT_REQUEST).u64(m.term).u64(m.request_snapshot);
        }
        MessageType::MsgAppendResponse => {
            writer.u8(APPEND_REPLY).u64(m.term).u64(m.index).u64(m.commit);
            writer.bool(m.reject).u64(m.reject_hint).u64(m.log_term);
        }
        MessageType::MsgRequestVote => write_vote(VOTE, m, writer),
        MessageType::MsgRequestPreVote => write_vote(PRE_VOTE, m, writer),
        MessageType::MsgRequestVoteResponse => write_vote_reply(VOTE_REPLY, m, writer),
        MessageType::MsgRequestPreVoteResponse => write_vote_reply(PRE_VOTE_REPLY, m, writer),
        MessageType::MsgHeartbeat => {
            writer.u8(HEARTBEAT).u64(m.term).u64(m.commit).short_bytes(&m.context);
        }
        MessageType::MsgHeartbeatResponse => {
            writer.u8(HEARTBEAT_REPLY).u64(m.term).u64(m.commit).short_bytes(&m.context);
        }
        MessageType::MsgReadIndex => {
            writer.u8(READ).short_bytes(&m.entries[0].data);
        }
        MessageType::MsgReadIndexResp => {
            writer.u8(READ_REPLY).u64(m.term).u64(m.index).short_bytes(&m.entries[0].data);
        }
        MessageType::MsgTimeoutNow => {
            writer.u8(TIMEOUT_NOW).u64(m.term);
        }
        // Snapshots use streams, proposals are forwarded as frames, and all other kinds are local.
        _ => return false,
    }
    true
}

fn write_vote(kind: u8, m: &Message, writer: &mut Writer) {
    writer.u8(kind).u64(m.term).u64(m.log_term).u64(m.index).u64(m.commit).u64(m.commit_term);
    writer.bool(&m.context[..] == TRANSFER);
}

fn write_vote_reply(kind: u8, m: &Message, writer: &mut Writer) {
    writer.u8(kind).u64(m.term).bool(m.reject).u64(m.commit).u64(m.commit_term);
}

/// Decodes one message. Its sender and receiver come from the envelope.
pub(crate) fn read_message(
    reader: &mut Reader<'_>,
    bodies: &mut impl Iterator<Item = Bytes>,
    from: RaftId,
    to: RaftId,
) -> Result<Message, Malformed> {
    let mut m = Message { from, to, ..Message::default() };
    let kind = reader.u8()?;
    match kind {
        APPEND => {
            m.set_msg_type(MessageType::MsgAppend);
            m.term = read_term(reader)?;
            (m.log_term, m.index) = (read_number(reader)?, read_number(reader)?);
            m.commit = read_number(reader)?;
            check_position(m.index, m.log_term, m.term)?;
            m.set_entries(read_entries(reader, &m, bodies)?.into());
        }
        APPEND_REPLY => {
            m.set_msg_type(MessageType::MsgAppendResponse);
            m.term = read_term(reader)?;
            (m.index, m.commit) = (read_number(reader)?, read_number(reader)?);
            m.reject = reader.bool()?;
            (m.reject_hint, m.log_term) = (read_number(reader)?, read_number(reader)?);
            if m.reject && m.reject_hint > m.index || m.log_term > m.term {
                return Err(Malformed("a rejection hint is out of range"));
            }
        }
        SNAPSHOT_REQUEST => {
            m.set_msg_type(MessageType::MsgAppendResponse);
            (m.term, m.request_snapshot, m.reject) =
                (read_term(reader)?, read_number(reader)?, true);
            if m.request_snapshot == 0 {
                return Err(Malformed("a snapshot request has no index"));
            }
        }
        VOTE | PRE_VOTE => {
            m.set_msg_type(match kind {
                VOTE => MessageType::MsgRequestVote,
                _ => MessageType::MsgRequestPreVote,
            });
            m.term = read_term(reader)?;
            (m.log_term, m.index) = (read_number(reader)?, read_number(reader)?);
            (m.commit, m.commit_term) = (read_number(reader)?, read_number(reader)?);
            check_position(m.index, m.log_term, m.term - 1)?;
            if m.commit > m.index || m.commit_term > m.log_term {
                return Err(Malformed("a candidate's commit index is beyond its log"));
            }
            if reader.bool()? {
                m.context = Bytes::from_static(TRANSFER);
            }
        }
        VOTE_REPLY | PRE_VOTE_REPLY => {
            m.set_msg_type(match kind {
                VOTE_REPLY => MessageType::MsgRequestVoteResponse,
                _ => MessageType::MsgRequestPreVoteResponse,
            });
            (m.term, m.reject) = (read_term(reader)?, reader.bool()?);
            (m.commit, m.commit_term) = (read_number(reader)?, read_number(reader)?);
        }
        HEARTBEAT | HEARTBEAT_REPLY => {
            m.set_msg_type(match kind {
                HEARTBEAT => MessageType::MsgHeartbeat,
                _ => MessageType::MsgHeartbeatResponse,
            });
            (m.term, m.commit) = (read_term(reader)?, read_number(reader)?);
            m.context = Bytes::copy_from_slice(reader.short_bytes(CONTEXT_BYTES_MAX)?);
        }
        READ | READ_REPLY => {
            let (kind, bytes_max) = match kind {
                READ => (MessageType::MsgReadIndex, REQUEST_ID_BYTES_MAX),
                _ => (MessageType::MsgReadIndexResp, CONTEXT_BYTES_MAX),
            };
            m.set_msg_type(kind);
            if kind == MessageType::MsgReadIndexResp {
                (m.term, m.index) = (read_term(reader)?, read_number(reader)?);
            }
            let data = Bytes::copy_from_slice(reader.short_bytes(bytes_max)?);
            m.set_entries(vec![Entry { data, ..Entry::default() }].into());
        }
        TIMEOUT_NOW => {
            m.set_msg_type(MessageType::MsgTimeoutNow);
            m.term = read_term(reader)?;
        }
        _ => return Err(Malformed("unknown message kind")),
    }
    Ok(m)
}

fn read_entries(
    reader: &mut Reader<'_>,
    m: &Message,
    bodies: &mut impl Iterator<Item = Bytes>,
) -> Result<Vec<Entry>, Malformed> {
    let count = reader.count(ENTRIES_MAX, 9)?;
    let mut entries = Vec::with_capacity(count);
    let (mut index, mut previous_term) = (m.index, m.log_term);
    for _ in 0..count {
        let entry_term = read_term(reader)?;
        if entry_term < previous_term || entry_term > m.term {
            return Err(Malformed("entry terms decrease, or exceed the leader's term"));
        }
        (index, previous_term) = (index + 1, entry_term);
        let mut body = || bodies.next().ok_or(Malformed("a body is missing"));
        let mut entry = core_entry_with(match reader.u8()? {
            0 => Body::Empty,
            1 => Body::Frames(body()?),
            2 => Body::Members(body()?),
            _ => return Err(Malformed("unknown entry kind")),
        });
        (entry.index, entry.term) = (index, entry_term);
        entries.push(entry);
    }
    Ok(entries)
}

fn read_number(reader: &mut Reader<'_>) -> Result<u64, Malformed> {
    reader.u64_up_to(NUMBER_MAX)
}

/// Checks that only index 0 has term 0, and that the term is at most `term_max`.
fn check_position(index: Index, log_term: u64, term_max: u64) -> Result<(), Malformed> {
    if (index == 0) != (log_term == 0) || log_term > term_max {
        return Err(Malformed("an index and its term are inconsistent"));
    }
    Ok(())
}
