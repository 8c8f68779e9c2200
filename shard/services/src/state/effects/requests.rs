//! The requests for the outbox of one value.

use quorate_replicator::{Bytes, Error, ErrorKind};
use quorate_shard::envelope;
use quorate_shard::limits::{EMITTED_EFFECTS_MAX, OUTBOX_EFFECTS_MAX};
use quorate_shard::state::wire::{self, EffectId, Request};
use quorate_shard::state::{Replicated, TypeStatus};
use serde_bytes::Bytes as ByteString;

use crate::state::types::named;
use crate::state::untyped::Untyped;

impl Untyped {
    /// Returns the oldest waiting effects that follow `after`.
    pub async fn effects(&self, after: Option<EffectId>) -> Result<Vec<(EffectId, Bytes)>, Error> {
        match after {
            None => self.ask(wire::EFFECTS, &(&*self.name,)).await,
            Some(id) => self.ask(wire::EFFECTS_AFTER, &(&*self.name, id)).await,
        }
    }

    /// Fails if the node has no such type, whose outbox would look empty.
    pub async fn check_type(&self) -> Result<(), Error> {
        self.type_status().await.map(drop)
    }

    /// Returns whether the nodes may use fields that `T` has never known. Their own program, or a
    /// newer one, may leave out what it no longer needs.
    pub(crate) async fn is_newer_than<T: Replicated>(&self) -> Result<bool, Error> {
        let status = self.type_status().await?;
        let of_node = envelope::encode_op(wire::DEFINE, &wire::definition_of(&status));
        Ok(status.active_version >= Some(T::VERSION) && of_node != wire::definition::<T>())
    }

    async fn type_status(&self) -> Result<TypeStatus, Error> {
        let types = self.read(|options| self.kv.types(&self.namespace, options)).await?;
        named(&types, &self.name).cloned()
    }

    /// Removes the waiting effects up to `last`, which is in the first page. Returns their number.
    pub(super) async fn remove_effects(&self, last: EffectId) -> Result<usize, Error> {
        self.call(wire::EFFECTS_DONE, &(&*self.name, last)).await
    }

    /// Like [`remove_effects`](Self::remove_effects), and applies `command` if `last` still waits.
    pub(super) async fn complete_effect(
        &self,
        last: EffectId,
        command: Request,
    ) -> Result<(), Error> {
        let operation = |command: &[u8]| {
            envelope::encode_op(
                wire::COMPLETE_EFFECT,
                &(&*self.name, last, ByteString::new(command)),
            )
        };
        match self.propose_as(command, &operation).await {
            Err(error) if error.kind() != ErrorKind::ReplyLost => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes one effect without running it. Returns whether it was in the outbox.
    pub async fn drop_effect(&self, id: EffectId) -> Result<bool, Error> {
        self.check_type().await?;
        self.call(wire::DROP_EFFECT, &(&*self.name, id)).await
    }

    /// Removes the effects that wait now, without running them. Returns their number.
    pub async fn discard_effects(&self) -> Result<usize, Error> {
        self.check_type().await?;
        let mut discarded = 0;
        // Bound the loop, because commands may keep emitting. An outbox holds more effects than
        // this only if a migration has added to a full one.
        while discarded < OUTBOX_EFFECTS_MAX + EMITTED_EFFECTS_MAX
            && let Some((last, _)) = self.effects(None).await?.pop()
        {
            discarded += self.remove_effects(last).await?;
        }
        Ok(discarded)
    }
}
