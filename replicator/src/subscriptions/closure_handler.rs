//! A closure as a handler.

use std::error::Error;
use std::fmt;
use std::sync::Mutex;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Accepted, Cursor, Handler, HandlerError};

/// A handler that calls a closure. It uses std's `Mutex`, whose poisoning keeps the closure from
/// running again after a panic.
pub(crate) struct ClosureHandler<F>(Mutex<F>);

impl<F> ClosureHandler<F> {
    pub(crate) const fn new(closure: F) -> Self {
        Self(Mutex::new(closure))
    }
}

#[async_trait]
impl<F> Handler for ClosureHandler<F>
where
    F: FnMut(&[Accepted], &Cursor) -> Result<(), Box<dyn Error + Send + Sync>> + Send + 'static,
{
    /// Calls the closure with the accepted frames, and the cursor from which to resume after them.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        // The mutex lets `&self` call an `FnMut`. A panic of the closure poisons it.
        let closure = self.0.lock();
        let mut closure =
            closure.map_err(|_| HandlerError::new("the closure has panicked before"))?;
        closure(batch, cursor).map_err(HandlerError::new)
    }
}

impl<F> fmt::Debug for ClosureHandler<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClosureHandler").finish_non_exhaustive()
    }
}
