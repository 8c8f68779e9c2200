//! The handle of a database.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::own_disk::Answer;
use quorate_replicator::{
    Attempt, Bytes, Consistency, Error, ErrorKind, ProposeError, Session, SessionError, ShardKey,
};
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::wire::{Request, decode, reply_lost, reply_too_large};

use super::contract::Database;
use super::queries::Queries;
use super::wire::payload;
use crate::retries::{DEFAULT_TIMEOUT, Retries, retry_read};
use crate::state::decode_answer;

/// How the handles of a node or a client reach the databases.
#[derive(Debug)]
pub struct Link {
    /// Proposes the commands.
    pub session: Session,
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
    of: PhantomData<fn() -> D>,
}

impl<D: Database> Handle<D> {
    #[doc(hidden)]
    pub fn new(link: Option<Arc<Link>>, namespace: &ShardKey) -> Self {
        let options = ReadOptions::default().within(DEFAULT_TIMEOUT);
        Self { link, namespace: namespace.clone(), options, of: PhantomData }
    }

    /// Returns a handle whose calls give up after `within`. The default is ten seconds.
    #[must_use]
    pub fn within(&self, within: Duration) -> Self {
        Self { options: self.options.within(within), ..self.clone() }
    }

    /// Returns a handle whose queries have this consistency. The default is linearizable.
    #[must_use]
    pub fn consistency(&self, consistency: Consistency) -> Self {
        Self { options: self.options.consistency(consistency), ..self.clone() }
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
    /// Dropping the future leaves the outcome unknown.
    pub async fn propose(&self, command: D::Command) -> Result<D::Reply, Error> {
        let mut command = Request::of(&command)?;
        loop {
            let attempt = self.link()?.session.begin(&self.namespace, payload::<D>(&command), None);
            let error = match self.submit(attempt).await {
                Err(error) => error,
                reply => return reply,
            };
            match error.downcast_ref() {
                Some(SessionError::Propose(ProposeError::Invalid { reason }))
                    if command.adapt(reason) => {}
                _ => return Err(error),
            }
        }
    }

    /// Continues the [proposal](Self::propose) that has failed with `error`, under the same id.
    ///
    /// # Errors
    ///
    /// As `propose`. Returns `error` itself if there is nothing to resume.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown.
    pub async fn resume(&self, error: Error) -> Result<D::Reply, Error> {
        match error.downcast_ref().and_then(SessionError::unresolved) {
            Some(attempt) => self.submit(attempt).await,
            None => Err(error),
        }
    }

    async fn submit(&self, attempt: Attempt) -> Result<D::Reply, Error> {
        let (mut retries, mut within) = (Retries::new(self.options.within), self.options.within);
        let commit = loop {
            match self.link()?.session.resume(attempt.clone(), within).await {
                Err(error) if error.is_transient() => {
                    within = retries.pause().await.ok_or(error)?
                }
                answered => break answered?,
            }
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
    /// - [`ErrorKind::Invalid`]: the node cannot decode the query, or the answer is too large.
    /// - [`ErrorKind::Fault`]: [`Database::query`] has returned an error, or the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect. A query that has begun runs to its end.
    pub async fn query(&self, query: D::Query) -> Result<D::Answer, Error> {
        let (queries, mut query) = (&self.link()?.queries, Request::of(&query)?);
        loop {
            let bytes = Bytes::from(payload::<D>(&query));
            let ask = |options| queries.ask(&self.namespace, bytes.clone(), options);
            return match retry_read(self.options, ask).await? {
                Answer::Encoded(answer) => decode_answer(&answer),
                Answer::Invalid(problem) if query.adapt(&problem) => continue,
                Answer::Invalid(problem) => Err(Error::new(ErrorKind::Invalid, problem)),
                Answer::Failed(problem) => Err(Error::new(ErrorKind::Fault, problem)),
            };
        }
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
        Self { link: self.link.clone(), namespace: self.namespace.clone(), ..*self }
    }
}

impl<D: Database> fmt::Debug for Handle<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&D::NAME).field(&self.namespace).finish()
    }
}
