//! Tracks the replicated values that have changed since the last stored checkpoint.
//!
//! A single node saves these values for the next build of its program. After a code change,
//! replaying the log could produce other values, so the new build can take the saved ones instead.
//! The saved values are called the *results*. A *world* holds the namespaces of one group.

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

/// The replicated values of one group that have changed since the last stored checkpoint.
///
/// A single node saves them, so that the next build of its program need not recompute them from the
/// log with changed code. All indexes here are those of batches in the log.
#[derive(Debug, Default)]
pub(crate) struct Unstored {
    /// `values` includes every change after this index.
    base: u64,
    /// For each changed value, the index of its last change, and its encoding once that is
    /// computed.
    values: BTreeMap<ValueId, (u64, Option<Vec<u8>>)>,
    /// The index of the last change to any value.
    pub(crate) last_change: u64,
    /// Whether tracking has stopped, because the values were too many, too large or could not be
    /// encoded. It resumes when the next checkpoint begins.
    pub(super) has_overflowed: bool,
}

impl Unstored {
    /// Records that the batch at `index` has changed the value `id`, and drops its cached encoding.
    /// After an overflow, nothing is tracked until the next checkpoint begins.
    pub(super) fn changed(&mut self, id: ValueId, index: u64) {
        self.last_change = index;
        match self.has_overflowed || self.values.len() == VALUES_MAX {
            true => self.overflow(),
            false => drop(self.values.insert(id, (index, None))),
        }
    }

    /// Forgets all values, because there are too many or they cannot be encoded. Moves `base` to
    /// the last change, to show that the changes up to there are not covered.
    fn overflow(&mut self) {
        (self.base, self.values, self.has_overflowed) = (self.last_change, BTreeMap::new(), true);
    }

    /// Encodes the values that have changed since the stored checkpoint at index `checkpoint`, for
    /// [`Application::results`](quorate_replicator::application::Application::results).
    ///
    /// Also returns an index: the bytes include every change after it. That is normally
    /// `checkpoint`. It is a later index if the tracked values were discarded, because they were
    /// too many, too large or could not be encoded.
    pub(crate) fn results(&mut self, world: &World, checkpoint: u64) -> (u64, Vec<u8>) {
        self.base = self.base.max(checkpoint);
        self.values.retain(|_, (index, _)| *index > checkpoint);
        let encoded = self.encode(world).unwrap_or_else(|| {
            self.overflow();
            Vec::new()
        });
        (self.base, encoded)
    }

    /// Encodes the values that have changed since the last checkpoint, to save them for the next
    /// build of the program. Returns `None` if one cannot be encoded, or if together they exceed
    /// `RESULTS_BYTES_MAX`.
    fn encode(&mut self, world: &World) -> Option<Vec<u8>> {
        // Save nothing while the group has a value that checkpoints cannot store.
        world.types().unstorable().is_empty().then_some(())?;
        let (mut free, mut values) = (RESULTS_BYTES_MAX, Vec::with_capacity(self.values.len()));
        for ((namespace, name), (_, content)) in &mut self.values {
            // Encode the value unless its encoding is cached. Skip a value that has been removed.
            if content.is_none() {
                let Some(shard) = world.shard(namespace) else { continue };
                let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
                let Some(value) = state.values.get(name) else { continue };
                let mut writer = Writer::shallow(free);
                catching(|| value.write(&mut writer)).ok()?.ok()?;
                *content = Some(writer.bytes);
            }
            let content = ByteString::new(content.as_ref()?);
            free = free.checked_sub(content.len())?;
            values.push((namespace, *name, content));
        }
        // Add the active version and default of each type, which the next build needs to decide
        // whether a dropped field matters.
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

/// Checks whether this program can take over the values that the previous build has saved. Returns,
/// for each type, the fields that it would drop or add. Fails if a value cannot be decoded.
///
/// `encoded` comes from [`Unstored::results`], and has the values that changed after the last
/// checkpoint.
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
        // `is_active` would say that this program defines the type exactly as the group does. The
        // saved bytes do not show that, so assume that it does not.
        let is_active = false;
        Ok(edits::judge(own, (version, default.map(|it| &**it)), is_active, losses))
    };
    known.filter(|(own, (version, _))| own.version() >= *version).map(judge).collect()
}

/// Overwrites the group's values with those that another build has saved with `Unstored::results`.
/// Skips a saved value that the group does not have.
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

/// Decodes a saved value as this program's type `own`. `namespace` is only for the error message.
fn decode(
    own: &Type,
    namespace: &ShardKey,
    content: &[u8],
) -> Result<Box<dyn Value>, RestoreError> {
    // A saved value includes the entries of its maps, so there are no separate entries to pass.
    try_catching(|| (own.decode)(content, &Arc::default())).map_err(|problem| {
        let value = describe(&(namespace.clone(), own.name));
        RestoreError::new(format!("this program cannot decode {value}: {problem}; {ADD_DEFAULTS}"))
    })
}
