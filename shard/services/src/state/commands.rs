//! The stream of the commands that were applied to a type or a database.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_replicator::{
    Accepted, Backend, Bytes, Cursor, Error, ErrorKind, Handler, HandlerError, Position, Scope,
    ShardKey, SubscribeError, Subscription, SubscriptionEnd,
};
use quorate_shard::Kv;
use quorate_shard::state::{Codec, Replicated, wire};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};

use crate::state::place::Place;
use crate::state::untyped::Untyped;

/// Returns the encoded command in a payload, if it has one of the wanted kind.
pub(crate) type Select = fn(&[u8]) -> Option<&[u8]>;

/// Finds the commands of which an outdated reader would ignore a field.
struct Check {
    codec: Codec,
    /// Asks a node whether its program of the type is newer than the reader's. Without that, the
    /// reader may have dropped the field on purpose, and only logs a warning.
    is_outdated: Option<Ask>,
}

type Ask = Box<dyn Fn(&ShardKey) -> Asking + Send + Sync>;
type Asking = Pin<Box<dyn Future<Output = Result<bool, Error>> + Send>>;

/// A command that the application's `apply` has received.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppliedCommand<C> {
    /// Its position, as its `Context` has reported it.
    pub position: Position,
    /// The namespace that it was proposed to.
    pub namespace: ShardKey,
    /// The command.
    pub command: C,
}

/// The applied commands after a cursor, each once, in the order of its group.
///
/// The stream includes the commands that `apply` refused in its reply, but none that the node
/// refused or recognised as a repeat. A client's stream continues on another node after a failover.
pub struct Commands<C> {
    subscription: Subscription,
    batches: mpsc::Receiver<Vec<AppliedCommand<Bytes>>>,
    batch: VecDeque<AppliedCommand<Bytes>>,
    /// Follows the last command that was returned.
    cursor: Cursor,
    decode: fn(&[u8]) -> Result<C, wire::DecodeError>,
    /// Set if the namespace could move.
    place: Option<Place>,
    /// Ends with a warning.
    check: Option<Check>,
}

impl<C: DeserializeOwned> Commands<C> {
    pub(crate) async fn start(
        backend: &dyn Backend,
        scope: Scope,
        from: Cursor,
        select: Select,
    ) -> Result<Self, Error> {
        let ((sender, batches), (started, has_started)) = (mpsc::channel(1), watch::channel(false));
        let forwarder = Arc::new(Forwarder { sender, select, has_started });
        let subscription = backend.subscribe(scope, from, forwarder).await?;
        let (cursor, batch) = (subscription.cursor(), VecDeque::new());
        started.send_replace(true);
        let decode = wire::decode_request;
        Ok(Self { subscription, batches, batch, cursor, decode, place: None, check: None })
    }

    pub(crate) fn at(self, place: Place) -> Self {
        Self { place: Some(place), ..self }
    }

    /// Refuses the commands that have a field of a newer program than that of `T`.
    pub(crate) fn of_type<T: Replicated<Command = C>>(self, kv: Kv) -> Self
    where
        C: Serialize + 'static,
    {
        let is_outdated = Box::new(move |namespace: &ShardKey| -> Asking {
            let value = Untyped::new(kv.clone(), namespace, T::NAME);
            Box::pin(async move { value.is_newer_than::<T>().await })
        });
        Self {
            check: Some(Check { codec: Codec::of::<C>(), is_outdated: Some(is_outdated) }),
            ..self
        }
    }

    /// Logs a warning at the first command of which the reader ignores a field.
    pub(crate) fn warning(self, codec: Codec) -> Self {
        Self { check: Some(Check { codec, is_outdated: None }), ..self }
    }
}

