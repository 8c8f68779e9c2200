//! The nodes that an admin request is about to add to a group.

use quorate_driver_api::Admin;
use quorate_replicator::{Member, MemberChange, MemberRole};

use crate::peers::peer_set::MemberList;

/// Returns `members` plus the nodes that `admin` adds, or `None` if it adds none.
///
/// The transport must learn these nodes early, because the engine contacts a joining node before it
/// becomes a member.
pub(super) fn with_joining(members: &MemberList, admin: &Admin) -> Option<MemberList> {
    let new = match admin {
        Admin::Change(
            MemberChange::Add { node, address, .. }
            | MemberChange::Replace { new: node, address, .. },
        ) => vec![(*node, address.clone())],
        Admin::Change(MemberChange::Approve { new, .. }) => new.clone(),
        _ => Vec::new(),
    };
    let mut known = members.clone();
    for (node, address) in new {
        // Never override the address of an existing member.
        if known.members.iter().all(|member| member.node != node) {
            known.members.push(Member { node, role: MemberRole::Learner, address });
        }
    }
    (known.members.len() > members.members.len()).then_some(known)
}
