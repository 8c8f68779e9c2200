//! Tracks the replicated values that have changed since the last stored checkpoint.
//!
//! A single node saves these values for the next build of its program. After a code change,
//! replaying the log could produce other values, so the new build can take the saved ones instead.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use quorate_replicator::application::{Edit, RESULTS_BYTES_MAX};
use quorate_replicator::{RestoreError, ShardKey};
use serde_bytes::Bytes as ByteString;

use super::catalog::{ValueId, describe};
use super::edits;
use super::encoding::writer::Writer;
use super::incompatible::ADD_DEFAULTS;
use super::losses::Losses;
use super::panics::{catching, try_catching};
use super::registry::{Registry, Type};
use super::value::Value;
use crate::envelope::{decode_body, write_body};
use crate::group::world::World;

/// The most values that are tracked. More would exceed `RESULTS_BYTES_MAX`, however small they are.
const VALUES_MAX: usize = 4096;

/// The saved form: the active version and default value of each type, and then the namespace, type
/// name and encoding of each value. It is stored on disk, so it must not change.
type Encoded<'a> =
    (BTreeMap<&'a str, (u32, Option<&'a ByteString>)>, Vec<(ShardKey, &'a str, &'a ByteString)>);

#[derive(Debug, Default)]
pub(crate) struct Unstored {
    /// The index after which `values` covers all changes.
    base: u64,
    /// For each changed value, the index of its last change, and its encoding once that is
    /// computed.
    values: BTreeMap<ValueId, (u64, Option<Vec<u8>>)>,
    /// The index of the last change to any value.
    pub(crate) last_change: u64,
    /// Whether the values have outgrown the limit since the last checkpoint began.
    pub(super) has_overflowed: bool,
}

impl Unstored {
    pub(super) fn changed(&mut self, id: ValueId, index: u64) {
        self.last_change = index;
        match self.has_overflowed || self.values.len() == VALUES_MAX {
            true => self.overflow(),
            false => drop(self.values.insert(id, (index, None))),
        }
    }

    /// Forgets all values, because there are too many or they cannot be encoded.
    fn overflow(&mut self) {
        (self.base, self.values, self.has_overflowed) = (self.last_change, BTreeMap::new(), true);
    }

    /// See [`Application::results`](quorate_replicator::application::Application::results).
    pub(crate) fn results(&mut self, world: &World, checkpoint: u64) -> (u64, Vec<u8>) {
        self.base = self.base.max(checkpoint);
        self.values.retain(|_, (index, _)| *index > checkpoint);
        let encoded = self.encode(world).unwrap_or_else(|| {
            self.overflow();
            Vec::new()
        });
        (self.base, encoded)
    }

    /// Encodes the changed values. Returns `None` if one cannot be encoded, or they exceed the
    /// limit.
    fn encode(&mut self, world: &World) -> Option<Vec<u8>> {
        world.types().unstorable().is_empty().then_some(())?;
        let (mut room, mut values) = (RESULTS_BYTES_MAX, Vec::with_capacity(self.values.len()));
        for ((namespace, name), (_, content)) in &mut self.values {
            if content.is_none() {
                let Some(shard) = world.shard(namespace) else { continue };
                let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
                let Some(value) = state.values.get(name) else { continue };
                let mut writer = Writer::shallow(room);
                catching(|| value.write(&mut writer)).ok()?.ok()?;
                *content = Some(writer.bytes);
            }
            let content = ByteString::new(content.as_ref()?);
            room = room.checked_sub(content.len())?;
            values.push((namespace, *name, content));
        }
        let (catalog, mut encoded) = (world.types().catalog(), Vec::new());
        let mut types = BTreeMap::new();
        for (_, name, _) in &values {
            let default = || catalog.shape(name).and_then(|it| it.default.as_ref());
            types.entry(*name).or_insert_with(|| (catalog.version(name), default()));
        }
        if !values.is_empty() {
            write_body(&mut encoded, &(types, values));
        }
        (encoded.len() <= RESULTS_BYTES_MAX).then_some(encoded)
    }
}

/// Returns what this program would lose of the values that [`Unstored::results`] has encoded.
pub(crate) fn judge(registry: &Registry, encoded: &[u8]) -> Result<Vec<Edit>, RestoreError> {
    let (types, values): Encoded<'_> =
        decode_body(encoded).map_err(|it| RestoreError::new(it.to_string()))?;
    // Skip the types that this program lacks, or has only in an older version. Replaying the log
    // refuses to start in those cases.
    let known = registry.iter().filter_map(|own| Some((own, *types.get(own.name)?)));
    let judge = |(own, (version, default)): (&Type, (u32, Option<&ByteString>))| {
        let mut losses = Losses::default();
        for (namespace, _, content) in values.iter().filter(|it| it.1 == own.name) {
            losses.add(own, (content, &Arc::default()), &*decode(own, namespace, content)?);
        }
        Ok(edits::judge(own, (version, default.map(|it| &**it)), false, losses))
    };
    known.filter(|(own, (version, _))| own.version() >= *version).map(judge).collect()
}

/// Replaces the group's values with those that `Unstored::results` has encoded.
pub(crate) fn take(registry: &Registry, world: &World, encoded: &[u8]) -> Result<(), RestoreError> {
    let (_, values): Encoded<'_> =
        decode_body(encoded).map_err(|it| RestoreError::new(it.to_string()))?;
    for (namespace, name, content) in values {
        let own = registry.get(name).map_err(|error| RestoreError::new(error.to_string()))?;
        let value = decode(own, &namespace, content)?;
        let Some(shard) = world.shard(&namespace) else { continue };
        if let Some(held) = world.write(&shard).values.get_mut(name.as_bytes()) {
            held.value = value;
        }
    }
    Ok(())
}

fn decode(
    own: &Type,
    namespace: &ShardKey,
    content: &[u8],
) -> Result<Box<dyn Value>, RestoreError> {
    try_catching(|| (own.decode)(content, &Arc::default())).map_err(|problem| {
        let value = describe(&(namespace.clone(), own.name));
        RestoreError::new(format!("this program cannot decode {value}: {problem}; {ADD_DEFAULTS}"))
    })
}
