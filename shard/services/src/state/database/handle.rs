//! The handle of a database.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::support::frozen_text::FrozenText;
use quorate_replicator::support::own_disk::Answer;
use quorate_replicator::{
    Attempt, Bytes, Consistency, Cursor, Error, ErrorKind, ProposeError, Rejection, Scope,
    SessionError, ShardKey,
};
use quorate_shard::access::operation_of;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::Codec;
use quorate_shard::state::wire::{Request, decode, is_not_active, reply_lost, reply_too_large};
use quorate_shard::{Kv, envelope};
use serde_bytes::ByteBuf;

use super::contract::Database;
use super::outline::Outline;
use super::queries::Queries;
use super::wire::{WITH_POSITION, body, payload};
use crate::state::adapter::adapt_unresolved;
use crate::state::commands::{Commands, cursor_after};
use crate::state::handle::decode_answer;
use crate::state::retries::{Retries, retry_read};
use crate::state::since::ActiveVersion;
use crate::state::untyped::{Untyped, not_active_error, with_size_hint};

/// How the handles of a node or a client reach the databases.
#[derive(Debug)]
pub struct Link {
    /// The client whose session proposes the commands.
    pub kv: Kv,
    /// Answers the queries.
    pub queries: Arc<dyn Queries>,
}

/// The database `D`, on a node or through a client.
///
/// The handle's namespace selects the group, and so the database. Namespaces of one group share it.
/// Every call retries while the cluster is unavailable, until its [timeout](Self::within). Any
/// number of tasks can share or clone a handle.
pub struct Handle<D> {
    /// `None` if the nodes have no database.
    link: Option<Arc<Link>>,
    namespace: ShardKey,
    options: ReadOptions,
    key: Option<Arc<str>>,
    active: ActiveVersion,
    of: PhantomData<fn() -> D>,
}

impl<D: Database> Handle<D> {
    #[doc(hidden)]
    pub fn new(link: Option<Arc<Link>>, namespace: &ShardKey) -> Self {
        let options = ReadOptions::default();
        Self {
            link,
            namespace: namespace.clone(),
            options,
            key: None,
            active: ActiveVersion::default(),
            of: PhantomData,
        }
    }

    /// Returns a handle whose calls time out after `within`. The default is ten seconds.
    #[must_use]
    pub fn within(&self, within: Duration) -> Self {
        Self { options: self.options.within(within), ..self.clone() }
    }

    /// Returns a handle whose queries have this consistency. The default is linearizable.
    #[must_use]
    pub fn consistency(&self, consistency: Consistency) -> Self {
        Self { options: self.options.consistency(consistency), ..self.clone() }
    }

    /// Returns a handle for one command that is applied at most once for `key`, such as the number
    /// of an order, even if another process repeats it.
    ///
    /// A repeat gets the first reply, and another command with that key is a
    /// [`Conflict`](ErrorKind::Conflict). The key has 1 to 255 bytes. It belongs to the caller's
    /// principal and to the namespace, and the nodes keep it in memory for a day.
    #[must_use]
    pub fn with_key(&self, key: &str) -> Self {
        Self { key: Some(key.into()), ..self.clone() }
    }

    /// Proposes a command, and returns its reply once it is durable in the log and committed in the
    /// database. The command is applied at most once, whichever nodes fail meanwhile.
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
    pub async fn propose(&self, command: D::Command) -> Result<D::Reply, Error> {
        let (since, mut within) = (D::since(&command), self.options.within);
        let (kv, mut command) = (&self.link()?.kv, Request::of(&command)?);
        if !self.active.has_reached(since) {
            within = Box::pin(self.active.wait::<Outline<D>>(since, (kv, &self.namespace), within))
                .await?;
        }
        if self.key.is_some() {
            let mut keyed = Untyped::new(kv.clone(), &self.namespace, D::NAME).within(within);
            keyed.key.clone_from(&self.key);
            return decode(&keyed.propose_as(command, &payload::<D>).await?).map_err(reply_lost);
        }
        let mut retries = Retries::new(within);
        loop {
            let attempt = kv.session().begin(&self.namespace, payload::<D>(command.bytes()), None);
            let error = match self.submit(attempt, within).await {
                Err(error) => error,
                reply => return reply,
            };
            let Some(
                SessionError::Propose(ProposeError::Invalid { reason })
                | SessionError::Rejected(Rejection::Refused { reason }),
            ) = error.downcast_ref()
            else {
                return Err(error);
            };
            if command.omit_lacking_field(reason) {
                continue;
            }
            if !is_not_active(reason) {
                return Err(error);
            }
            within = retries.pause().await.ok_or_else(|| not_active_error(reason))?;
        }
    }

    /// Continues the [proposal](Self::propose) that has failed with `error`, under the same id.
    ///
    /// # Errors
    ///
    /// As `propose`. Returns `error` itself if there is nothing to resume. That includes a
    /// command with a key, which you propose again instead.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown.
    pub async fn resume(&self, error: Error) -> Result<D::Reply, Error> {
        match error.downcast_ref().and_then(SessionError::unresolved) {
            Some(attempt) => self.submit(attempt, self.options.within).await,
            None => Err(error),
        }
    }

