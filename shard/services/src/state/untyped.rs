//! The requests for one value, with encoded commands and replies.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{
    Attempt, Bytes, Consistency, Error, ErrorKind, Position, ProposeError, Rejection, SessionError,
    ShardKey,
};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions, WaitingQuery};
use quorate_shard::state::Codec;
use quorate_shard::state::wire::{self, Request};
use quorate_shard::{Kv, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::{ByteBuf, Bytes as ByteString};

use crate::state::adapter::adapt_unresolved;
use crate::state::retries::{Retries, in_time, retry_read};

/// How long a node holds one request for a change.
const WAIT: Duration = Duration::from_secs(30);

/// How long a namespace remembers an [idempotency key](crate::state::State::with_key).
const KEY_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// Makes the operation of an encoded command.
type Encode<'a> = &'a (dyn Fn(&[u8]) -> Bytes + Sync);

/// What a handle writes.
enum Operation<'a> {
    /// A new command. If a node with an older program lacks one of its fields, the command may be
    /// encoded again without that field.
    Command(&'a mut Request, Encode<'a>),
    /// A command that has been proposed already.
    Resumed(Option<Codec>),
    Other(Bytes),
}

impl Operation<'_> {
    fn encoded(&self) -> Bytes {
        match self {
            Self::Command(command, encode) => encode(command.bytes()),
            Self::Resumed(_) => unreachable!("a resumed command has an attempt"),
            Self::Other(operation) => operation.clone(),
        }
    }

    const fn codec(&self) -> Option<Codec> {
        match self {
            Self::Command(command, _) => Some(command.codec()),
            Self::Resumed(codec) => *codec,
            Self::Other(_) => None,
        }
    }
}

/// The counterpart of [`State`](crate::state::State) for gateways, which know a type only by its
/// name.
#[derive(Clone, Debug)]
pub struct Untyped {
    pub(crate) kv: Kv,
    pub(crate) namespace: ShardKey,
    pub(crate) name: Arc<str>,
    pub(crate) options: ReadOptions,
    pub(crate) key: Option<Arc<str>>,
}

