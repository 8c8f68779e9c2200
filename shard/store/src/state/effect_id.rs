//! The id of an effect.

use std::fmt;

use quorate_replicator::{Position, ShardKey};
use serde::{Deserialize, Serialize};

/// Each move of a namespace adds this to the index in its effect ids. No log reaches such an index.
/// A separate field would not work, because the runners of release 0.1.2 would not pass it on.
const INDEXES_PER_MOVE: u64 = 10_000_000_000_000;

const ID_BYTES: usize = 18;

/// Identifies an effect among those of its value. Later effects have greater ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EffectId(u32, u64, u32, u16);

impl EffectId {
    /// Returns the id of the effect with this number among those of the step at `position`.
    pub const fn new(position: Position, number: u16) -> Self {
        Self(position.epoch, position.index, position.slot, number)
    }

    /// Adjusts the id for a namespace that has taken part in `moves` moves. This keeps ids unique,
    /// since the same position can occur in the namespace's earlier groups.
    pub(super) const fn after_moves(self, moves: u64) -> Self {
        let offset = moves % (u64::MAX / INDEXES_PER_MOVE) * INDEXES_PER_MOVE;
        Self(self.0, self.1 + offset, self.2, self.3)
    }

    pub(super) fn key(self, name: &str) -> Vec<u8> {
        let Self(epoch, index, slot, number) = self;
        let (epoch, index, slot) = (epoch.to_be_bytes(), index.to_be_bytes(), slot.to_be_bytes());
        [name.as_bytes(), &[0], &epoch, &index, &slot, &number.to_be_bytes()].concat()
    }

    pub(super) fn of_key(key: &[u8]) -> Option<Self> {
        let (epoch, rest) = key.last_chunk::<ID_BYTES>()?.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (slot, number) = rest.split_first_chunk()?;
        let (epoch, slot) = (u32::from_be_bytes(*epoch), u32::from_be_bytes(*slot));
        Some(Self(
            epoch,
            u64::from_be_bytes(*index),
            slot,
            u16::from_be_bytes(*number.first_chunk()?),
        ))
    }

    /// Returns the id that the handler gets. Receivers store it, so it must not change.
    pub fn text(self, namespace: &ShardKey, name: &str) -> String {
        format!("{namespace}/{name}/{self}")
    }

    /// Returns the namespace, the type and the id in a [`text`](Self::text).
    pub fn parse(text: &str) -> Option<(ShardKey, &str, Self)> {
        let (value, id) = text.rsplit_once('/')?;
        let (namespace, name) = value.rsplit_once('/')?;
        let [epoch, index, slot, number] = Vec::from_iter(id.splitn(4, '.'))[..] else {
            return None;
        };
        let id = Self(
            epoch.parse().ok()?,
            index.parse().ok()?,
            slot.parse().ok()?,
            number.parse().ok()?,
        );
        Some((ShardKey::parse(namespace).ok()?, name, id))
    }
}

impl fmt::Display for EffectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(epoch, index, slot, number) = self;
        write!(f, "{epoch}.{index}.{slot}.{number}")
    }
}
