//! What a caller should do about an error, and one error type that covers all operations.

use std::{fmt, io};

use crate::support::frozen_text::FrozenText;

/// What an error means for the caller. Every error of the facade has a `kind()`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request had no effect, and may succeed later. Retry it after a pause.
    Unavailable,
    /// A write may have been applied, or may still be. Resume it, or read the state. A new write
    /// could be applied in addition.
    OutcomeUnknown,
    /// A write was applied, but its reply is lost. Read the state, and do not repeat the write.
    ReplyLost,
    /// The request had no effect, because the state is not as it expected. Read the state again,
    /// and decide anew.
    Conflict,
    /// The request or the configuration is wrong, and had no effect. Correct it.
    Invalid,
    /// The principal lacks a right. Ask for it, or use other credentials.
    Denied,
    /// A disk, a state or a quota is full, and the request had no effect. Delete data, or raise the
    /// limit.
    Full,
    /// The node, client or handle was closed. Open another one.
    Closed,
    /// A node has stopped, or data is unreadable. An operator has to act.
    Fault,
}

impl ErrorKind {
    /// Returns the kind of the access denial that `reason` spells out, or else `self`.
    pub(crate) fn unless_denial(self, reason: &str) -> Self {
        match FrozenText::parse(reason) {
            Some(FrozenText::Forbidden | FrozenText::Lockout) => Self::Denied,
            Some(FrozenText::RateLimit(_)) => Self::Unavailable,
            Some(FrozenText::SizeLimit) => Self::Full,
            Some(FrozenText::UnsafeChange) => Self::Invalid,
            _ => self,
        }
    }
}

/// An error of any operation. Every error of the facade converts into it, so `?` works across
/// them.
///
/// It displays the original error, which [`downcast_ref`](Self::downcast_ref) returns.
pub struct Error {
    kind: ErrorKind,
    cause: Box<dyn std::error::Error + Send + Sync>,
}

impl Error {
    /// Creates an error from another error or from a message.
    pub fn new(
        kind: ErrorKind,
        cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self { kind, cause: cause.into() }
    }

    /// Returns what the error means for the caller.
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the original error, if it is an `E`.
    pub fn downcast_ref<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.cause.downcast_ref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}

/// Shows the message, because `unwrap` and a failing `main` print this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.cause)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.source()
    }
}

/// Lets `?` work on the files and sockets of an application, too.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind as Io;
        let kind = match error.kind() {
            Io::ConnectionRefused | Io::HostUnreachable | Io::NetworkUnreachable => {
                ErrorKind::Unavailable
            }
            Io::AlreadyExists | Io::AddrInUse => ErrorKind::Conflict,
            Io::NotFound | Io::InvalidInput | Io::AddrNotAvailable => ErrorKind::Invalid,
            Io::PermissionDenied => ErrorKind::Denied,
            Io::StorageFull | Io::QuotaExceeded => ErrorKind::Full,
            _ => ErrorKind::Fault,
        };
        Self::new(kind, error)
    }
}

/// Converts an error type that has a `kind()` into [`Error`]. With a second argument, it also
/// defines a `kind()` that always returns this variant of [`ErrorKind`].
#[macro_export]
macro_rules! into_error {
    ($error:ty) => {
        impl From<$error> for $crate::Error {
            fn from(error: $error) -> Self {
                Self::new(error.kind(), error)
            }
        }
    };
    ($error:ty, $kind:ident) => {
        impl $error {
            #[doc = concat!("Returns the kind, which is always `", stringify!($kind), "`.")]
            pub fn kind(&self) -> $crate::ErrorKind {
                $crate::ErrorKind::$kind
            }
        }
        $crate::into_error!($error);
    };
}
