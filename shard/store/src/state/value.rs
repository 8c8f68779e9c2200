//! The values of a namespace, whatever their types.

use std::any::Any;

use quorate_replicator::LogTime;

use super::context::Context;
use super::encoding::error::{DecodeError, EncodeError};
use super::encoding::writer::{Writer, Written};
use super::encoding::{Encoding, decode_request};
use super::image::Sketch;
use super::image_error::ImageError;
use super::replicated::Replicated;
use crate::store::values::Values;

/// A value of a [`Replicated`] type.
pub(crate) trait Value: Any + Send + Sync {
    /// Applies an encoded command. Returns its encoded reply, or `None` if that is too large or
    /// cannot be encoded. After an error, the value is unchanged.
    fn apply_encoded(
        &mut self,
        command: &[u8],
        context: &Context,
    ) -> Result<Option<Vec<u8>>, DecodeError>;

    fn deadline(&self) -> Option<LogTime>;

    fn handle_deadline(&mut self, context: &Context);

    /// Runs the migrations after version `from`, up to version `to`.
    fn migrate(&mut self, from: u32, to: u32, context: Context);

    /// Encodes the whole value for a client.
    fn download(&self, encoding: Encoding, is_compared: bool) -> Result<Vec<u8>, EncodeError>;

    /// Captures the value as it is now, for a checkpoint that is finished later.
    fn sketch(&self, encoding: Encoding) -> Result<Sketch, ImageError>;

    /// Appends the value's encoding to `writer`.
    fn write(&self, writer: &mut Writer) -> Written;
}

impl<T: Replicated> Value for T {
    fn apply_encoded(
        &mut self,
        command: &[u8],
        context: &Context,
    ) -> Result<Option<Vec<u8>>, DecodeError> {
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

    fn download(&self, encoding: Encoding, is_compared: bool) -> Result<Vec<u8>, EncodeError> {
        encoding.encode_read(self, is_compared)
    }

    fn sketch(&self, encoding: Encoding) -> Result<Sketch, ImageError> {
        Sketch::of(self, encoding)
    }

    fn write(&self, writer: &mut Writer) -> Written {
        writer.value(self)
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

/// A namespace has few values, so lookups are linear.
impl Values {
    fn list(&self) -> &[Held] {
        self.0.as_ref().map_or(&[], |list| list.downcast_ref::<Vec<Held>>().expect(IS_LIST))
    }

    fn list_mut(&mut self) -> Option<&mut Vec<Held>> {
        self.0.as_mut().map(|list| list.downcast_mut().expect(IS_LIST))
    }

    pub(super) fn len(&self) -> usize {
        self.list().len()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&dyn Value> {
        self.list().iter().find(|held| held.name == name).map(|held| &*held.value)
    }

    /// Captures the value of the type `name` for a checkpoint, or returns `None` if the namespace
    /// has no such value. The result is a `Sketch`: an encoding whose hash tables are sorted later,
    /// while commands run again.
    ///
    /// The value gets the group's current `encoding`. The exception is a value that was stored in
    /// the oldest encoding, [plain](Held::is_plain) MessagePack, and has not changed since the
    /// group left that encoding. It stays plain.
    pub(super) fn sketch(
        &self,
        name: &str,
        encoding: Encoding,
    ) -> Option<Result<Sketch, ImageError>> {
        let held = self.list().iter().find(|held| held.name == name)?;
        Some(held.value.sketch(if held.is_plain { Encoding::Plain } else { encoding }))
    }

    /// Returns the names of the types whose values are no longer [plain](Held::is_plain).
    pub(super) fn marked(&self) -> impl Iterator<Item = &'static str> {
        self.list().iter().filter(|held| !held.is_plain).map(|held| held.name)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Held> {
        self.list_mut()?.iter_mut().find(|held| held.name.as_bytes() == name)
    }

    pub(super) fn insert(&mut self, name: &'static str, value: Box<dyn Value>, encoding: Encoding) {
        let held = Held { name, value, changed_in: 0, is_plain: encoding == Encoding::Plain };
        match self.list_mut() {
            Some(list) => list.push(held),
            None => self.0 = Some(Box::new(vec![held])),
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.list_mut().into_iter().for_each(|list| list.retain(|held| held.name != name));
        if self.list().is_empty() {
            self.0 = None;
        }
    }
}

const IS_LIST: &str = "only this file stores values";