impl<C> Commands<C> {
    /// Waits for the next command.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::Conflict`]: the log no longer has the next command, or the namespace has
    ///   moved to another group. Read the state again with `query_with_cursor`, and start a stream
    ///   at that cursor.
    /// - [`ErrorKind::Invalid`]: this program cannot decode the command, or would lose a field of
    ///   it because the nodes run a newer program. The next call skips that command.
    /// - Any other kind: the stream has ended. Another can start at its [cursor](Self::cursor).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no command is lost.
    pub async fn next(&mut self) -> Result<AppliedCommand<C>, Error> {
        // Wait for a batch of commands. Report the end of the subscription only after all its
        // batches.
        while self.batch.is_empty() {
            // Move the cursor past the frames that had no command for this stream.
            self.cursor = self.cursor();
            tokio::select! {
                biased;
                Some(batch) = self.batches.recv() => self.batch = batch.into(),
                end = self.subscription.ended() => if self.batches.is_empty() {
                    // If the namespace has moved to another group, report that as the cause.
                    let departure = match (&end, &self.place) {
                        (SubscriptionEnd::Failed { .. }, Some(place)) => place.departure().await,
                        _ => None,
                    };
                    return Err(departure.unwrap_or_else(|| ended(end)));
                }
            }
        }
        // Check whether decoding would silently drop a field. That is an error if the nodes run a
        // newer program. If the stream cannot ask the nodes, it warns once and stops checking. The
        // command stays in the batch during the check, so that a cancelled call does not lose it.
        let mut lacking = None;
        if let (Some(check), Some(next)) = (&self.check, self.batch.front())
            && let Ok(Some(field)) = wire::ignored_field(check.codec, &next.command)
        {
            let problem = format!("this program lacks its field `{}`", field.escape_debug());
            if let Some(is_outdated) = &check.is_outdated {
                lacking = is_outdated(&next.namespace).await?.then_some(problem);
            } else {
                tracing::warn!("the command at {} is read in part: {problem}", next.position);
                self.check = None;
            }
        }
        let AppliedCommand { position, namespace, command } =
            self.batch.pop_front().expect("the batch is not empty");
        // Advance before decoding, so that the next call skips a command that cannot be decoded.
        self.cursor.advance(position);
        let undecodable = |problem: &dyn fmt::Display| {
            let advice = "is it from another version of the program?";
            let problem =
                format!("the command at {position} cannot be decoded: {problem}; {advice}");
            Error::new(ErrorKind::Invalid, problem)
        };
        if let Some(problem) = lacking {
            return Err(undecodable(&problem));
        }
        let command = (self.decode)(&command).map_err(|error| undecodable(&error))?;
        Ok(AppliedCommand { position, namespace, command })
    }

    /// Returns the cursor after the last command that [`next`](Self::next) has returned. Store it
    /// with your work on that command.
    pub fn cursor(&self) -> Cursor {
        // Read the subscription's cursor before checking the queue. The subscription queues a batch
        // before it advances, so an empty queue then means that no command is skipped.
        let (reached, mut cursor) = (self.subscription.cursor(), self.cursor.clone());
        if self.batch.is_empty() && self.batches.is_empty() {
            cursor.merge(&reached);
        }
        cursor
    }
}

impl<C> fmt::Debug for Commands<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Commands").field(&self.cursor).finish()
    }
}

/// Returns the cursor after a state that was read at `position`.
pub(crate) fn cursor_after(position: Position) -> Cursor {
    if position.index == 0 { Cursor::beginning() } else { Cursor::after([position]) }
}

fn ended(end: SubscriptionEnd) -> Error {
    match end {
        SubscriptionEnd::Compacted { oldest, snapshot, .. } => {
            SubscribeError::Compacted { oldest, snapshot }.into()
        }
        SubscriptionEnd::Faulted { cause, .. } => SubscribeError::Faulted { cause }.into(),
        // A right was revoked, or the namespace has moved.
        SubscriptionEnd::Failed { error, .. } => {
            Error::new(SubscribeError::Unreachable { problem: error.clone() }.kind(), error)
        }
        _ => SubscribeError::Closed.into(),
    }
}

#[derive(Debug)]
struct Forwarder {
    sender: mpsc::Sender<Vec<AppliedCommand<Bytes>>>,
    select: Select,
    /// Whether the stream has read its first cursor, which must precede all its commands.
    has_started: watch::Receiver<bool>,
}

#[async_trait]
impl Handler for Forwarder {
    /// Extracts the commands that the stream wants from a batch of accepted frames, and sends them
    /// to the stream. Waits while the stream's channel is full.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        if batch.is_empty() {
            return Ok(());
        }
        // The stream's constructor copies the subscription's cursor as its starting point. Wait
        // until it has done so. That cursor advances when this method returns, so a later copy
        // would be past commands that the reader has not seen.
        self.has_started.clone().wait_for(|it| *it).await.map_err(HandlerError::new)?;
        let selected = batch.iter().filter_map(|Accepted { position, frame }| {
            let command = frame.payload.slice_ref((self.select)(&frame.payload)?);
            Some(AppliedCommand { position: *position, namespace: frame.shard.clone(), command })
        });
        match Vec::from_iter(selected) {
            none if none.is_empty() => Ok(()),
            commands => self.sender.send(commands).await.map_err(HandlerError::new),
        }
    }

    fn needs_void_marks(&self) -> bool {
        true
    }
}
