//! The replicated types that this program has registered.
//!
//! A type's *definition* is its version and the names of its commands. Its *shape* adds the schema
//! of the commands and the default value. A group records both for the version that is *active*.

use std::any::{Any, TypeId, type_name};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use super::catalog::{Definition, GroupTypes, Shape, short_hash};
use super::codecs::{Codec, Codecs, replicable};
use super::encoding::error::DecodeError;
use super::encoding::{Encoding, decode_request};
use super::incompatible::{Advice, Incompatible, KeepName, Part, UnknownType};
use super::query::{Queries, QueryError};
use super::replicated::Replicated;
use super::schema::Schema;
use super::stored_map::Pairs;
use super::value::Value;
use super::{image, variants};
use crate::envelope::write_body;
use crate::limits::{COMMANDS_MAX, DEFAULT_BYTES_MAX, TYPE_NAME_BYTES_MAX, TYPES_MAX};

/// Decodes a stored value. The plain encoding stores the entries of the value's maps separately, in
/// the `Pairs`.
type Decode = fn(&[u8], &Arc<Pairs>) -> Result<Box<dyn Value>, DecodeError>;

/// Decodes a default, or returns that of this program.
type Create = fn(Option<&[u8]>) -> Result<Box<dyn Value>, DecodeError>;

/// Answers the query with a name and a body, or returns `None` if the type has no such query.
type Answer =
    Box<dyn Fn(&dyn Value, &str, &[u8], bool) -> Option<Result<Vec<u8>, QueryError>> + Send + Sync>;

/// A [`Replicated`] type.
pub(crate) struct Type {
    pub(crate) id: TypeId,
    pub(crate) name: &'static str,
    pub(super) definition: Definition,
    pub(crate) codecs: Codecs,
    pub(super) shape: Shape,
    pub(super) encoded_shape: Bytes,
    /// The schema of a value.
    pub(super) schema: Schema,
    /// Whether a command can have fields that the shape does not show.
    pub(super) hides_fields: bool,
    /// The default as release 0.1.2 has recorded it.
    guessed_default: Option<Bytes>,
    /// The size from which the next reply is read back.
    sampled_reply_bytes: AtomicUsize,
    /// The versions that have a migration.
    migrations: Vec<u32>,
    removed: &'static [(u32, &'static str)],
    rust_name: &'static str,
    pub(super) create: Create,
    pub(super) decode: Decode,
    /// Decodes a command, and returns the version that has introduced it.
    pub(super) since: fn(&[u8]) -> Result<u32, DecodeError>,
    pub(super) answer: Answer,
}

impl Type {
    pub(super) fn of<T: Replicated>() -> Self {
        let mut queries = Queries::new();
        T::queries(&mut queries);
        let Queries { answers, codecs } = queries;
        let commands = variants::of_type::<T::Command>().iter().map(|name| (*name).to_owned());
        let (schema, mut schemas, mut encoded_shape) =
            (Schema::of::<T::Command>(), Vec::new(), Vec::new());
        let value_schema = Schema::of::<T>();
        write_body(&mut schemas, &(T::VERSION, &schema, &value_schema));
        let [guessed_default, default] = [Encoding::Guessed, Encoding::Marked].map(|encoding| {
            let (default, _) = replicable(&T::default(), encoding)?;
            (default.len() <= DEFAULT_BYTES_MAX).then(|| Bytes::from(default))
        });
        let shape =
            Shape { version: T::VERSION, hash: short_hash(&[&schemas]), commands: schema, default };
        write_body(&mut encoded_shape, &shape);
        Self {
            hides_fields: shape.commands.hides_fields(),
            shape,
            encoded_shape: encoded_shape.into(),
            schema: value_schema,
            guessed_default,
            sampled_reply_bytes: AtomicUsize::new(0),
            migrations: T::MIGRATIONS.iter().map(|(version, _)| *version).collect(),
            removed: T::REMOVED,
            rust_name: type_name::<T>(),
            id: TypeId::of::<T>(),
            name: T::NAME,
            definition: Definition { version: T::VERSION, commands: commands.collect() },
            codecs: Codecs {
                command: Codec::of::<T::Command>(),
                reply: Codec::of::<T::Reply>(),
                value: Codec::of::<T>(),
                queries: codecs,
            },
            create: |default| {
                Ok(Box::new(default.map_or_else(|| Ok(T::default()), decode_request)?))
            },
            decode: |whole, pairs| Ok(Box::new(image::decode_joined::<T>(whole, pairs)?)),
            since: |command| decode_request(command).map(|it| T::since(&it)),
            answer: Box::new(move |value, name, query, is_compared| {
                let value = (value as &dyn Any).downcast_ref().expect("a name has one type");
                Some(answers.get(name)?(value, query, is_compared))
            }),
        }
    }

