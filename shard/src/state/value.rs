//! The values of a namespace, whatever their types.

use std::any::Any;
use std::fmt;

use quorate_replicator::LogTime;

use super::context::Context;
use super::encoding::{Encoding, decode_request};
use super::image::Sketch;
use super::replicated::Replicated;

/// A value of a [`Replicated`] type.
pub(crate) trait Value: Any + Send + Sync {
    /// Applies an encoded command. Returns its encoded reply, or `None` if that is too large or
    /// cannot be encoded. After an error, the value is unchanged.
    fn apply_encoded(
        &mut self,
        command: &[u8],
        context: &Context,
    ) -> Result<Option<Vec<u8>>, String>;

    fn deadline(&self) -> Option<LogTime>;

    fn handle_deadline(&mut self, context: &Context);

    /// Runs the migrations after version `from`, up to version `to`.
    fn migrate(&mut self, from: u32, to: u32, context: Context);

    /// Encodes the whole value for a client. The error continues a sentence.
    fn download(&self, encoding: Encoding, is_compared: bool) -> Result<Vec<u8>, String>;

    fn sketch(&self, encoding: Encoding) -> Result<Sketch, String>;
}

impl<T: Replicated> Value for T {
    fn apply_encoded(
        &mut self,
        command: &[u8],
        context: &Context,
    ) -> Result<Option<Vec<u8>>, String> {
        Ok(Encoding::of(command)
            .under(context.emitted.protocol())
            .encode_limited(&self.apply(decode_request(command)?, context))
            .ok())
    }

    fn deadline(&self) -> Option<LogTime> {
        self.next_deadline()
    }

    fn handle_deadline(&mut self, context: &Context) {
        self.on_deadline(context);
    }

    fn migrate(&mut self, from: u32, to: u32, mut context: Context) {
        for (version, migrate) in T::MIGRATIONS.iter().filter(|it| from < it.0 && it.0 <= to) {
            context = context.with_version(*version);
            migrate(self, &context);
        }
    }

    fn download(&self, encoding: Encoding, is_compared: bool) -> Result<Vec<u8>, String> {
        encoding.encode_read(self, is_compared)
    }

    fn sketch(&self, encoding: Encoding) -> Result<Sketch, String> {
        Sketch::of(self, encoding)
    }
}

/// A value in its namespace.
pub(crate) struct Held {
    pub(super) name: &'static str,
    pub(super) value: Box<dyn Value>,
    /// The generation of the journal in which the value last changed, or 0.
    pub(super) changed_in: u32,
    /// Whether checkpoints store the value in the plain encoding. They do until it first changes
    /// under protocol version 5 or later.
    pub(super) is_plain: bool,
}

/// The values of a namespace. It has few, so lookups are linear.
#[derive(Default)]
pub(crate) struct Values(Vec<Held>);

impl Values {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&dyn Value> {
        self.0.iter().find(|held| held.name == name).map(|held| &*held.value)
    }

    /// `marked` is the group's encoding of marked values.
    pub(super) fn sketch(&self, name: &str, marked: Encoding) -> Option<Result<Sketch, String>> {
        let held = self.0.iter().find(|held| held.name == name)?;
        Some(held.value.sketch(if held.is_plain { Encoding::Plain } else { marked }))
    }

    /// Returns the types of the marked values.
    pub(super) fn marked(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().filter(|held| !held.is_plain).map(|held| held.name)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Held> {
        self.0.iter_mut().find(|held| held.name.as_bytes() == name)
    }

    pub(super) fn insert(&mut self, name: &'static str, value: Box<dyn Value>, encoding: Encoding) {
        self.0.reserve_exact(1);
        self.0.push(Held { name, value, changed_in: 0, is_plain: encoding == Encoding::Plain });
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.retain(|held| held.name != name);
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|held| held.name)).finish()
    }
}
