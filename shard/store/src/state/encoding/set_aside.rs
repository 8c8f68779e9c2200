//! Lets a large map stay out of the encoding of its value.
//!
//! Serde passes nothing but data between a map and its serializer. A map therefore *offers* itself
//! in a thread-local variable while it is serialized. A serializer that knows nothing of this, such
//! as the one behind `#[serde(flatten)]`, gets the entries as usual.

use std::any::Any;
use std::cell::RefCell;
use std::thread::LocalKey;

/// Stands for a map that was set aside: a MessagePack extension, which no type can write.
pub(super) const PLACEHOLDER: [u8; 3] = [0xd4, 0, 0];

thread_local! {
    /// The name of the type that is being passed to `collect_map`, and the map.
    static OFFERED: RefCell<Option<(&'static str, Box<dyn Any>)>> = const { RefCell::new(None) };
}

/// Offers `map` in place of the entries of the type `name`, until the result is dropped.
pub(crate) fn offer(name: &'static str, map: Box<dyn Any>) -> impl Sized {
    Scope::enter(&OFFERED, Some((name, map)))
}

/// Takes the map that is offered in place of the entries of the type `name`.
pub(super) fn take(name: &str) -> Option<Box<dyn Any>> {
    OFFERED.with_borrow_mut(|offered| Some(offered.take_if(|offered| offered.0 == name)?.1))
}

/// Sets a thread-local variable until it is dropped, which a panic does, too.
pub(crate) struct Scope<T: 'static> {
    variable: &'static LocalKey<RefCell<Option<T>>>,
    before: Option<T>,
}

impl<T> Scope<T> {
    pub(crate) fn enter(variable: &'static LocalKey<RefCell<Option<T>>>, value: Option<T>) -> Self {
        Self { variable, before: variable.replace(value) }
    }
}

impl<T> Drop for Scope<T> {
    fn drop(&mut self) {
        self.variable.set(self.before.take());
    }
}
