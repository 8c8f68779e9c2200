//! The member list that the host passes to the transport.

use std::collections::BTreeMap;

use quorate_certificate::{ChangeProposal, MembersBody};
use quorate_driver_api::codec::Malformed;
use quorate_replicator::{Member, MemberRole, NodeId};

use crate::engine::view::View;

/// Returns the validators of the next two heights, with the addresses from decided changes.
pub(crate) fn list(view: &View) -> Vec<Member> {
    let mut addresses: BTreeMap<u64, String> = BTreeMap::new();
    let read: Result<(), Malformed> = view.mark.changes.each(|decided| {
        let decoded = MembersBody::decode(decided.body).and_then(|body| ChangeProposal::of(&body));
        // Only a change with a valid change proposal carries addresses.
        if let Ok((change_proposal, _)) = decoded {
            addresses.extend(change_proposal.addresses().iter().cloned());
        }
        Ok(())
    });
    assert!(read.is_ok(), "changes are decoded before they are stored");
    let member = |node: NodeId| Member {
        node,
        role: MemberRole::Voter,
        address: addresses.get(&node.number()).cloned().unwrap_or_default(),
    };
    view.all_validators().into_iter().map(member).collect()
}
