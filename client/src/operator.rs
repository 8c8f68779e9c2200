//! Restricts membership changes to a node's operators, if its configuration lists any.
//!
//! A key identifies an operator. A name would not: the authority can certify any name, and the
//! administrator can give it any right.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{AdminError, Backend, MemberChange};
use quorate_shard::access::Denial;
use quorate_transport_quic::Lane;

/// Whether the client of a lane is an operator of this node.
#[derive(Debug)]
pub(crate) enum Operator {
    /// The node lists no operators, so the access rules decide.
    NotRequired,
    /// The client is an operator. Its membership changes and its view of the status bypass the
    /// access rules, and use the node's own backend.
    Yes(Arc<dyn Backend>),
    No,
}

impl Operator {
    pub(crate) fn of(lane: &Lane, operators: &[String], node: &Arc<dyn Backend>) -> Self {
        if operators.is_empty() {
            Self::NotRequired
        } else if lane.remote_key_id().is_some_and(|key| operators.contains(&key)) {
            Self::Yes(Arc::clone(node))
        } else {
            Self::No
        }
    }

    pub(crate) const fn is_required(&self) -> bool {
        !matches!(self, Self::NotRequired)
    }

    /// Returns the backend whose status the client sees. An operator gets the unfiltered status,
    /// because it needs to see the approvals of membership changes.
    pub(crate) fn view<'a>(&'a self, authorized: &'a dyn Backend) -> &'a dyn Backend {
        if let Self::Yes(node) = self { &**node } else { authorized }
    }

    /// Changes the members, if the client may. `authorized` is the backend that enforces the
    /// client's access rules.
    pub(crate) async fn change_members(
        &self,
        authorized: &dyn Backend,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        // Time out before the client does, so that it learns what an unfinished change waits for.
        let is_approval = matches!(change, MemberChange::Approve { .. });
        let within =
            if is_approval { within - (within / 10).min(Duration::from_secs(1)) } else { within };
        match self {
            Self::NotRequired => authorized.admin().change_members(change, within).await,
            Self::Yes(node) => node.admin().change_members(change, within).await,
            Self::No => {
                let denial = Denial::forbidden("the key of this client is not in node.operators");
                Err(AdminError::Refused { reason: denial.to_string() })
            }
        }
    }
}
