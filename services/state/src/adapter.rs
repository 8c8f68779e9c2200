//! Encodes a refused request again so that older nodes can read it, during an upgrade.

use quorate_replicator::{
    Attempt, Bytes, ErrorKind, LogTime, ProposeError, SessionError, ShardKey,
};
use quorate_shard::access::operation_of;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::Codec;
use quorate_shard::state::wire::{Encoding, MARKED_FROM_PROTOCOL, Request, is_not_active};
use quorate_shard::{GROUP_QUERY, Kv};

use crate::retries::retry_read;

/// Adapts the request of one call.
pub(crate) struct Adapter<'a> {
    kv: &'a Kv,
    namespace: &'a ShardKey,
    options: ReadOptions,
    /// The lowest protocol version at which the group accepts the request in the plain encoding.
    plain_from: u8,
    /// Whether the group is known to have the marked encoding, which it never loses.
    is_marked: bool,
}

impl<'a> Adapter<'a> {
    pub(crate) const fn new(
        kv: &'a Kv,
        namespace: &'a ShardKey,
        options: ReadOptions,
        plain_from: u8,
    ) -> Self {
        Self { kv, namespace, options, plain_from, is_marked: false }
    }

    /// Handles the refusal of `request` as invalid. Returns whether to send it again at once.
    pub(crate) async fn adapt(&mut self, request: &mut Request, reason: &str) -> bool {
        if Encoding::of(request.bytes()) == Encoding::Plain {
            // The encoding was not the cause, and the next attempt may find a newer group.
            request.convert(Encoding::Marked);
            return false;
        }
        // In the plain encoding, the node would ignore that field.
        if let Some(is_omitted) = request.omit_lacking_field(reason) {
            return is_omitted;
        }
        // Boxed, so that the future of each call stays small.
        match if self.is_marked { None } else { Box::pin(self.protocol()).await } {
            // Retry once: the node that refused the request may have been upgraded since.
            Some(MARKED_FROM_PROTOCOL..) => !std::mem::replace(&mut self.is_marked, true),
            Some(protocol) => protocol >= self.plain_from && request.convert(Encoding::Plain),
            None => false,
        }
    }

    /// Handles a command that a node refused after an earlier attempt had an unknown outcome.
    /// Returns the attempt to resume, if waiting or another encoding can overcome the refusal. The
    /// command keeps its id.
    ///
    /// `unwrap` finds the command in an operation, and `wrap` makes the operation of a command.
    pub(crate) async fn adapt_unresolved(
        &mut self,
        error: &SessionError,
        codec: Codec,
        unwrap: impl FnOnce(&[u8]) -> Option<&[u8]>,
        wrap: impl FnOnce(&[u8]) -> Bytes,
    ) -> Option<Attempt> {
        let SessionError::Unknown { attempt, error: Some(ProposeError::Invalid { reason }) } =
            error
        else {
            return None;
        };
        let sent = unwrap(operation_of(&attempt.frame().payload))?;
        let (mut command, attempt) = (Request::sent(codec, sent), Attempt::clone(attempt));
        match self.adapt(&mut command, reason).await {
            true if command.bytes() != sent => Some(attempt.reencoded(wrap(command.bytes()))),
            may_pass => (may_pass || is_not_active(reason)).then_some(attempt),
        }
    }

    async fn protocol(&self) -> Option<u8> {
        let ask = |options| self.kv.ask::<(LogTime, u8)>(self.namespace, GROUP_QUERY, &(), options);
        match retry_read(self.options, ask).await {
            Ok((_, protocol)) => Some(protocol),
            // A database node of release 0.1.1 refuses all queries of the built-in store, including
            // this one.
            Err(error) => (error.kind() == ErrorKind::Invalid).then_some(1),
        }
    }
}