    /// Returns the value with which a namespace begins. That is the default of the active program,
    /// so that it does not depend on which node or which later program applies the first command.
    pub(crate) fn create(&self, types: &GroupTypes) -> Box<dyn Value> {
        let default = types.catalog().shape(self.name).and_then(|shape| shape.default.clone());
        let other = default.filter(|default| !self.has_default(Some(default)));
        (self.create)(other.as_deref()).expect("checked when the type became active")
    }

    /// Returns whether a recorded default is that of this program.
    pub(super) fn has_default(&self, recorded: Option<&Bytes>) -> bool {
        [self.shape.default.as_ref(), self.guessed_default.as_ref()].contains(&recorded)
    }

    /// Looks for an unstable encoding in a reply that is clearly larger than all earlier ones.
    #[inline]
    pub(crate) fn sample_reply(&self, reply: &[u8], types: &GroupTypes) {
        if reply.len() >= self.sampled_reply_bytes.load(Relaxed) {
            self.sampled_reply_bytes.store(reply.len() + 1 + reply.len() / 16, Relaxed);
            if let Some(unstable) = self.codecs.reply.find_unstable(reply) {
                types.note_unstable(format_args!("a reply of `{}`", self.name), &unstable);
            }
        }
    }

    pub(crate) const fn version(&self) -> u32 {
        self.definition.version
    }

    /// Returns whether values change on the way from one version to another.
    pub(super) fn migrates(&self, from: u32, to: u32) -> bool {
        self.migrations.iter().any(|version| from < *version && *version <= to)
    }

    /// Returns whether the type declares, in `Replicated::REMOVED`, that a version later than
    /// `after` has dropped the field at `path`.
    pub(super) fn has_removed(&self, path: &str, after: u32) -> bool {
        self.removed.iter().any(|(version, removed)| *version > after && *removed == path)
    }

    /// Returns the Rust code that declares `paths` as removed in a version later than `after`, for
    /// an error message. The code includes the existing entries of `REMOVED`.
    pub(super) fn removal(&self, paths: &BTreeSet<String>, after: u32) -> String {
        // A removal needs a newer version, so suggest the next one unless the program already has
        // one.
        let version = self.version().max(after + 1);
        let all = self.removed.iter().copied().chain(paths.iter().map(|it| (version, it.as_str())));
        // Limit the list, because a dropped map within `flatten` has one path for each of its keys.
        let all = Vec::from_iter(all.take(self.removed.len() + 64));
        format!("const VERSION: u32 = {version}; const REMOVED: &[(u32, &str)] = &{all:?};")
    }
}

/// The registered types.
#[derive(Default)]
pub(crate) struct Registry(Vec<Type>);