    async fn submit(&self, mut attempt: Attempt, mut within: Duration) -> Result<D::Reply, Error> {
        let mut retries = Retries::new(within);
        let commit = loop {
            let error = match self.link()?.kv.session().commit(attempt.clone(), within).await {
                Ok(commit) => break commit,
                Err(error) => error,
            };
            let codec = Codec::of::<D::Command>();
            match adapt_unresolved(&error, codec, body::<D>, payload::<D>) {
                Some(adapted) => attempt = adapted,
                None if error.is_transient() => {}
                None => return Err(with_size_hint(error).into()),
            }
            within = retries.pause().await.ok_or(error)?;
        };
        match commit.reply.bytes() {
            Some(reply) if reply.is_empty() => Err(reply_too_large()),
            Some(reply) => decode(reply).map_err(reply_lost),
            None => Err(reply_lost("the session no longer stores it")),
        }
    }

    /// Lets a node answer a query from its copy of the database.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::Unavailable`]: no node could confirm the consistency and answer in time.
    /// - [`ErrorKind::Denied`]: the right to read is missing.
    /// - [`ErrorKind::Invalid`]: the node cannot decode the query, or the answer is too large.
    /// - [`ErrorKind::Fault`]: [`Database::query`] has returned an error, or the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect. A query that has begun runs to its end.
    pub async fn query(&self, query: D::Query) -> Result<D::Answer, Error> {
        decode_answer(&self.ask(&[], Request::of(&query)?).await?)
    }

    /// Like [`query`](Self::query), and also returns a cursor. A stream of
    /// [commands](Self::commands) from that cursor has exactly those that the query has not seen.
    /// The commands of the group wait while the query runs.
    ///
    /// # Errors
    ///
    /// As `query`.
    ///
    /// # Cancel safety
    ///
    /// As `query`.
    pub async fn query_with_cursor(&self, query: D::Query) -> Result<(D::Answer, Cursor), Error> {
        let both = self.ask(&[WITH_POSITION], Request::of(&query)?).await?;
        let (position, answer): (Option<_>, ByteBuf) = envelope::decode_body(&both)?;
        let installing =
            || Error::new(ErrorKind::Unavailable, "the node installs a snapshot; try again");
        Ok((decode_answer(&answer)?, cursor_after(position.ok_or_else(installing)?)))
    }

    async fn ask(&self, prefix: &[u8], mut query: Request) -> Result<Bytes, Error> {
        let queries = &self.link()?.queries;
        loop {
            let bytes = Bytes::from([prefix, &payload::<D>(query.bytes())].concat());
            let ask = |options| queries.ask(&self.namespace, bytes.clone(), options);
            return match retry_read(self.options, ask).await? {
                Answer::Encoded(answer) => Ok(answer),
                Answer::Invalid(problem) if query.omit_lacking_field(&problem) => continue,
                Answer::Invalid(problem) => Err(Error::new(ErrorKind::Invalid, problem)),
                Answer::Failed(problem) => Err(match FrozenText::parse(&problem) {
                    Some(FrozenText::TooSlow) => Error::new(ErrorKind::Unavailable, problem),
                    _ => Error::new(ErrorKind::Fault, problem),
                }),
            };
        }
    }

    /// Starts the stream of the commands of this handle's namespace after `from`, such as
    /// [`Cursor::now`]. The stream logs a warning if this program ignores a field with content.
    ///
    /// # Errors
    ///
    /// The right to watch is missing. [`ErrorKind::Conflict`] if the log no longer reaches `from`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn commands(&self, from: Cursor) -> Result<Commands<D::Command>, Error> {
        self.stream(Scope::Shard(self.namespace.clone()), from).await
    }

    /// Like [`commands`](Self::commands), for all namespaces.
    ///
    /// # Errors
    ///
    /// As `commands`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn all_commands(&self, from: Cursor) -> Result<Commands<D::Command>, Error> {
        self.stream(Scope::All, from).await
    }

    async fn stream(&self, scope: Scope, from: Cursor) -> Result<Commands<D::Command>, Error> {
        let backend = &**self.link()?.kv.session().backend();
        let commands = Commands::start(backend, scope, from, |it| body::<D>(operation_of(it)));
        Ok(commands.await?.warning(Codec::of::<D::Command>()))
    }

    fn link(&self) -> Result<&Link, Error> {
        self.link.as_deref().ok_or_else(|| {
            let problem = format!("the nodes were not opened with the database `{}`", D::NAME);
            Error::new(ErrorKind::Invalid, problem)
        })
    }
}

impl<D> Clone for Handle<D> {
    fn clone(&self) -> Self {
        let (link, namespace, key) = (self.link.clone(), self.namespace.clone(), self.key.clone());
        Self { link, namespace, key, active: self.active.clone(), ..*self }
    }
}

impl<D: Database> fmt::Debug for Handle<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&D::NAME).field(&self.namespace).finish()
    }
}
