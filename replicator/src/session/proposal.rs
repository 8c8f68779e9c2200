//! A payload that can be proposed repeatedly, and is applied at most once.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use super::attempt::Ticket;
use super::{Attempt, Session, SessionError};
use crate::limits::DEFAULT_TIMEOUT;
use crate::{Decision, ShardKey};

/// A payload for one namespace, to [propose](crate::Replicator::propose).
///
/// A proposal gets its id when it is first proposed, and its clones share that id. The cluster
/// applies it at most once, however often the program passes it. Two proposals with equal payloads
/// are both applied.
///
/// The cluster remembers the decision until the replicator that first got the proposal has made no
/// call for ten minutes; [`Session`] has the details. A retry after that fails, and applies
/// nothing.
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it is proposed"]
pub struct Proposal {
    namespace: ShardKey,
    payload: Bytes,
    within: Duration,
    /// Holds the proposal's id from its first call on. Clones share the cell, and so the id.
    ticket: Arc<OnceLock<Arc<Ticket>>>,
}

impl Proposal {
    /// Creates a proposal with the [default timeout](DEFAULT_TIMEOUT).
    ///
    /// The built-in store takes the payloads of `kv::Op::encode`, and
    /// [`Stateless`](crate::Stateless) takes any bytes.
    pub fn new(namespace: &ShardKey, payload: impl Into<Bytes>) -> Self {
        let (namespace, payload) = (namespace.clone(), payload.into());
        Self { namespace, payload, within: DEFAULT_TIMEOUT, ticket: Arc::default() }
    }

    /// Sets how long each call waits for the decision.
    pub const fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }

    /// Returns the namespace.
    pub const fn namespace(&self) -> &ShardKey {
        &self.namespace
    }

    /// Returns the payload.
    pub const fn payload(&self) -> &Bytes {
        &self.payload
    }
}

impl Session {
    /// Implements [`Replicator::propose`](crate::Replicator::propose) with this session.
    ///
    /// The first call gives the proposal its id. Later calls reuse that id, so they return the same
    /// decision instead of applying the payload again.
    ///
    /// # Errors
    ///
    /// As [`decide`](Self::decide).
    ///
    /// # Cancel safety
    ///
    /// As [`decide`](Self::decide).
    pub async fn decide_proposal(&self, proposal: &Proposal) -> Result<Decision, SessionError> {
        let Proposal { namespace, payload, .. } = proposal;
        // If the namespace has moved to another group, the proposal goes there.
        let follows_move = true;
        let ticket = proposal.ticket.get_or_init(|| self.ticket(namespace, follows_move));
        let mut attempt = Attempt::new(Arc::clone(ticket), namespace, payload.clone());
        let decision = self.run(&mut attempt, proposal.within).await?;
        // Report an operation that the state machine has refused as a rejection.
        self.judge(&attempt.frame, decision)
    }
}
