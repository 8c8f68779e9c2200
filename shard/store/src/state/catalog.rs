//! Which types a group uses, and which its members have. This is replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::OnceLock;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::support::frozen_text::NOT_ACTIVE;
use quorate_replicator::{NodeId, ShardKey, TimelineId};
use serde::{Deserialize, Serialize};

use super::encoding::unstable::Unstable;
use super::image_error::ImageError;
use super::schema::Schema;
use super::variants;
use crate::envelope;
use crate::group::world::World;

/// The namespace and the type of a value.
pub(super) type ValueId = (ShardKey, &'static str);

pub(super) fn describe((namespace, name): &ValueId) -> String {
    format!("the value of `{name}` in {namespace}")
}

pub(super) fn short_hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    let hash = parts.iter().fold(&mut hasher, |hasher, part| hasher.update(part)).finalize();
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The version, command schema and default value of a type. A group records the shape of the active
/// version, so that a newer program can behave like that version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    pub(super) version: u32,
    /// Covers the version, and the schemas of the commands and of the value.
    pub(super) hash: u64,
    pub(super) commands: Schema,
    /// The encoded value with which a namespace begins, unless it is too large or unreadable.
    pub(super) default: Option<Bytes>,
}

/// The part of a catalog that exists only from protocol version 5 on.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shapes {
    active: BTreeMap<String, Shape>,
    /// The hash of the shape of each type of each member.
    pub(super) announced: BTreeMap<NodeId, BTreeMap<String, u64>>,
    /// The timeline in which effects may run: the first one, or the one in which the operator last
    /// released them.
    #[serde(default)]
    effects_run_in: TimelineId,
    /// Whether the checkpoint contains values, and uses the encoding of protocol version 6 for
    /// them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_tried_values: bool,
}

impl Shapes {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What all members must have of a type before a group uses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) version: u32,
    /// Empty if the command is not an enum.
    pub(super) commands: BTreeSet<String>,
}

impl Definition {
    pub(super) fn includes(&self, other: &Self) -> bool {
        self.version >= other.version && self.commands.is_superset(&other.commands)
    }

    pub(super) fn summary(&self) -> Summary {
        let mut encoded = Vec::new();
        envelope::write_body(&mut encoded, &self.commands);
        Summary { version: self.version, commands: short_hash(&[&encoded]) }
    }
}

/// A definition with only a hash of its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) version: u32,
    commands: u64,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Catalog {
    pub(super) active: BTreeMap<String, Definition>,
    /// The types of each member that the last announcement named.
    pub(super) announced: BTreeMap<NodeId, BTreeMap<String, Summary>>,
    /// Absent before protocol version 5.
    #[serde(default, skip_serializing_if = "Shapes::is_empty")]
    pub(super) shapes: Shapes,
}

impl Catalog {
    /// Records the types of `node`, and forgets the nodes that are no longer members.
    pub(super) fn announce(
        &mut self,
        node: NodeId,
        members: &[NodeId],
        types: BTreeMap<String, Summary>,
    ) {
        let known = |member: &NodeId| (*member, self.announced.remove(member).unwrap_or_default());
        let members: BTreeSet<_> = members.iter().copied().collect();
        self.announced = members.iter().map(known).collect();
        self.announced.insert(node, types);
        self.shapes.announced.retain(|node, _| self.announced.contains_key(node));
    }

    /// Adds a version and commands to those in use. Nothing is ever taken away.
    pub(super) fn activate(&mut self, name: &str, definition: Definition) {
        let active = self.active.entry(name.into()).or_default();
        active.version = active.version.max(definition.version);
        active.commands.extend(definition.commands);
    }

    /// Like [`activate`](Self::activate), with a shape. Returns the version before, or 0.
    pub(super) fn define(&mut self, name: &str, definition: Definition, shape: Shape) -> u32 {
        let active = self.active.get(name);
        let before = active.map_or(0, |active| active.version);
        if active.is_none_or(|active| definition.includes(active)) {
            self.shapes.active.insert(name.into(), shape);
        }
        self.activate(name, definition);
        before
    }

    /// Returns the active version of a type. Until the first activation, that is 1.
    pub(super) fn version(&self, name: &str) -> u32 {
        self.active.get(name).map_or(1, |active| active.version)
    }

    /// Returns whether a member has announced another version of a type than the active one.
    pub(super) fn is_mixed(&self, name: &str) -> bool {
        let active = self.version(name);
        self.announced.values().filter_map(|types| types.get(name)).any(|it| it.version != active)
    }

    /// Returns whether the last announcement has named a single member.
    pub(super) fn is_alone(&self) -> bool {
        self.announced.len() == 1
    }

    /// Returns the shape of the active version of a type, if the group has recorded it.
    pub(super) fn shape(&self, name: &str) -> Option<&Shape> {
        let version = self.active.get(name)?.version;
        self.shapes.active.get(name).filter(|shape| shape.version == version)
    }

    /// Returns the version under which an encoded command is applied.
    pub(super) fn version_for(&self, name: &str, command: &[u8]) -> Result<u32, NotActive> {
        let is_active = |active: &&Definition| {
            active.commands.is_empty()
                || variants::of_encoded(command).is_some_and(|it| active.commands.contains(it))
        };
        match self.active.get(name) {
            Some(active) if is_active(&active) => Ok(active.version),
            Some(_) => Err(NotActive::Command { name: name.into() }),
            None => Err(NotActive::Type { name: name.into() }),
        }
    }
}

/// Why a group does not accept a command yet. The texts are hashed, and must not change.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotActive {
    #[error("{NOT_ACTIVE}not all members have announced the type `{name:.64}`")]
    Type { name: String },
    #[error("{NOT_ACTIVE}not all members have announced this command of type `{name:.64}`")]
    Command { name: String },
}

