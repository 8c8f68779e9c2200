//! The part that `lock`, `lease` and `elect` share: waiting for a lock, and running a command under
//! it.
//!
//! A *hold* is the lock, lease or leadership that this process has acquired.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use quorate::kv::{KvError, KvReadError, ReadOptions};
use quorate::lock::{Lease, LockError, LockOptions, Locks};
use quorate::{ErrorKind, Kv, SessionError};
use rustix::system::uname;
use tokio::process::Command;
use tokio::time::timeout;

use crate::exit::{Exit, Failure};
use crate::keys::kv::read_failure;
use crate::locks::hold::Hold;
use crate::locks::job::Job;
use crate::locks::lock_args::ClaimArgs;
use crate::nodes::cluster_status::status_hint;
use crate::nodes::target::{Target, TargetSpec};
use crate::nodes::within::{MajorityLost, Within};
use crate::process::signals::{Signals, Stop};

/// Maximum time for the command and its children to exit gracefully.
const GRACE_MAX: Duration = Duration::from_secs(10);

/// Time to leave the queue or release the lock after a signal. Supervisors often kill after 10 s.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the release after a command waits for a lost majority: the exit code depends on it.
const RELEASE_AT_LEAST: Duration = Duration::from_secs(10);

/// The locks of a node or a cluster.
#[derive(Debug)]
pub(crate) struct LockClient<'a> {
    pub(crate) target: &'a Target,
    pub(crate) locks: Locks,
    pub(crate) within: Within,
}

impl LockClient<'_> {
    /// Opens the target for `work`, and closes it afterwards. Only a command that `acquires`
    /// something creates a missing directory.
    pub(crate) async fn with(
        spec: TargetSpec,
        within: Within,
        acquires: bool,
        work: impl AsyncFnOnce(&LockClient<'_>) -> Result<Exit, Stop>,
    ) -> Result<Exit, Failure> {
        let target = if acquires { spec.open().await? } else { spec.open_existing().await? };
        let result = match Locks::new(target.kv().clone()) {
            Ok(locks) => {
                let locks = locks.within(within.time());
                work(&LockClient { target: &target, locks, within }).await
            }
            Err(error) => Err(Failure::service(error).into()),
        };
        Stop::conclude(&target, result).await
    }

    pub(crate) fn read_options(&self) -> ReadOptions {
        ReadOptions::default().within(self.within.time())
    }

    /// Awaits a read, unless the cluster has lost its majority.
    pub(crate) async fn read<T>(
        &self,
        read: impl Future<Output = Result<T, KvReadError>>,
    ) -> Result<T, Failure> {
        let result = self.within.unless_majority_lost(self.target, Duration::ZERO, read).await;
        result.map_err(Failure::service)?.map_err(|error| read_failure(self.target.kv(), error))
    }

    /// Awaits a write, unless the cluster has lost its majority.
    pub(crate) async fn write<T>(
        &self,
        write: impl Future<Output = Result<T, LockError>>,
    ) -> Result<T, Failure> {
        let result = self.within.unless_majority_lost(self.target, Duration::ZERO, write).await;
        result.map_err(Failure::not_held)?.map_err(|error| failure(self.target.kv(), error))
    }

    /// Runs `work` with the options of a claim and its lease, which is kept alive meanwhile.
    pub(crate) async fn claim(
        &self,
        arguments: &ClaimArgs,
        work: impl AsyncFnOnce(LockOptions, Option<&Lease>) -> Result<Exit, Stop>,
    ) -> Result<Exit, Stop> {
        let ClaimArgs { shard, ttl, priority, holder, lease, .. } = arguments;
        let lease = match lease {
            Some(id) => Some(self.write(self.locks.resume_lease(shard, *id)).await?),
            None => None,
        };
        let ttl = lease.as_ref().map_or(*ttl, Lease::ttl);
        let mut options = LockOptions::default().ttl(ttl).priority(*priority);
        options.holder.clone_from(holder);
        let result = work(options, lease.as_ref()).await;
        // The lease belongs to another process, and dropping it would revoke it.
        if let Some(lease) = lease {
            lease.detach();
        }
        result
    }

    /// Awaits `acquire`. After an error or a signal, it first waits until the queue is left.
    pub(crate) async fn obtain<T>(
        &self,
        signals: &mut Signals,
        acquire: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Stop> {
        let (stop, within) = match signals.interrupt(acquire).await {
            Ok(Ok(held)) => return Ok(held),
            Ok(Err(failure)) => (failure.into(), self.within.time().min(CLEANUP_TIMEOUT)),
            Err(caught) => (Stop::Signalled(caught), CLEANUP_TIMEOUT),
        };
        if let Err(caught) = signals.interrupt(timeout(within, self.locks.settled())).await {
            caught.terminate();
        }
        Err(stop)
    }

    /// Runs a command under the result of `acquire`, which has this `ttl`, and then releases that.
    pub(crate) async fn run_under(
        &self,
        acquire: impl Future<Output = Result<Hold, Failure>>,
        ttl: Duration,
        command: &[String],
    ) -> Result<Exit, Stop> {
        let mut signals = Signals::terminating().map_err(Failure::service)?;
        let hold = self.obtain(&mut signals, acquire).await?;
        let noun = hold.noun();
        let ended = run_command(&hold, ttl, command, &mut signals).await;
        let releasing =
            self.within.unless_majority_lost(self.target, RELEASE_AT_LEAST, hold.release());
        let mut releasing = pin!(releasing);
        let released = match signals.interrupt(&mut releasing).await {
            Ok(released) => released,
            Err(caught) => {
                timeout(CLEANUP_TIMEOUT, releasing).await.map_err(|_| Stop::Signalled(caught))?
            }
        };
        let released = released
            .map_err(ReleaseError::MajorityLost)
            .and_then(|answer| answer.map_err(ReleaseError::Lock));
        let (status, is_cut_short) = ended?;
        // The release can succeed even though this process had already treated the lock as lost.
        let held = if is_cut_short { Ok(false) } else { released };
        Ok(outcome(noun, &command[0], status, held)?)
    }
}

/// Converts the error of a write.
pub(crate) fn failure(kv: &Kv, error: LockError) -> Failure {
    match error {
        LockError::Unanswered(Some(cause)) => {
            Failure::not_held(format!("the outcome is unknown: {cause}; {}", status_hint(kv)))
        }
        LockError::Unanswered(None)
        | LockError::Kv(KvError::Session(SessionError::Unknown { .. })) => {
            Failure::not_held(format!("not decided in time: {}; then try again", status_hint(kv)))
        }
        error if error.kind() == ErrorKind::Invalid => Failure::service(error),
        error => Failure::not_held(error),
    }
}

/// Returns the default metadata of a process that runs `command`.
pub(crate) fn describe_process(command: &[String]) -> String {
    let (process, host) = (std::process::id(), uname());
    format!("process {process} on {}: {}", host.nodename().to_string_lossy(), command[0])
}

/// Runs the command, and terminates it if the hold is lost. Returns its status, and whether it was
/// terminated for that reason.
async fn run_command(
    hold: &Hold,
    ttl: Duration,
    command: &[String],
    signals: &mut Signals,
) -> Result<(ExitStatus, bool), Failure> {
    let mut process = Command::new(&command[0]);
    // Pass the fencing token or the lease id to the command in its environment.
    let (variable, value) = hold.variable();
    process.args(&command[1..]).env(variable, value.to_string());
    // The time between SIGTERM and SIGKILL if the hold is lost. At least this much of the time to
    // live then remains before the next holder may start.
    let grace = (ttl / 5).min(GRACE_MAX);
    let job = Job::start(&mut process, grace, signals).map_err(|error| Failure {
        // As in a shell: 127 if the command is not found, and 126 if it cannot be executed.
        exit: Exit::Child(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }),
        message: format!("cannot run {}: {error}", command[0]),
    })?;
    job.supervise(hold).await.map_err(Failure::service)
}