impl Registry {
    /// Registers `T`, for [`ShardsBuilder::register`](crate::ShardsBuilder::register). Panics if
    /// the type's name or versions are invalid, or if a limit is exceeded.
    pub(crate) fn add<T: Replicated>(&mut self) {
        let (added, name) = (Type::of::<T>(), T::NAME);
        assert!(
            is_name(name),
            "the name {name:?} must have 1 to {TYPE_NAME_BYTES_MAX} lower-case letters, digits, \
             `_` or `-`"
        );
        assert!(T::VERSION > 0, "the versions of type `{name}` must begin with 1");
        assert!(
            added.migrations.is_sorted()
                && added.migrations.iter().all(|it| (2..=T::VERSION).contains(it)),
            "the migrations of type `{name}` must be in order, for versions from 2 to its `VERSION`"
        );
        assert!(
            T::REMOVED.iter().all(|(version, _)| (2..=T::VERSION).contains(version)),
            "the versions in `REMOVED` of type `{name}` must be from 2 to its `VERSION`"
        );
        let commands = added.definition.commands.len();
        assert!(commands <= COMMANDS_MAX, "type `{name}` has more than {COMMANDS_MAX} commands");
        assert!(self.get(name).is_err(), "two registered types are named `{name}`");
        assert!(self.0.len() < TYPES_MAX, "at most {TYPES_MAX} types can be registered");
        self.0.push(added);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Type> {
        self.0.iter()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a number that programs share if their types have the same versions and schemas.
    pub(crate) fn program(&self) -> u64 {
        let hash = |own: &Type| short_hash(&[own.name.as_bytes(), &own.shape.hash.to_le_bytes()]);
        self.iter().fold(0, |program, own| program ^ hash(own))
    }

    /// Returns a fingerprint of the types' versions and schemas, like [`program`](Self::program),
    /// that also covers their Rust names. It thus distinguishes two Rust types with the same
    /// schema.
    pub(crate) fn rust_types(&self) -> u64 {
        self.iter().fold(self.program(), |all, own| all ^ short_hash(&[own.rust_name.as_bytes()]))
    }

    /// Returns the components that the types add to the name of the machine.
    pub(crate) fn components(&self) -> impl Iterator<Item = String> {
        // Stored in the data directory; must not change.
        self.iter().map(|it| format!("type:{}", it.name))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Type, UnknownType> {
        self.iter().find(|it| it.name == name).ok_or_else(|| UnknownType { name: name.into() })
    }

    /// Checks that this program can run the replicated type `name` as its group uses it. The
    /// program needs the group's version or a newer one, and the group's commands with their
    /// fields.
    ///
    /// The group has recorded its version and the names of its commands in `active`, and the
    /// commands' schema and the default value in `shape`.
    ///
    /// `is_alone` says that the group has a single member. Only then may a new version drop a
    /// command, since no other member can send it. Afterwards `active` still lists that command,
    /// but `shape` does not.
    ///
    /// The check passes if this program lacks the whole type. That fails elsewhere, and only if the
    /// group has a value or a command of the type.
    pub(super) fn check(
        &self,
        name: &str,
        active: &Definition,
        shape: Option<&Shape>,
        is_alone: bool,
    ) -> Result<(), Incompatible> {
        let Ok(own) = self.get(name) else { return Ok(()) };
        let Definition { version, commands } = &own.definition;
        let is_newer = *version > active.version;
        // The fields and variants within the active commands that this program lacks, by path.
        let mut parts = shape.map(|it| own.shape.commands.lacks(&it.commands)).unwrap_or_default();
        // A newer version may drop variants, because a command that uses one then fails to decode.
        // A dropped field would be ignored silently, so its removal must be declared.
        parts.retain(|path, is_field| {
            !is_newer || *is_field && !own.has_removed(path, active.version)
        });
        // A missing command is harmless if an earlier version has dropped it, or this version may.
        let is_needed = |command: &&String| {
            let is_dropped = |shape: &Shape| shape.commands.lacks_variant(command);
            !(shape.is_some_and(is_dropped) || is_newer && is_alone && is_dropped(&own.shape))
        };
        // Find the first thing that this program lacks.
        let part = match (active.commands.difference(commands).find(is_needed), parts.keys().next())
        {
            _ if *version < active.version => Part::Version(active.version),
            (Some(command), _) => Part::Command { name: command.clone() },
            (None, Some(path)) => Part::WithinCommand { path: path.clone() },
            (None, None) => {
                // It lacks nothing. It must also decode the default value that the group has
                // recorded.
                let default = (own.create)(shape.and_then(|shape| shape.default.as_deref()));
                return default
                    .map(drop)
                    .map_err(|source| Incompatible::FirstValue { name: own.name, source });
            }
        };
        // Choose the advice for the error.
        let fields = BTreeSet::from_iter(parts.into_iter().filter(|it| it.1).map(|it| it.0));
        // If a name was changed, advise a serde attribute. A single node need only read the old
        // name (`alias`). A cluster member must also write it for the others (`rename`).
        let keep = KeepName { attribute: if is_alone { "alias" } else { "rename" } };
        let advice = match (is_newer, is_alone) {
            _ if *version < active.version => Advice::Upgrade,
            _ if !fields.is_empty() => {
                Advice::DeclareRemoval { keep, lines: own.removal(&fields, active.version) }
            }
            (true, true) => Advice::KeepEnum,
            (true, false) => Advice::KeepForMembers,
            (false, true) => Advice::RaiseVersion(keep),
            (false, false) => Advice::Keep(keep),
        };
        Err(Incompatible::Lacks { name: own.name, part, advice })
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(|it| it.name)).finish()
    }
}

/// Returns whether a type may have this name.
pub(super) fn is_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
    (1..=TYPE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}
