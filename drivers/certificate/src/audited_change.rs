//! Describes a change of the validators to an auditor.

use crate::change::MembersBody;
use crate::change_proposal::ChangeProposal;
use crate::genesis::ChainId;
use crate::header::{Header, ValueId};
use crate::validator::ValidatorSet;

/// A decided change of the validators.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditedChange {
    /// The height that decided the change, which takes effect two heights later.
    pub height: u64,
    /// The id of the header of that height.
    pub id: ValueId,
    /// A human-readable description of the change.
    pub words: String,
    /// The validators whose operators approved the change with a valid signature.
    pub approved_by: Vec<u64>,
}

impl AuditedChange {
    /// `set` has the validators that could approve the change.
    pub(crate) fn of(
        header: &Header,
        body: &[u8],
        chain: &ChainId,
        set: &ValidatorSet,
    ) -> Option<Self> {
        let (proposal, approvals) = ChangeProposal::of(&MembersBody::decode(body).ok()?).ok()?;
        let is_valid = |(node, approval): &(u64, _)| {
            proposal.verify_approval(chain, set, *node, approval).is_ok().then_some(*node)
        };
        let approved_by = approvals.iter().filter_map(is_valid).collect();
        Some(Self {
            height: header.height,
            id: header.id(),
            words: proposal.to_string(),
            approved_by,
        })
    }
}
