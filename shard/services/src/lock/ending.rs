//! Ends a claim or a lease, so that a late request cannot end it for a client that resumed it.

use quorate_replicator::ShardKey;
use quorate_shard::Kv;
use serde::Serialize;
use tokio::time::Instant;

use crate::lock::LockError;
use crate::lock::protocol::{self, AcquireProgress, Target};
use crate::lock::request::Request;

pub(crate) struct Ending<'a> {
    kv: &'a Kv,
    shard: &'a ShardKey,
    target: Target<'a>,
    step: Attempt<'a>,
}

enum Attempt<'a> {
    Direct(Request<'a, DirectBody<'a>>),
    WithIntent(Request<'a, (Target<'a>, Option<u64>)>),
}

/// The body of an operation that ends its target unconditionally.
#[derive(Serialize)]
#[serde(untagged)]
enum DirectBody<'a> {
    Release(&'a str, u64),
    Leave(&'a str, &'a str),
    Revoke(u64),
}

impl<'a> Ending<'a> {
    pub(crate) fn new(kv: &'a Kv, shard: &'a ShardKey, target: Target<'a>) -> Self {
        let step = Attempt::WithIntent(Request::new(kv, shard, protocol::END, (target, None)));
        Self { kv, shard, target, step }
    }

    /// Ends the target with one unconditional write, which is safe if no client resumes it.
    pub(crate) fn skip_intent(&mut self) {
        let (kind, body) = match self.target {
            Target::Grant { name, token } => (protocol::RELEASE, DirectBody::Release(name, token)),
            Target::Claim { name, holder } => (protocol::LEAVE, DirectBody::Leave(name, holder)),
            Target::Lease { id } => (protocol::REVOKE_LEASE, DirectBody::Revoke(id)),
        };
        self.step = Attempt::Direct(Request::new(self.kv, self.shard, kind, body));
    }

    fn confirm(&mut self, intent: u64) {
        let body = (self.target, Some(intent));
        self.step = Attempt::WithIntent(Request::new(self.kv, self.shard, protocol::END, body));
    }

    /// Ends the target, and returns whether this call has ended it. After an error, call again to
    /// continue.
    ///
    /// It stops if `is_superseded`, which it checks between receiving an intent and confirming it.
    /// A successor that begins after that check cancels the intent.
    pub(crate) async fn run(
        &mut self,
        deadline: Instant,
        is_superseded: impl Fn() -> bool,
    ) -> Result<bool, LockError> {
        let mut had_intent = false;
        while !is_superseded() {
            match &mut self.step {
                Attempt::Direct(request) => return request.run(deadline).await,
                Attempt::WithIntent(request) => match request.run(deadline).await? {
                    AcquireProgress::Ended(existed) => return Ok(existed),
                    AcquireProgress::Intent(id) => {
                        self.confirm(id);
                        if had_intent && Instant::now() >= deadline {
                            return Err(LockError::Unanswered(None));
                        }
                        had_intent = true;
                    }
                },
            }
        }
        Ok(false)
    }
}
