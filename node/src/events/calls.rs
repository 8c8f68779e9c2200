//! Calls of the event store, with the command's timeouts and exit codes.

use std::time::Duration;

use quorate::SessionError;
use quorate::error::ReadError;
use quorate::events::EventStore;
use quorate::events::protocol::{CLOSED, DELETING, NO_GROUP, OTHER_FILTER};
use quorate::kv::{KvError, KvReadError, ReadOptions};
use quorate::shard::Refusal;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::{read_options, write_failure};
use crate::nodes::cluster_status::status_hint;
use crate::nodes::target::Target;
use crate::nodes::within::Within;

pub(super) struct Calls<'a> {
    pub(super) target: &'a Target,
    pub(super) store: EventStore,
    pub(super) within: Within,
    pub(super) output: Output,
}

impl Calls<'_> {
    /// Returns whether other processes can write. None can while this one has the data directory.
    pub(super) fn is_remote(&self) -> bool {
        matches!(self.target, Target::Client(_))
    }

    pub(super) fn options(&self, local: bool) -> ReadOptions {
        read_options(local).within(self.within.time())
    }

    /// Waits for a read. A local read needs no majority.
    pub(super) async fn read<T>(
        &self,
        local: bool,
        read: impl Future<Output = Result<T, KvReadError>>,
    ) -> Result<T, Failure> {
        let answer = if local {
            read.await
        } else {
            let answer = self.within.unless_majority_lost(self.target, Duration::ZERO, read).await;
            answer.map_err(Failure::service)?
        };
        answer.map_err(|error| self.read_failure(error))
    }

    pub(super) fn read_failure(&self, error: KvReadError) -> Failure {
        match error {
            KvReadError::Read(ReadError::Timeout) => Failure::service(format!(
                "the nodes did not confirm the read in time: {}",
                status_hint(self.store.kv())
            )),
            error if error.denial().is_some() => Failure::service(error),
            KvReadError::Refused(_) | KvReadError::NotReached { .. } => Failure::usage(error),
            error => Failure::service(error),
        }
    }

    /// Waits for a write. `advice` ends the message if its outcome is unknown.
    pub(super) async fn write<T>(
        &self,
        write: impl Future<Output = Result<T, KvError>>,
        advice: &str,
    ) -> Result<T, Failure> {
        let answer = self.within.unless_majority_lost(self.target, Duration::ZERO, write).await;
        let answer = answer.map_err(|reason| Failure::service(format!("{reason}; {advice}")))?;
        answer.map_err(|error| self.write_failure(error, advice))
    }

    pub(super) fn write_failure(&self, error: KvError, advice: &str) -> Failure {
        match error {
            KvError::Session(SessionError::Unknown { .. }) => Failure::service(format!(
                "not decided in time: {}; {advice}",
                status_hint(self.store.kv())
            )),
            KvError::Refused(Refusal::Other { code, detail }) if REFUSALS.contains(&code) => {
                problem(detail)
            }
            error => write_failure(self.store.kv(), error),
        }
    }
}

/// The advice after a write that is safe to repeat.
pub(super) const REPEAT: &str = "run the command again";

/// The codes of the event store's refusals, whose details are complete messages.
const REFUSALS: [u16; 4] = [CLOSED, DELETING, NO_GROUP, OTHER_FILTER];

pub(super) fn problem(message: String) -> Failure {
    Failure { exit: Exit::Problems, message }
}
