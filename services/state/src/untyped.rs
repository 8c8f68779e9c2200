//! The requests for one value, with encoded commands and replies.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{
    Attempt, Consistency, Error, ErrorKind, ProposeError, Rejection, SessionError, ShardKey,
};
use quorate_shard::Kv;
use quorate_shard::kv::{KvError, KvReadError, ReadOptions, WaitingQuery};
use quorate_shard::state::wire;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::{ByteBuf, Bytes as ByteString};

use crate::retries::{DEFAULT_TIMEOUT, Retries, retry_read};

/// How long a node holds one request for a change.
const WAIT: Duration = Duration::from_secs(30);

/// The counterpart of [`State`](crate::State) for gateways, which know a type only by its name.
#[derive(Clone, Debug)]
pub struct Untyped {
    pub(crate) kv: Kv,
    pub(crate) namespace: ShardKey,
    name: Arc<str>,
    options: ReadOptions,
}

#[allow(missing_docs, reason = "the methods are documented on `State`")]
impl Untyped {
    pub fn new(kv: Kv, namespace: &ShardKey, name: &str) -> Self {
        let options = ReadOptions::default().within(DEFAULT_TIMEOUT);
        Self { kv, namespace: namespace.clone(), name: name.into(), options }
    }

    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { options: self.options.within(within), ..self }
    }

    #[must_use]
    pub fn consistency(self, consistency: Consistency) -> Self {
        Self { options: self.options.consistency(consistency), ..self }
    }

    pub async fn propose(&self, command: &[u8]) -> Result<Vec<u8>, Error> {
        let body = (&*self.name, ByteString::new(command));
        reply_of(self.write(wire::COMMAND, &body, None).await)
    }

    pub async fn resume(&self, error: Error) -> Result<Vec<u8>, Error> {
        match error.downcast_ref().and_then(KvError::unresolved) {
            Some(attempt) if self.kv.idempotency_key().is_none() => {
                reply_of(self.write(wire::COMMAND, &(), Some(attempt)).await)
            }
            _ => Err(error),
        }
    }

    pub async fn remove(&self) -> Result<bool, Error> {
        Ok(self.write(wire::REMOVE, &(&*self.name,), None).await?)
    }

    pub async fn query(&self, name: &str, query: &[u8]) -> Result<Vec<u8>, Error> {
        let body = (&*self.name, name, ByteString::new(query));
        let ask = |options| self.kv.ask(&self.namespace, wire::QUERY, &body, options);
        self.read(ask).await.map(ByteBuf::into_vec)
    }

    /// Returns the revision of the value's last change, and the value.
    pub async fn value(&self) -> Result<(u64, Vec<u8>), Error> {
        let body = (&*self.name,);
        let ask = |options| self.kv.ask(&self.namespace, wire::VALUE, &body, options);
        let (revision, value): (u64, ByteBuf) = self.read(ask).await?;
        Ok((revision, value.into_vec()))
    }

    pub async fn changed(&self, seen: u64) -> Result<u64, Error> {
        let sleep = |duration| Box::pin(tokio::time::sleep(duration)) as _;
        let query = WaitingQuery::new(wire::REVISION, &(&*self.name, seen), WAIT, sleep);
        // To a node that lags, an earlier revision would look like a change.
        let ask = |options: ReadOptions| {
            let options = options.consistency(Consistency::Linearizable);
            self.kv.ask_waiting(&self.namespace, &query, options)
        };
        loop {
            let revision = self.read(ask).await?;
            if revision != seen {
                return Ok(revision);
            }
        }
    }

    /// Repeats a read while the cluster is unavailable, until the timeout.
    pub(crate) async fn read<T, F>(&self, read: impl Fn(ReadOptions) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, KvReadError>>,
    {
        retry_read(self.options, read).await
    }

    /// Applies an operation at most once, and repeats or resumes it until the timeout. It begins
    /// with `attempt` if there is one, and then proposes no other frame.
    async fn write<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
        mut attempt: Option<Attempt>,
    ) -> Result<T, KvError> {
        let (mut retries, mut within) = (Retries::new(self.options.within), self.options.within);
        let (has_body, is_keyed) = (attempt.is_none(), self.kv.idempotency_key().is_some());
        // With a key, each attempt is a new frame, whose refusal says nothing about earlier ones.
        let mut unknown = None;
        loop {
            let answered = match attempt.take() {
                Some(attempt) => self.kv.resume_call(attempt, within).await,
                None => self.kv.call(&self.namespace, kind, body, within).await,
            };
            let error = match answered {
                Ok(answered) => return Ok(answered.answer),
                Err(error) => error,
            };
            attempt = error.unresolved().filter(|_| !is_keyed);
            let may_pass = error.is_transient() || not_active(&error).is_some();
            let can_go_on = may_pass && (has_body || attempt.is_some());
            match if can_go_on { retries.pause().await } else { None } {
                Some(left) => within = left,
                None if error.may_commit() => return Err(error),
                None => return Err(unknown.unwrap_or(error)),
            }
            if is_keyed && error.may_commit() {
                unknown = Some(error);
            }
        }
    }
}

fn reply_of(written: Result<Option<ByteBuf>, KvError>) -> Result<Vec<u8>, Error> {
    match written {
        Ok(reply) => reply.map(ByteBuf::into_vec).ok_or_else(wire::reply_too_large),
        Err(error) if error.kind() == ErrorKind::ReplyLost => Err(wire::reply_lost(error)),
        Err(error) => match not_active(&error) {
            Some(reason) => Err(Error::new(
                ErrorKind::Unavailable,
                format!("{reason}; the status of the nodes shows what they wait for"),
            )),
            None => Err(error.into()),
        },
    }
}

/// Returns the reason, if the group does not accept the command yet.
fn not_active(error: &KvError) -> Option<&str> {
    match error {
        KvError::Session(
            SessionError::Propose(ProposeError::Invalid { reason })
            | SessionError::Rejected(Rejection::Refused { reason }),
        ) if wire::is_not_active(reason) => Some(reason),
        _ => None,
    }
}
