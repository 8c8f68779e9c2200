//! The rules by which a batch extends the chain of decided heights.

use quorate_certificate::{ChangeProposal, Header, body_hash, is_provable};
use quorate_driver_api::Body;

use crate::calls::Calls;
use crate::engine::view::View;
use crate::message::body_parts;

/// Returns the header with which this node proposes `body` at the next height.
pub(super) fn next_header(body: &Body, view: &View) -> Header {
    let (kind, bytes) = body_parts(body);
    Header {
        height: view.next(),
        previous: view.mark.value,
        proposer: view.node.number(),
        validators: view.mark.validators.digest(),
        next_validators: view.mark.next_validators.digest(),
        state_index: view.applied.0,
        state: view.applied.1,
        kind,
        body: body_hash(kind, &bytes),
    }
}

/// Returns whether a batch validly extends the last height. All honest nodes agree on this.
pub(super) fn extends_chain(header: &Header, body: &Body, view: &View, calls: &Calls) -> bool {
    header.height == view.next()
        && header.previous == view.mark.value
        && header.validators == view.mark.validators.digest()
        && header.next_validators == view.mark.next_validators.digest()
        && (header.state_index, header.state) == view.applied
        && match body {
            Body::Members(bytes) => is_approved_change(bytes, view),
            Body::Frames(bytes) => is_provable(bytes) && calls.verify_batch(bytes),
            Body::Empty => true,
        }
}

/// Returns whether `body` is a change with a quorum of approvals, and no other change is pending.
fn is_approved_change(body: &[u8], view: &View) -> bool {
    let chains = (&view.chain, &view.genesis.key_chain());
    !view.mark.is_changing()
        && ChangeProposal::decide(chains, view.fault_model, &view.mark.next_validators, body)
            .is_ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::testing::first_of_four;

    #[test]
    fn header_must_match_chain_validators_and_applied_state() {
        let view = first_of_four();
        let calls = Calls::new(&view.genesis, 0, Arc::default());
        let header = next_header(&Body::Empty, &view);
        assert!(extends_chain(&header, &Body::Empty, &view, &calls));
        for wrong in [
            Header { height: 2, ..header },
            Header { previous: [1; 32], ..header },
            Header { validators: [1; 32], ..header },
            Header { next_validators: [1; 32], ..header },
            Header { state_index: 1, ..header },
            Header { state: [1; 32], ..header },
        ] {
            assert!(!extends_chain(&wrong, &Body::Empty, &view, &calls), "{wrong:?}");
        }
    }
}
