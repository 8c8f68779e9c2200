//! Exit codes and command failures.

use std::error::Error;
use std::fmt;
use std::path::Path;
use std::process::ExitCode;

use quorate::ErrorKind;
use quorate::access::{Denial, DenialKind};
use quorate::setup::SetupError;
use quorate_replicator::support::frozen_text;

/// The exit codes. Scripts depend on these numbers; `--help` and docs/cli.md list them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Success.
    Done,
    /// The command completed and found a problem: a bad line, a rejected frame, a missing key, a
    /// failed condition.
    Problems,
    /// The command line, the configuration or an input file is wrong; nothing was done.
    Usage,
    /// The data directory cannot be used: corrupt, foreign, locked, not writable.
    Data,
    /// The node refused or stopped: overloaded, out of disk space, no decision in time.
    Service,
    /// The access rules do not give the client a right that the command needs.
    Denied,
    /// A lock, lease or leadership was not acquired, or was lost.
    NotHeld,
    /// The exit code of a child process, such as the command of `lock run`. It is 126 or 127 if the
    /// child could not start.
    Child(u8),
}

/// The exit codes as `--help` lists them.
pub(crate) const EXIT_HELP: &str = "\
Exit codes:
  0  success
  1  a problem was found: a bad line, a rejected frame, a missing key, a failed condition
  2  invalid command line, configuration or input file; nothing was done
  3  the data directory cannot be used: corrupt, foreign, in use, not writable
  4  the node refused or stopped: out of space, overloaded, no decision in time
  5  access was denied: the client's principal lacks a right

`lock run`, `lease run` and `elect` exit with the code of their command instead.
Data goes to standard output; progress, warnings and errors go to standard error.
Environment variables override the configuration file: QUORATE_NODE_DATA_DIR sets [node] \
data_dir. Driver and transport tables, such as [driver.raft], can be set only in the file.";

impl Exit {
    /// Returns the process exit code.
    ///
    /// With `runs_child`, as for `lock run`, quorate's own failures use 124 and 125, as `timeout`
    /// does. A script can then distinguish them from the exit codes of the child process.
    pub(crate) fn code(self, runs_child: bool) -> ExitCode {
        ExitCode::from(match self {
            Self::Done => 0,
            Self::Child(code) => code,
            Self::NotHeld if runs_child => 124,
            _ if runs_child => 125,
            Self::Problems => 1,
            Self::Usage => 2,
            Self::Data => 3,
            Self::Service | Self::NotHeld => 4,
            Self::Denied => 5,
        })
    }
}

/// The message and exit code of a command that ended early. [`Exit::Done`] means that the reader
/// closed standard output, and prints no message.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Usage, message: message.to_string() }
    }

    /// Reports a file that the command cannot read or write.
    pub(crate) fn file(path: &Path, problem: &dyn fmt::Display) -> Self {
        Self::usage(format!("{}: {problem}", path.display()))
    }

    pub(crate) fn data(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Data, message: message.to_string() }
    }

    /// Reports an error with the exit code of its kind, or as a problem if it has no kind.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Self {
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        let kind = causes.find_map(|error| error.downcast_ref().map(quorate::Error::kind));
        match kind {
            None | Some(ErrorKind::Conflict) => {
                Self { exit: Exit::Problems, message: error.to_string() }
            }
            Some(ErrorKind::Invalid) => Self::usage(error),
            Some(ErrorKind::Denied) => Self { exit: Exit::Denied, ..Self::service(error) },
            Some(ErrorKind::OutcomeUnknown) => {
                Self::service(format!("{error}; read the state before you repeat the command"))
            }
            Some(_) => Self::service(error),
        }
    }

    /// Reports that a lock, lease or leadership was not acquired, or was lost.
    ///
    /// If `message` is a denial by the access rules, the exit code is `Denied` instead.
    pub(crate) fn not_held(message: impl fmt::Display) -> Self {
        match Self::service(message) {
            Self { exit: Exit::Service, message } => Self { exit: Exit::NotHeld, message },
            denied => denied,
        }
    }

    /// Reports an error of the node, which may be a denial by the access rules.
    pub(crate) fn service(message: impl fmt::Display) -> Self {
        let message = message.to_string();
        match denial(&message) {
            // A denial that already says what to do needs no further advice.
            Some(denial) if denial.has_advice() => {
                Self { exit: Exit::Denied, message: denial.message }
            }
            Some(denial) if denial.kind == DenialKind::Forbidden => Self {
                exit: Exit::Denied,
                message: format!(
                    "{denial}; connect as another client, or ask an administrator to run `quorate \
                     access grant`"
                ),
            },
            _ => Self { exit: Exit::Service, message },
        }
    }
}

impl From<SetupError> for Failure {
    fn from(error: SetupError) -> Self {
        match error {
            SetupError::NotEmpty(_) => Self::usage(format!("{error} with --out")),
            SetupError::System(_) => Self::service(error),
            _ => Self::usage(error),
        }
    }
}

/// Returns the denial that the message of an error carries, if any.
pub(crate) fn denial(message: &str) -> Option<Denial> {
    Denial::from_reason(frozen_text::unwrapped(message))
}

/// Returns whether the message of an error reports a missing right.
pub(crate) fn is_forbidden(message: &str) -> bool {
    denial(message).is_some_and(|denial| denial.kind == DenialKind::Forbidden)
}

#[cfg(test)]
mod tests {
    use quorate::error::{AdminError, ProposeError, ReadError};
    use quorate::kv::{KvError, KvReadError};
    use quorate::moves::MoveError;
    use quorate::plugin::BackupSourceError;
    use quorate::{Rejection, SessionError};

    use super::*;

    #[test]
    fn kind_of_an_error_or_of_its_source_selects_the_exit_code() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot pay")]
        struct Wrapped(#[source] quorate::Error);

        for (kind, exit) in [
            (ErrorKind::Conflict, Exit::Problems),
            (ErrorKind::Invalid, Exit::Usage),
            (ErrorKind::OutcomeUnknown, Exit::Service),
            (ErrorKind::Full, Exit::Service),
            (ErrorKind::Denied, Exit::Denied),
        ] {
            let error = quorate::Error::new(kind, "cause");
            assert_eq!(Failure::of(&error).exit, exit);
            assert_eq!(Failure::of(&Wrapped(error)).exit, exit);
        }
        assert_eq!(Failure::of(&fmt::Error).exit, Exit::Problems);
    }

    #[test]
    fn denial_is_recognised_in_each_error_that_carries_one() {
        let denial = Denial::forbidden("ann has no right");
        let text = || denial.to_string();
        for failure in [
            Failure::service(KvReadError::Refused(denial.clone().into())),
            Failure::service(SessionError::Propose(ProposeError::Invalid { reason: text() })),
            Failure::service(SessionError::Rejected(Rejection::Refused { reason: text() })),
            Failure::service(AdminError::Refused { reason: text() }),
            Failure::service(BackupSourceError::new(text())),
            Failure::service(MoveError::Step(KvError::from(SessionError::Propose(
                ProposeError::Invalid { reason: text() },
            )))),
            Failure::service(ReadError::Unreachable { problem: text() }),
        ] {
            assert_eq!(failure.exit, Exit::Denied, "{}", failure.message);
            assert!(failure.message.starts_with("access denied: ann has no right; connect as"));
        }
        assert_eq!(Failure::service(format!("lock is held by x: {denial}")).exit, Exit::Service);
    }
}
