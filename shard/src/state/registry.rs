//! The types of this program.

use std::any::{Any, TypeId};
use std::fmt;
use std::sync::Arc;

use super::catalog::Definition;
use super::codecs::{Codec, Codecs};
use super::encoding::decode_request;
use super::query::Queries;
use super::replicated::Replicated;
use super::stored_map::Pairs;
use super::value::Value;
use super::{image, variants};
use crate::limits::{COMMANDS_MAX, TYPE_NAME_BYTES_MAX, TYPES_MAX};

type Restore = fn(&Arc<Pairs>) -> Result<Box<dyn Value>, String>;

/// Answers the query with a name and a body, or returns `None` if the type has no such query.
type Answer = Box<dyn Fn(&dyn Value, &str, &[u8]) -> Option<Result<Vec<u8>, String>> + Send + Sync>;

/// A [`Replicated`] type.
pub(crate) struct Type {
    pub(crate) id: TypeId,
    pub(super) name: &'static str,
    pub(super) definition: Definition,
    pub(crate) codecs: Codecs,
    pub(super) create: fn() -> Box<dyn Value>,
    pub(super) restore: Restore,
    pub(super) check_command: fn(&[u8]) -> Result<(), String>,
    pub(super) answer: Answer,
}

impl Type {
    pub(super) fn of<T: Replicated>() -> Self {
        let mut queries = Queries::new();
        T::queries(&mut queries);
        let Queries { answers, codecs } = queries;
        let commands = variants::of_type::<T::Command>().iter().map(|name| (*name).to_owned());
        Self {
            id: TypeId::of::<T>(),
            name: T::NAME,
            definition: Definition { version: T::VERSION, commands: commands.collect() },
            codecs: Codecs {
                command: Codec::of::<T::Command>(),
                reply: Codec::of::<T::Reply>(),
                value: Codec::of::<T>(),
                queries: codecs,
            },
            create: || Box::new(T::default()),
            restore: |pairs| Ok(Box::new(image::restore::<T>(pairs)?)),
            check_command: |command| decode_request::<T::Command>(command).map(drop),
            answer: Box::new(move |value, name, query| {
                let value = (value as &dyn Any).downcast_ref().expect("a name has one type");
                Some(answers.get(name)?(value, query))
            }),
        }
    }
}

/// The registered types.
#[derive(Default)]
pub(crate) struct Registry(Vec<Type>);

impl Registry {
    /// See [`ShardsBuilder::register`](crate::ShardsBuilder::register).
    pub(crate) fn add<T: Replicated>(&mut self) {
        let (added, name) = (Type::of::<T>(), T::NAME);
        assert!(
            is_name(name),
            "the name {name:?} must have 1 to {TYPE_NAME_BYTES_MAX} lower-case letters, digits, \
             `_` or `-`"
        );
        assert!(T::VERSION > 0, "the versions of type `{name}` must begin with 1");
        let commands = added.definition.commands.len();
        assert!(commands <= COMMANDS_MAX, "type `{name}` has more than {COMMANDS_MAX} commands");
        assert!(self.get(name).is_err(), "two registered types are named `{name}`");
        assert!(self.0.len() < TYPES_MAX, "at most {TYPES_MAX} types can be registered");
        self.0.push(added);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Type> {
        self.0.iter()
    }

    /// Returns the components that the types add to the name of the machine.
    pub(crate) fn components(&self) -> impl Iterator<Item = String> {
        // Stored in the data directory; must not change.
        self.iter().map(|it| format!("type:{}", it.name))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Type, String> {
        self.iter().find(|it| it.name == name).ok_or_else(|| {
            format!("this program has no type `{name:.64}`; register it on every node")
        })
    }

    /// Checks that this program has everything that a group with this active definition needs.
    pub(super) fn check(&self, name: &str, active: &Definition) -> Result<(), String> {
        let own = &self.get(name)?.definition;
        let lacks = match active.commands.difference(&own.commands).next() {
            _ if own.version < active.version => format!("version {}", active.version),
            Some(command) => format!("the command `{command:.64}`"),
            None => return Ok(()),
        };
        Err(format!(
            "the group uses {lacks} of type `{name}`, which this program lacks; run the newest \
             version of the program"
        ))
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
