//! Entry points for `fuzz/`, which decode untrusted input and encode it again.

use bytes::Bytes;
use quorate_certificate::{ChainId, ChangeProposal};
use quorate_driver_api::Message;
use quorate_replicator::LogTime;

use crate::attestation;
use crate::mark::Mark;
use crate::message::{self, PeerMessage};
use crate::state_record::StateRecord;
use crate::tendermint::round_trip_note;

/// Round-trips a message between engines.
pub fn said(chain: &ChainId, message: &Message) -> Option<Message> {
    Some(match PeerMessage::decode(chain, message).ok()? {
        PeerMessage::Consensus(consensus_message, block) => {
            let block = block.as_deref().map(|block| (&block.head, &block.body));
            message::consensus(chain, &consensus_message.encode(), block)
        }
        PeerMessage::Status { height, asks } => message::status(chain, height, asks),
        PeerMessage::Flushing { height, value } => message::flushing(chain, height, &value),
        PeerMessage::Flushed { time } => message::flushed(chain, time),
        PeerMessage::FarBehind(is_far_behind) => message::far_behind(chain, is_far_behind),
        PeerMessage::Wake { height } => message::wake(chain, height),
        PeerMessage::Ask { from } => message::ask(chain, from),
        PeerMessage::Heights(heights) => {
            let parts = |it: &message::CertifiedBlock| (it.block.head.clone(), it.proof.clone());
            let parts: Vec<_> = heights.iter().map(parts).collect();
            let bodies = heights.iter().map(|height| &height.block.body);
            let heights = parts.iter().zip(bodies);
            message::heights(chain, heights.map(|((head, proof), body)| (head, proof, body)))
        }
        PeerMessage::Read { nonce } => message::read(chain, nonce),
        PeerMessage::Frontier { nonce, height } => message::frontier(chain, nonce, height),
        PeerMessage::Hello { incarnation, since } => message::hello(chain, &incarnation, since),
        PeerMessage::Welcome { incarnation, since, answer } => {
            message::welcome(chain, (&incarnation, since), answer)
        }
        PeerMessage::Probe { height, round, asks } => message::probe(chain, height, round, asks),
        PeerMessage::Delivery { first, step } => message::delivery(chain, first, step),
        PeerMessage::Compare => message::compare(chain),
        PeerMessage::Attestation { index, signature } => message::attest(chain, index, &signature),
        PeerMessage::Time { log_time, asks } => {
            message::time(chain, LogTime::from_ms(log_time), asks)
        }
        PeerMessage::Approvals { epoch, change_proposal, approvals } => {
            let change_proposal = ChangeProposal::decode(&change_proposal).ok()?;
            message::approvals(chain, epoch, &change_proposal, &approvals.into_iter().collect())
        }
    })
}

/// Round-trips a mark, as stored in checkpoints and sent with snapshots.
pub fn mark(chain: &ChainId, bytes: &[u8]) -> Option<Bytes> {
    Mark::decode(chain, bytes).ok().map(|mark| mark.encode())
}

/// Round-trips the attestations of a snapshot.
pub fn vouchers(bytes: &[u8]) -> Option<Bytes> {
    let attestations = attestation::decode(bytes).ok()?;
    Some(attestation::encode(attestations.iter().map(|(node, signature)| (*node, signature))))
}

/// Round-trips a journal record.
pub fn line(bytes: &[u8]) -> Option<Bytes> {
    round_trip_note(bytes)
}

/// Decodes a state record, and returns the number of pieces of evidence in it.
pub fn stored(chain: &ChainId, bytes: &[u8]) -> Option<usize> {
    StateRecord::decode(chain, bytes).ok().map(|record| record.evidence.len())
}
