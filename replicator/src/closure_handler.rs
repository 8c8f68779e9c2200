//! A closure as a handler.

use std::error::Error;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Accepted, Cursor, Handler, HandlerError};

pub(crate) struct ClosureHandler<F>(Mutex<State<F>>);

struct State<F> {
    closure: F,
    /// The cursor to give to the closure if the backend does not pass cursors itself.
    cursor: Cursor,
}

impl<F> ClosureHandler<F> {
    pub(crate) fn new(closure: F, from: &Cursor) -> Self {
        // Copy only the positions, not the "from now" flag. A subscription that resumes from this
        // cursor then reads a group without a position from its start, and skips no frames.
        Self(Mutex::new(State { closure, cursor: Cursor::after(from.positions()) }))
    }

    fn lock(&self) -> Result<MutexGuard<'_, State<F>>, HandlerError> {
        self.0.lock().map_err(|_| HandlerError::new("the closure has panicked before"))
    }
}

#[async_trait]
impl<F> Handler for ClosureHandler<F>
where
    F: FnMut(&[Accepted], &Cursor) -> Result<(), Box<dyn Error + Send + Sync>> + Send + 'static,
{
    async fn handle(&self, batch: &[Accepted]) -> Result<(), HandlerError> {
        let State { closure, cursor } = &mut *self.lock()?;
        batch.iter().for_each(|accepted| cursor.advance(accepted.position));
        closure(batch, cursor).map_err(HandlerError::new)
    }

    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        (self.lock()?.closure)(batch, cursor).map_err(HandlerError::new)
    }
}

impl<F> fmt::Debug for ClosureHandler<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClosureHandler").finish_non_exhaustive()
    }
}
