//! Keeps the requests of keys, locks and events away from a custom state machine.
//!
//! A custom state machine may give any payload a meaning, so a node cannot recognise a key-value
//! put by its bytes. A client therefore marks the proposals that are meant for the machine, and the
//! node refuses unmarked ones. A database needs no mark, because it recognises its own frames.

use quorate_replicator::ProposeError;
use quorate_shard::access::Attributed;
use quorate_shard::kv::KvReadError;
use quorate_shard::{Guards, Refusal, envelope};

use crate::protocol::Request;

const NO_NAMESPACES: &str = "this cluster runs a custom state machine, and has no keys, locks or \
                             events; use its application's own client";

/// Removes the mark of a request.
///
/// # Errors
///
/// The request is a proposal for the other kind of node, or poses as a principal.
pub(crate) fn admit(request: Request, has_custom_machine: bool) -> Result<Request, ProposeError> {
    let reason = match request {
        Request::ForCustomMachine(marked) if has_custom_machine && names_principal(&marked) => {
            "the payload names a principal, which only a node with access rules can check"
        }
        Request::ForCustomMachine(marked) if has_custom_machine => return Ok(*marked),
        Request::ForCustomMachine(_) => {
            "the frame is for a custom state machine, which this node does not run"
        }
        Request::Propose(_)
        | Request::ProposeMany(_)
        | Request::ProposeProven(_)
        | Request::ProposeManyProven(_)
            if has_custom_machine =>
        {
            NO_NAMESPACES
        }
        other => return Ok(other),
    };
    Err(ProposeError::Invalid { reason: reason.into() })
}

/// The machine may wrap the built-in store, which would believe the name.
fn names_principal(request: &Request) -> bool {
    let frames = match request {
        Request::Propose(frame) => std::slice::from_ref(frame),
        Request::ProposeMany(frames) => frames,
        other => other.proven_frames(),
    };
    let mut named = frames.iter().filter_map(|frame| Attributed::decode(&frame.payload));
    named.any(|it| envelope::open_op(it.operation).is_ok())
}

/// Removes the mark of a request to a database.
pub(crate) fn unmarked(request: Request) -> Request {
    if let Request::ForCustomMachine(marked) = request { *marked } else { request }
}

/// Returns whether a request reads namespaces of the built-in store. Queries that the guards of a
/// database answer do not count.
pub(crate) fn reads_namespaces(request: &Request) -> bool {
    match request {
        Request::Query { question, .. } => !Guards::answers(question),
        Request::Samples { read, .. } => reads_namespaces(read),
        Request::Get { .. }
        | Request::Scan { .. }
        | Request::Changes { .. }
        | Request::Orgs { .. }
        | Request::Namespaces { .. }
        | Request::ScanOrg { .. } => true,
        _ => false,
    }
}

/// Returns the answer to a read of namespaces, as a variant that released clients can decode.
pub(crate) fn refused_read() -> KvReadError {
    KvReadError::Refused(Refusal::malformed(NO_NAMESPACES))
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Frame, SessionId, ShardKey};

    use super::*;

    #[test]
    fn each_kind_of_proposal_reaches_only_its_kind_of_node() {
        let frame = Frame::open_session(SessionId::new([7; 16]), ShardKey::new("a", "b").unwrap());
        for plain in [
            Request::Propose(frame.clone()),
            Request::ProposeMany(vec![frame.clone()]),
            Request::ProposeProven(frame.clone()),
            Request::ProposeManyProven(vec![frame]),
        ] {
            let marked = Request::ForCustomMachine(Box::new(plain.clone()));
            assert!(admit(plain.clone(), false).is_ok() && admit(plain, true).is_err());
            assert!(admit(marked.clone(), true).is_ok() && admit(marked, false).is_err());
        }
    }
}