/// A value that checkpoints cannot store.
///
/// The value belongs to a replicated type, and fails to encode, or does not decode to itself.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{} cannot be stored: {:.500}", describe(.id), .cause.to_string())]
pub(crate) struct Unstorable {
    /// The value's namespace, and the name of its type.
    pub(super) id: ValueId,
    #[source]
    pub(super) cause: ImageError,
}

/// What one node holds of a type in a group.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The namespaces that have a value.
    pub(super) namespaces: BTreeSet<ShardKey>,
    pub(super) stored_bytes: u64,
}

/// The types of one group, shared by the apply thread, checkpoints and readers.
#[derive(Debug, Default)]
pub(crate) struct GroupTypes {
    catalog: Mutex<Catalog>,
    /// The host stores the timeline, so the catalog does not.
    timeline: Mutex<TimelineId>,
    usage: Mutex<BTreeMap<&'static str, Usage>>,
    unstorable: Mutex<BTreeMap<ValueId, Unstorable>>,
    outboxes: Mutex<Outboxes>,
    large: Mutex<BTreeMap<ValueId, u64>>,
    /// Describes the first unstable encoding that was found. It is never cleared, because only a
    /// change of the program can fix it.
    pub(crate) unstable: OnceLock<String>,
}

/// The outboxes that have effects, each with when this node last saw it advance.
pub(super) type Outboxes = BTreeMap<(&'static str, ShardKey), Instant>;

impl World {
    pub(crate) fn types(&self) -> &GroupTypes {
        self.types.downcast_ref().expect("the machine has created the world with these")
    }
}

impl GroupTypes {
    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    /// Returns the values that keep this node from storing a checkpoint, each with its cause.
    pub(crate) fn unstorable(&self) -> MutexGuard<'_, BTreeMap<ValueId, Unstorable>> {
        self.unstorable.lock()
    }

    pub(super) fn note_unstable(&self, place: fmt::Arguments<'_>, unstable: &Unstable) {
        self.unstable.get_or_init(|| format!("in {place}, {unstable}"));
    }

    pub(super) fn has_values(&self) -> bool {
        let usage = self.usage.lock();
        usage.values().any(|it| !it.namespaces.is_empty())
    }

    /// Returns up to `max` namespaces that have a value of the type `name`, in order. The list
    /// starts behind the namespace `after`, or at the beginning.
    pub(crate) fn namespaces(
        &self,
        name: &'static str,
        after: Option<&ShardKey>,
        max: usize,
    ) -> Vec<ShardKey> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.with_usage(name, |usage| {
            usage.namespaces.range::<ShardKey, _>(range).take(max).cloned().collect()
        })
    }

    /// Like [`Catalog::version_for`], but returns `None` instead of an error if the type is not
    /// active.
    pub(crate) fn version_if_active(
        &self,
        name: &str,
        command: &[u8],
    ) -> Result<Option<u32>, NotActive> {
        let catalog = self.catalog();
        catalog.active.contains_key(name).then(|| catalog.version_for(name, command)).transpose()
    }

    pub(super) fn outboxes(&self) -> MutexGuard<'_, Outboxes> {
        self.outboxes.lock()
    }

    /// Returns the sizes in the last checkpoint of those values that could matter for a limit.
    pub(super) fn large(&self) -> MutexGuard<'_, BTreeMap<ValueId, u64>> {
        self.large.lock()
    }

    pub(crate) fn timeline(&self) -> MutexGuard<'_, TimelineId> {
        self.timeline.lock()
    }

    /// Returns whether the group is a restored or recovered copy whose effects must not run yet.
    pub(crate) fn holds_effects(&self) -> bool {
        let timeline = *self.timeline();
        self.catalog().shapes.effects_run_in != timeline
    }

    /// Lets the effects run in this timeline. Returns whether they were held.
    pub(super) fn release_effects(&self) -> bool {
        self.outboxes().values_mut().for_each(|since| *since = Instant::now());
        let timeline = *self.timeline();
        std::mem::replace(&mut self.catalog().shapes.effects_run_in, timeline) != timeline
    }

    /// Adds up to `max` namespaces after `after` that have effects of one type.
    pub(crate) fn list_outboxes(
        &self,
        (name, after): (&'static str, Option<&ShardKey>),
        max: usize,
        found: &mut Vec<ShardKey>,
    ) {
        let outboxes = self.outboxes();
        let from = after.map_or(Bound::Unbounded, |it| Bound::Excluded((name, it.clone())));
        let listed = outboxes.range((from, Bound::Unbounded)).map(|(outbox, _)| outbox);
        let own = listed.skip_while(|it| it.0 < name).take_while(|it| it.0 == name);
        found.extend(own.take(max).map(|it| it.1.clone()));
    }

    pub(super) fn why_unstorable(
        &self,
        namespace: &ShardKey,
        name: &'static str,
    ) -> Option<Unstorable> {
        let unstorable = Some(self.unstorable()).filter(|all| !all.is_empty())?;
        unstorable.get(&(namespace.clone(), name)).cloned()
    }

    /// Returns the size of all values in the last checkpoint.
    pub(super) fn stored_bytes(&self) -> u64 {
        let usage = self.usage.lock();
        usage.values().map(|it| it.stored_bytes).sum()
    }

    pub(super) fn with_usage<T>(
        &self,
        name: &'static str,
        visit: impl FnOnce(&mut Usage) -> T,
    ) -> T {
        visit(self.usage.lock().entry(name).or_default())
    }
}
