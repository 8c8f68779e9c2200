//! Shows a subscriber the frames that it may see, as their clients wrote them.
//!
//! In the log, a payload may be wrapped with its author's *principal*, the name under which the
//! access rules know a client. The subscriber gets the operation without that wrapping.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::{Accepted, Cursor, Handler, HandlerError, SessionId};

use crate::Shards;
use crate::access::policy::Policy;
use crate::access::right::Right;
use crate::access::wire::{Attributed, is_change, operation_of, without_principal};
use crate::moves::action::is_move;

/// Wraps the handler of a principal.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) handler: Arc<dyn Handler>,
    pub(super) shards: Shards,
    pub(super) principal: Arc<str>,
}

impl Subscriber {
    fn visible(&self, accepted: &Accepted, policy: &Policy) -> Option<Accepted> {
        let mut frame = without_principal(&accepted.frame).into_owned();
        if !policy.allows_all(&self.principal, Right::Admin) {
            let may_watch = policy.allows(&self.principal, Right::Watch, &frame.shard);
            if !may_watch || is_change(&frame.payload) || is_move(&frame.payload) {
                return None;
            }
            let author = Attributed::decode(&accepted.frame.payload);
            if author.is_none_or(|author| author.principal != &*self.principal) {
                // The id of a session is enough to close it, and its key reveals the id.
                frame.id.session = SessionId::new([0; 16]);
                frame.signed = None;
            }
        }
        Some(Accepted { position: accepted.position, frame })
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Handler for Subscriber {
    /// Passes a batch to the wrapped handler, without the frames that the principal may not watch.
    ///
    /// The handler gets the replies only if the principal may read the namespaces of all remaining
    /// frames.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        // Fast path: without an access policy, no frame is hidden. But a payload may still carry a
        // signature or an idempotency key, which the slow path strips. If none does, pass the batch
        // on unchanged.
        let is_plain =
            |it: &Accepted| operation_of(&it.frame.payload).len() == it.frame.payload.len();
        if batch.is_empty() || !self.shards.has_policy() && batch.iter().all(is_plain) {
            return self.handler.handle_with_cursor(batch, replies, cursor).await;
        }
        // The frames of a batch belong to one group.
        let policy = self.shards.policy(&batch[0].frame.shard);
        let visible = |(at, accepted)| Some((at, self.visible(accepted, &policy)?));
        let (indexes, frames): (Vec<usize>, Vec<_>) =
            batch.iter().enumerate().filter_map(visible).unzip();
        // A reply can contain values that its frame did not write.
        let may_read = |it: &Accepted| policy.allows(&self.principal, Right::Read, &it.frame.shard);
        let replies: Option<Vec<_>> = replies
            .filter(|_| frames.iter().all(may_read))
            .map(|replies| indexes.iter().map(|at| replies[*at].clone()).collect());
        self.handler.handle_with_cursor(&frames, replies.as_deref(), cursor).await
    }

    fn wants_replies(&self) -> bool {
        self.handler.wants_replies()
    }

    fn needs_void_marks(&self) -> bool {
        self.handler.needs_void_marks()
    }
}