/// Why a release failed. It is then unknown whether the lock or lease was held to the end.
#[derive(Debug, thiserror::Error)]
enum ReleaseError {
    /// Too few voters are reachable to decide the release.
    #[error(transparent)]
    MajorityLost(MajorityLost),
    #[error(transparent)]
    Lock(LockError),
}

/// Combines the status of the program with whether the hold lasted until it exited.
///
/// `noun` names the hold in messages, such as "lock". `held` is `Ok(true)` if the hold lasted, and
/// only then does the program's exit code count.
fn outcome(
    noun: &str,
    program: &str,
    status: ExitStatus,
    held: Result<bool, ReleaseError>,
) -> Result<Exit, Failure> {
    match held {
        Ok(true) => {
            // As in a shell, a program that a signal has killed yields 128 plus the signal's
            // number.
            let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
            Ok(Exit::Child(code as u8))
        }
        Ok(false) => Err(Failure::not_held(format!(
            "the {noun} was lost before {program} exited ({status}); another holder may have run \
             at the same time"
        ))),
        Err(error) => Err(Failure::not_held(format!(
            "{program} exited ({status}), but it is unknown whether the {noun} was held until \
             then: {error}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use quorate::error::ProposeError;
    use quorate::{Config, Node};

    use super::*;

    #[tokio::test]
    async fn unknown_outcome_names_its_cause() {
        let node = Node::open(Config::in_memory()).await.unwrap();
        let cause = ProposeError::StorageFull;
        let Failure { exit, message } =
            failure(node.kv(), LockError::Unanswered(Some(cause.clone())));
        assert_eq!(exit, Exit::NotHeld);
        assert!(message.contains(&cause.to_string()), "{message}");
        node.close().await.unwrap();
    }
}
