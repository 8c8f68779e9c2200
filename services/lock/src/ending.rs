//! Ends a claim or a lease, so that a late request cannot end it for a client that resumed it.

use quorate_replicator::{ErrorKind, LogTime, ShardKey};
use quorate_shard::kv::ReadOptions;
use quorate_shard::{GROUP_QUERY, Kv};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::LockError;
use crate::protocol::{self, END_FROM_PROTOCOL, Progress, Target};
use crate::request::Request;
use crate::retry::{REQUEST_TIMEOUT, RETRY_DELAY};

pub(crate) struct Ending<'a> {
    kv: &'a Kv,
    shard: &'a ShardKey,
    target: Target<'a>,
    step: Attempt<'a>,
}

enum Attempt<'a> {
    AskProtocol,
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
        Self { kv, shard, target, step: Attempt::AskProtocol }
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

    fn confirm(&mut self, intent: Option<u64>) {
        let body = (self.target, intent);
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
                Attempt::AskProtocol => match self.supports_intents(deadline).await? {
                    true => self.confirm(None),
                    false => self.skip_intent(),
                },
                Attempt::Direct(request) => return request.run(deadline).await,
                Attempt::WithIntent(request) => match request.run(deadline).await? {
                    Progress::Ended(existed) => return Ok(existed),
                    Progress::Intent(id) => {
                        self.confirm(Some(id));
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

    /// [`Kv::supports_protocol`] would write to an older group, and report support on an error.
    async fn supports_intents(&self, deadline: Instant) -> Result<bool, LockError> {
        let options = ReadOptions::local().within(REQUEST_TIMEOUT);
        loop {
            match self.kv.ask::<(LogTime, u8)>(self.shard, GROUP_QUERY, &(), options).await {
                Ok((_, version)) => return Ok(version >= END_FROM_PROTOCOL),
                // The node is too old for the query, or the write reports the same error.
                Err(error)
                    if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fault) =>
                {
                    return Ok(false);
                }
                Err(_) if Instant::now() >= deadline => return Err(LockError::Unanswered(None)),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}
