//! The handle of one value.
//!
//! A *value* is the instance of a replicated type in one namespace. The application changes it with
//! commands, and reads it, through the handle.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use quorate_replicator::application::Reading;
use quorate_replicator::{Consistency, Cursor, Error, ErrorKind, Scope, ShardKey};
use quorate_shard::access::operation_of;
use quorate_shard::state::{Codec, Query, Replicated, wire};
use quorate_shard::{IdempotencyKey, Kv, Shards, ShardsInternals as _};
use serde::de::DeserializeOwned;
use serde_bytes::{ByteBuf, Bytes as ByteString};

use crate::state::commands::{Commands, Select, cursor_after};
use crate::state::place::Place;
use crate::state::retries::in_time;
use crate::state::since::ActiveVersion;
use crate::state::untyped::Untyped;

/// The value of the type `T` in one namespace, on a node or through a client.
///
/// Every call retries while the cluster is unavailable, until its [timeout](Self::within). Any
/// number of tasks can share or clone a handle.
pub struct State<T> {
    untyped: Untyped,
    active: ActiveVersion,
    of: PhantomData<fn() -> T>,
}

impl<T: Replicated> State<T> {
    /// Creates a handle that uses the session and the rights of `kv`.
    pub fn new(kv: Kv, namespace: &ShardKey) -> Self {
        Self {
            untyped: Untyped::new(kv, namespace, T::NAME),
            active: ActiveVersion::default(),
            of: PhantomData,
        }
    }

    /// Returns the namespace of the value.
    pub const fn namespace(&self) -> &ShardKey {
        &self.untyped.namespace
    }

    /// Returns a handle whose calls time out after `within`. The default is ten seconds.
    #[must_use]
    pub fn within(&self, within: Duration) -> Self {
        Self {
            untyped: self.untyped.clone().within(within),
            active: self.active.clone(),
            of: PhantomData,
        }
    }

    /// Returns a handle whose reads and queries have this consistency. The default is linearizable.
    #[must_use]
    pub fn consistency(&self, consistency: Consistency) -> Self {
        Self {
            untyped: self.untyped.clone().consistency(consistency),
            active: self.active.clone(),
            of: PhantomData,
        }
    }

    /// Returns a handle for one command that is applied at most once for `key`, such as the number
    /// of an order, even if another process repeats it.
    ///
    /// A repeat gets the first reply, and another command with that key is a
    /// [`Conflict`](ErrorKind::Conflict). The key has 1 to 255 bytes. It belongs to the caller's
    /// principal and to the namespace, which remembers it for a day.
    #[must_use]
    pub fn with_key(&self, key: &str) -> Self {
        let mut handle = self.clone();
        handle.untyped.key = Some(key.into());
        handle
    }

    /// Like [`with_key`](Self::with_key), with a principal, a hash of the request and a lifetime of
    /// your choice.
    #[must_use]
    pub fn idempotent(&self, key: IdempotencyKey) -> Self {
        let mut handle = self.clone();
        (handle.untyped.kv, handle.untyped.key) =
            (handle.untyped.kv.idempotent(key.single()), None);
        handle
    }

    /// Proposes a command, and returns its reply once it is durable and applied. The command is
    /// applied at most once, whichever nodes fail meanwhile.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::OutcomeUnknown`]: the command may have been applied, or may still be. Pass
    ///   the error to [`resume`](Self::resume).
    /// - [`ErrorKind::ReplyLost`]: it was applied, but its reply has more than 1 MiB, or was no
    ///   longer stored when the handle retried.
    /// - Any other kind: nothing has changed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. A command [with a key](Self::with_key)
    /// can then be repeated.
    pub async fn propose(&self, command: T::Command) -> Result<T::Reply, Error> {
        let (since, command) = (T::since(&command), wire::Request::of(&command)?);
        let mut untyped = Cow::Borrowed(&self.untyped);
        if !self.active.has_reached(since) {
            let Untyped { kv, namespace, options, .. } = &self.untyped;
            let wait = self.active.wait::<T>(since, (kv, namespace), options.within);
            untyped.to_mut().options.within = Box::pin(wait).await?;
        }
        wire::decode(&untyped.propose(command).await?).map_err(wire::reply_lost)
    }

    /// Continues the [proposal](Self::propose) that has failed with `error`, under the same id.
    ///
    /// # Errors
    ///
    /// As `propose`. Returns `error` itself if there is nothing to resume. That includes an
    /// idempotent command, which you propose again instead.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown.
    pub async fn resume(&self, error: Error) -> Result<T::Reply, Error> {
        let resumed = self.untyped.resume_with(error, Some(Codec::of::<T::Command>()));
        wire::decode(&resumed.await?).map_err(wire::reply_lost)
    }