#[allow(missing_docs, reason = "the methods are documented on `State`")]
impl Untyped {
    pub fn new(kv: Kv, namespace: &ShardKey, name: &str) -> Self {
        let options = ReadOptions::default();
        Self { kv, namespace: namespace.clone(), name: name.into(), options, key: None }
    }

    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { options: self.options.within(within), ..self }
    }

    #[must_use]
    pub fn consistency(self, consistency: Consistency) -> Self {
        Self { options: self.options.consistency(consistency), ..self }
    }

    pub async fn propose(&self, command: Request) -> Result<Vec<u8>, Error> {
        self.propose_as(command, &|it| self.operation(it)).await
    }

    fn operation(&self, command: &[u8]) -> Bytes {
        envelope::encode_op(wire::COMMAND, &(&*self.name, ByteString::new(command)))
    }

    /// Like [`propose`](Self::propose), with the function that makes the operation.
    pub(crate) async fn propose_as(
        &self,
        mut command: Request,
        encode: Encode<'_>,
    ) -> Result<Vec<u8>, Error> {
        let kv = self.writer(Some(&command))?;
        reply_of(self.write(&kv, Operation::Command(&mut command, encode), None).await)
    }

    /// Returns the client for writing `command`, with the handle's idempotency key if it has one.
    /// `None` stands for the removal of the value.
    fn writer(&self, command: Option<&Request>) -> Result<Cow<'_, Kv>, Error> {
        let Some(key) = &self.key else { return Ok(Cow::Borrowed(&self.kv)) };
        let request = command.map(Request::without_defaults).unwrap_or_default();
        let kv = self.kv.once(key, &[self.name.as_bytes(), &request].concat(), KEY_TTL);
        kv.map(Cow::Owned).ok_or_else(|| {
            let problem = format!("the key has {} bytes; it must have 1 to 255", key.len());
            Error::new(ErrorKind::Invalid, problem)
        })
    }

    pub async fn resume(&self, error: Error) -> Result<Vec<u8>, Error> {
        self.resume_with(error, None).await
    }

    /// Resumes a command whose outcome is unknown. Given the command's codec, it can change the
    /// encoding for an older node.
    pub(crate) async fn resume_with(
        &self,
        error: Error,
        codec: Option<Codec>,
    ) -> Result<Vec<u8>, Error> {
        match error.downcast_ref().and_then(KvError::unresolved) {
            Some(attempt) if self.kv.idempotency_key().is_none() && self.key.is_none() => {
                reply_of(self.write(&self.kv, Operation::Resumed(codec), Some(attempt)).await)
            }
            _ => Err(error),
        }
    }

    pub async fn remove(&self) -> Result<bool, Error> {
        let operation = Operation::Other(envelope::encode_op(wire::REMOVE, &(&*self.name,)));
        Ok(self.write(&*self.writer(None)?, operation, None).await?)
    }

    pub async fn query(&self, name: &str, mut query: Request) -> Result<Vec<u8>, Error> {
        loop {
            match self.ask(wire::QUERY, &(&*self.name, name, ByteString::new(query.bytes()))).await
            {
                Err(error) if error.kind() == ErrorKind::Invalid => {
                    if !query.omit_lacking_field(&error.to_string()) {
                        return Err(error);
                    }
                }
                answer => return answer.map(ByteBuf::into_vec),
            }
        }
    }

    /// Like [`ask`](Self::ask), with the position of the value that has answered.
    pub(crate) async fn ask_positioned<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<(Position, T), Error> {
        let mut encoded = Vec::new();
        envelope::write_body(&mut encoded, body);
        let (position, answer): (_, ByteBuf) =
            self.ask(wire::POSITIONED, &(kind, ByteString::new(&encoded))).await?;
        Ok((position, envelope::decode_body(&answer)?))
    }

    /// Applies an operation that is no command.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        Ok(self.write(&self.kv, Operation::Other(envelope::encode_op(kind, body)), None).await?)
    }

    /// Returns the revision of the value's last change, and the value.
    pub async fn value(&self) -> Result<(u64, Vec<u8>), Error> {
        let (revision, value): (u64, ByteBuf) =
            self.ask(wire::MARKED_VALUE, &(&*self.name,)).await?;
        Ok((revision, value.into_vec()))
    }

    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.read(|options| in_time(options, self.kv.ask(&self.namespace, kind, body, options)))
            .await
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

    /// Applies an operation at most once, and retries until the timeout. Returns the decoded reply.
    ///
    /// An `Attempt` is a proposed frame whose outcome is unknown. Resuming it proposes the same
    /// frame id again, so the cluster cannot apply it twice. If the caller passes an `attempt`,
    /// this call only resumes it, and never proposes a new frame.
    async fn write<T: DeserializeOwned>(
        &self,
        kv: &Kv,
        mut operation: Operation<'_>,
        mut attempt: Option<Attempt>,
    ) -> Result<T, KvError> {
        let (mut retries, mut within) = (Retries::new(self.options.within), self.options.within);
        let (may_propose_anew, is_keyed) = (attempt.is_none(), kv.idempotency_key().is_some());
        // With an idempotency key, each retry is a new frame, whose refusal says nothing about
        // earlier frames. So keep the last error with an unknown outcome, to return instead of a
        // refusal.
        let mut unknown = None;
        loop {
            let answered = match attempt.take() {
                Some(attempt) => kv.resume_call(attempt, within).await,
                None => kv.call_encoded(&self.namespace, operation.encoded(), within).await,
            };
            let error = match answered {
                Ok(answered) => return Ok(answered.answer),
                Err(error) => error,
            };
            // If the node's older program lacks a field that has its default value, omit the field
            // and retry at once.
            if let KvError::Session(SessionError::Propose(ProposeError::Invalid { reason })) =
                &error
                && let Operation::Command(command, _) = &mut operation
                && command.omit_lacking_field(reason)
            {
                continue;
            }
            // Do the same if the refusal followed an unknown outcome, but keep the frame id.
            let adapted = match (&error, operation.codec()) {
                (KvError::Session(error), Some(codec)) => adapt_unresolved(
                    error,
                    codec,
                    |operation| wire::command_in(operation, &self.name),
                    |command| match &operation {
                        Operation::Command(_, encode) => encode(command),
                        _ => self.operation(command),
                    },
                ),
                _ => None,
            };
            // Pause and retry if the cause may be temporary, and there is a frame to propose.
            let may_pass =
                adapted.is_some() || error.is_transient() || not_active(&error).is_some();
            attempt = adapted.or_else(|| error.unresolved()).filter(|_| !is_keyed);
            let can_go_on = may_pass && (may_propose_anew || attempt.is_some());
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
        Err(KvError::Session(error @ SessionError::Propose(ProposeError::TooLarge { .. }))) => {
            Err(KvError::Session(with_size_hint(error)).into())
        }
        Err(error) => Err(not_active(&error).map(not_active_error).unwrap_or_else(|| error.into())),
    }
}

/// Names the usual cause of a command that is larger than its author expects.
pub(crate) fn with_size_hint(mut error: SessionError) -> SessionError {
    if let SessionError::Propose(ProposeError::TooLarge { what, .. }) = &mut error {
        *what += " (a `Vec<u8>` takes up to twice as many as `quorate::Bytes`)";
    }
    error
}

/// Returns the error of a command that its group has not accepted in time.
pub(crate) fn not_active_error(reason: &str) -> Error {
    let problem = format!("{reason}; the status of the nodes shows what they wait for");
    Error::new(ErrorKind::Unavailable, problem)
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
