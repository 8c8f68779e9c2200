//! The place in a shard for the values of replicated types.

use std::any::Any;

/// The values of a namespace, or `None` if it has none. Only `state` looks inside.
#[derive(Debug, Default)]
pub(crate) struct Values(pub(crate) Option<Box<dyn Any + Send + Sync>>);

impl Values {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}