    /// Calls `read` with the value, and returns its result.
    ///
    /// On a node, `read` sees the value in place, on the caller's task, and the commands of its
    /// group wait meanwhile. A remote client downloads the value. Use a [query](Self::query) for
    /// slow work, and above 1 MiB.
    ///
    /// # Errors
    ///
    /// No node could confirm the consistency in time, the right to read is missing, or the value is
    /// too large to download.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn read<R>(&self, read: impl FnOnce(&T) -> R) -> Result<R, Error> {
        match self.local().await? {
            Some((shards, _reading)) => Ok(shards.read_value(&self.untyped.namespace, read)?),
            None => Ok(read(&decode_answer(&self.untyped.value().await?.1)?)),
        }
    }

    /// Like [`read`](Self::read), and also returns a cursor. A stream of [commands](Self::commands)
    /// from that cursor has exactly those that `read` has not seen.
    ///
    /// # Errors
    ///
    /// As `read`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn read_with_cursor<R>(
        &self,
        read: impl FnOnce(&T) -> R,
    ) -> Result<(R, Cursor), Error> {
        let (position, result) = match self.local().await? {
            Some((shards, _reading)) => shards.read_positioned(&self.untyped.namespace, read)?,
            None => {
                let (position, (_, value)): (_, (u64, ByteBuf)) =
                    self.untyped.ask_positioned(wire::MARKED_VALUE, &(T::NAME,)).await?;
                (position, read(&decode_answer(&value)?))
            }
        };
        Ok((result, cursor_after(position)))
    }

    /// On a node, returns its shards once they are fresh enough, and the entry to their read gate.
    async fn local(&self) -> Result<Option<(&Shards, Reading)>, Error> {
        let Untyped { kv, namespace, .. } = &self.untyped;
        let Some(applied) = kv.reads().applied() else { return Ok(None) };
        let refreshed = |options| in_time(options, applied.refreshed(namespace, options));
        let (shards, reading) = self.untyped.read(refreshed).await?;
        if !shards.is_registered::<T>() {
            let name = std::any::type_name::<T>();
            let problem = format!("{name} is not registered; register it when you build the node");
            return Err(Error::new(ErrorKind::Invalid, problem));
        }
        Ok(Some((shards, reading)))
    }

    /// Lets a node answer a query.
    ///
    /// # Errors
    ///
    /// As [`read`](Self::read), or the node's type does not [list](Replicated::queries) the query.
    /// [`ErrorKind::Fault`] if the query panics.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn query<Q: Query<T>>(&self, query: Q) -> Result<Q::Answer, Error> {
        let query = wire::Request::of(&query)?;
        decode_answer(&self.untyped.query(Q::NAME, query).await?)
    }

    /// Like [`query`](Self::query), with a cursor as in
    /// [`read_with_cursor`](Self::read_with_cursor).
    ///
    /// # Errors
    ///
    /// As `query`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn query_with_cursor<Q: Query<T>>(
        &self,
        query: Q,
    ) -> Result<(Q::Answer, Cursor), Error> {
        let query = wire::Request::of(&query)?;
        let body = (T::NAME, Q::NAME, ByteString::new(query.bytes()));
        let (position, answer): (_, ByteBuf) =
            self.untyped.ask_positioned(wire::QUERY, &body).await?;
        Ok((decode_answer(&answer)?, cursor_after(position)))
    }

    /// Starts the stream of this value's commands after `from`, such as [`Cursor::now`].
    ///
    /// Deadlines, migrations and removals change the value too, but are no commands.
    ///
    /// # Errors
    ///
    /// The right to watch is missing. [`ErrorKind::Conflict`] if the log no longer reaches `from`,
    /// or the namespace has moved since.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn commands(&self, from: Cursor) -> Result<Commands<T::Command>, Error> {
        let Some(place) = Place::find(&self.untyped, &from).await? else {
            return self.stream(Scope::Shard(self.untyped.namespace.clone()), from).await;
        };
        Ok(self.stream(place.scope(), from).await?.at(place))
    }

    /// Like [`commands`](Self::commands), for the values of `T` in all namespaces.
    ///
    /// # Errors
    ///
    /// As `commands`. It needs the right to watch all namespaces.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn all_commands(&self, from: Cursor) -> Result<Commands<T::Command>, Error> {
        self.stream(Scope::All, from).await
    }

    async fn stream(&self, scope: Scope, from: Cursor) -> Result<Commands<T::Command>, Error> {
        let backend = &**self.untyped.kv.session().backend();
        let select: Select = |it| wire::command_in(operation_of(it), T::NAME);
        let commands = Commands::start(backend, scope, from, select).await?;
        Ok(commands.of_type::<T>(self.untyped.kv.clone()))
    }

    /// Waits until the revision of the value differs from `seen`, and returns it.
    ///
    /// Every command and deadline gives the value a new revision. Before the first, it is 0. To
    /// miss no change, read after this call, and pass its result to the next.
    ///
    /// # Errors
    ///
    /// As [`read`](Self::read). The timeout limits failures, not the wait.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn changed(&self, seen: u64) -> Result<u64, Error> {
        self.untyped.changed(seen).await
    }

    /// Removes the value, so that the namespace has the default again. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// The `admin` right on the namespace is missing, or effects of the value still wait. If the
    /// outcome is unknown, call again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown.
    pub async fn remove(&self) -> Result<bool, Error> {
        self.untyped.remove().await
    }
}

pub(crate) fn decode_answer<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Error> {
    wire::decode(answer).map_err(|problem| {
        let advice = "does the node run another version of the program?";
        Error::new(ErrorKind::Invalid, format!("the answer cannot be decoded: {problem}; {advice}"))
    })
}

impl<T> Clone for State<T> {
    fn clone(&self) -> Self {
        Self { untyped: self.untyped.clone(), active: self.active.clone(), of: PhantomData }
    }
}

impl<T: Replicated> fmt::Debug for State<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&T::NAME).field(&self.untyped.namespace).finish()
    }
}
