//! The errors of etcd. Its clients recognise them by their code and their exact text.

use quorate::access::DenialKind;
use quorate::error::{ProposeError, ReadError};
use quorate::kv::{KvError, KvReadError};
use quorate::shard::Refusal;
use quorate::{ErrorKind, SessionError};
use quorate_services::etcd::protocol::Failure;
use tonic::Code::{self, *};
use tonic::Status;

/// A code, and the text after `etcdserver: `.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EtcdError(Code, &'static str);

pub(crate) const EMPTY_KEY: EtcdError = EtcdError(InvalidArgument, "key is not provided");
pub(crate) const KEY_NOT_FOUND: EtcdError = EtcdError(InvalidArgument, "key not found");
pub(crate) const VALUE_PROVIDED: EtcdError = EtcdError(InvalidArgument, "value is provided");
pub(crate) const LEASE_PROVIDED: EtcdError = EtcdError(InvalidArgument, "lease is provided");
pub(crate) const TOO_MANY_OPS: EtcdError =
    EtcdError(InvalidArgument, "too many operations in txn request");
pub(crate) const DUPLICATE_KEY: EtcdError =
    EtcdError(InvalidArgument, "duplicate key given in txn request");
pub(crate) const INVALID_SORT: EtcdError = EtcdError(InvalidArgument, "invalid sort option");
pub(crate) const TOO_LARGE: EtcdError = EtcdError(InvalidArgument, "request is too large");
pub(crate) const COMPACTED: EtcdError =
    EtcdError(OutOfRange, "mvcc: required revision has been compacted");
const FUTURE_REVISION: EtcdError =
    EtcdError(OutOfRange, "mvcc: required revision is a future revision");
const TTL_TOO_LARGE: EtcdError = EtcdError(OutOfRange, "too large lease TTL");
const LEASE_NOT_FOUND: EtcdError = EtcdError(NotFound, "requested lease not found");
const LEASE_EXISTS: EtcdError = EtcdError(FailedPrecondition, "lease already exists");
pub(crate) const NO_SPACE: EtcdError =
    EtcdError(ResourceExhausted, "mvcc: database space exceeded");
pub(crate) const TOO_MANY_REQUESTS: EtcdError = EtcdError(ResourceExhausted, "too many requests");
pub(crate) const NO_LEADER: EtcdError = EtcdError(Unavailable, "no leader");
pub(crate) const TIMED_OUT: EtcdError = EtcdError(Unavailable, "request timed out");
pub(crate) const STOPPED: EtcdError = EtcdError(Unavailable, "server stopped");
pub(crate) const DENIED: EtcdError = EtcdError(PermissionDenied, "permission denied");
pub(crate) const NO_USER: EtcdError = EtcdError(InvalidArgument, "user name is empty");
pub(crate) const INVALID_TOKEN: EtcdError = EtcdError(Unauthenticated, "invalid auth token");
pub(crate) const WRONG_PASSWORD: EtcdError =
    EtcdError(InvalidArgument, "authentication failed, invalid user ID or password");
pub(crate) const NO_PASSWORDS: EtcdError =
    EtcdError(FailedPrecondition, "authentication is not enabled");

impl EtcdError {
    pub(crate) fn text(self) -> String {
        format!("etcdserver: {}", self.1)
    }

    pub(crate) fn is(self, status: &Status) -> bool {
        status.code() == self.0 && status.message() == self.text()
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Self {
        Self::new(error.0, error.text())
    }
}

pub(crate) fn of_write(error: KvError) -> Status {
    // The client gets only etcd's text, which may omit the reason.
    tracing::debug!("a write of the etcd API failed: {error}");
    match &error {
        KvError::Refused(refusal) => of_refusal(refusal),
        KvError::Session(SessionError::Propose(ProposeError::Overloaded { .. })) => {
            TOO_MANY_REQUESTS.into()
        }
        _ if error.denial().is_some_and(|it| it.kind == DenialKind::RateLimit) => {
            TOO_MANY_REQUESTS.into()
        }
        _ => of_kind(error.kind(), &error),
    }
}

pub(crate) fn of_read(error: KvReadError) -> Status {
    tracing::debug!("a read of the etcd API failed: {error}");
    match &error {
        KvReadError::Refused(refusal) => of_refusal(refusal),
        KvReadError::Read(ReadError::Overloaded { .. }) => TOO_MANY_REQUESTS.into(),
        KvReadError::Read(ReadError::Timeout) => TIMED_OUT.into(),
        _ => of_kind(error.kind(), &error),
    }
}

fn of_refusal(refusal: &Refusal) -> Status {
    match Failure::of(refusal) {
        Some(Failure::Compacted) => COMPACTED,
        Some(Failure::FutureRevision) => FUTURE_REVISION,
        Some(Failure::KeyNotFound) => KEY_NOT_FOUND,
        Some(Failure::LeaseNotFound) => LEASE_NOT_FOUND,
        Some(Failure::LeaseExists) => LEASE_EXISTS,
        Some(Failure::TtlTooLarge) => TTL_TOO_LARGE,
        Some(Failure::PartMissing) => TIMED_OUT,
        Some(Failure::Busy) => TOO_MANY_REQUESTS,
        Some(Failure::Importing) => {
            return Status::unavailable("quorate: the key space is being imported");
        }
        _ if refusal.kind() == ErrorKind::Unavailable => TOO_MANY_REQUESTS,
        _ => return of_kind(refusal.kind(), refusal),
    }
    .into()
}

fn of_kind(kind: ErrorKind, error: &dyn std::fmt::Display) -> Status {
    match kind {
        ErrorKind::Unavailable => NO_LEADER.into(),
        ErrorKind::OutcomeUnknown | ErrorKind::ReplyLost => TIMED_OUT.into(),
        ErrorKind::Denied => DENIED.into(),
        ErrorKind::Full => NO_SPACE.into(),
        ErrorKind::Invalid => Status::invalid_argument(format!("quorate: {error}")),
        ErrorKind::Conflict => Status::failed_precondition(format!("quorate: {error}")),
        // The cause of a fault can quote paths, or the data of other tenants.
        _ => STOPPED.into(),
    }
}
