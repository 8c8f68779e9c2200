//! The client's side of an idempotency key.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use quorate_replicator::{Commit, Reply, Session, SessionError, ShardKey};

use crate::envelope;
use crate::extension::idempotency::replies::{self, Stored};
use crate::extension::idempotency::wire::{self, Keyed};

/// One attempt of a request that must take effect at most once, whichever node receives it.
///
/// A server creates one for each attempt, for [`Kv::idempotent`](crate::Kv::idempotent).
///
/// The namespace keeps the reply to the request's last write. The first write of a later attempt
/// changes nothing, and gets that reply; further writes continue the request. All writes of a
/// request to one namespace must therefore be of one form, and must not be concurrent.
#[derive(Debug)]
pub struct IdempotencyKey {
    scope: Vec<u8>,
    request: [u8; 32],
    ttl_ms: u32,
    next_step: AtomicU32,
    is_repeat: AtomicBool,
    /// Whether the request makes only one write. Any further write with this key is then a repeat.
    is_single: bool,
}

impl IdempotencyKey {
    /// Creates the `key` of `principal` for the request with the hash `request`. The namespace
    /// keeps it for `ttl` of log time, at most 49 days.
    ///
    /// Returns `None` unless the name and the key have 1 to 255 bytes each.
    pub fn new(principal: &str, key: &[u8], request: [u8; 32], ttl: Duration) -> Option<Self> {
        Some(Self {
            scope: wire::scope(principal, key)?,
            request,
            ttl_ms: u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX),
            next_step: AtomicU32::new(0),
            is_repeat: AtomicBool::new(false),
            is_single: false,
        })
    }

    /// Marks the request as making only one write, so that any further write counts as a repeat.
    #[must_use]
    pub fn single(self) -> Self {
        Self { is_single: true, ..self }
    }

    /// Returns whether the last reply was the stored one of an earlier attempt.
    pub fn is_repeat(&self) -> bool {
        self.is_repeat.load(Ordering::Relaxed)
    }

    /// Returns a number that all attempts of the request share, to use in place of a random id.
    pub fn id(&self) -> u64 {
        let hash = blake3::keyed_hash(&self.request, &self.scope);
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }

    /// Proposes the next write of the request.
    pub(crate) async fn propose(
        &self,
        session: &Session,
        shard: &ShardKey,
        operation: &[u8],
        within: Duration,
    ) -> Result<Commit, SessionError> {
        let Self { scope, request, ttl_ms, next_step, is_repeat, is_single } = self;
        let step = if *is_single { 0 } else { next_step.load(Ordering::Relaxed) };
        let keyed = Keyed { scope, request, step, ttl_ms: *ttl_ms, operation };
        let mut commit = session.commit(session.begin(shard, keyed.encode(), None), within).await?;
        let answer = commit.reply.bytes().cloned().unwrap_or_default();
        let stored = replies::repeated(&answer).map(envelope::decode_body::<Stored<'_>>);
        let stored = stored.and_then(Result::ok);
        is_repeat.store(stored.is_some(), Ordering::Relaxed);
        next_step.store(stored.map_or(step, |it| it.0).saturating_add(1), Ordering::Relaxed);
        if let Some((_, position, stored)) = stored {
            // The proof is that of the repeat's position.
            commit =
                Commit { position, reply: Reply::Known(answer.slice_ref(stored)), proof: None };
        }
        Ok(commit)
    }
}
