//! Work with a state machine that may block. The shell (the node's threads and I/O) runs it on a
//! thread of its own, so that the core (the group's logic) never waits.
//!
//! A job owns the machine and the sessions, and touches nothing else. The core goes on with
//! consensus meanwhile, and gets them back with the result.

pub(crate) mod rewind;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::BatchDecoder;
use quorate_replicator::application::ReadGate;
use quorate_replicator::support::own_disk::{DatabaseError, Export};
use quorate_storage::{Entry, Index};

use crate::checkpoints::compaction::Boundaries;
use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::database::{Stamp, install_export};
use crate::integrity::FaultKind;
use crate::job::rewind::Rewind;
use crate::panics::{CaughtPanic, catch_panic, log_message, panic_at};
use crate::state::apply::{ApplyError, Unanswered};
use crate::state::{GroupState, StateCheckpoint};

/// Whether the shell runs jobs, and what waits for it.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) are_run: bool,
    /// Whether jobs do all work of the machine, and not only slow checkpoints.
    pub(crate) applies: bool,
    /// Present if reads of the application can block the machine.
    pub(crate) read_gate: Option<Arc<ReadGate>>,
    /// Whether a job must apply the next batch, which is slow or would wait for such a read.
    pub(crate) takes_next_batch: bool,
    /// The machine's guard for a slow batch.
    pub(crate) reservation: Option<Box<dyn fmt::Debug + Send>>,
    /// Whether a job has applied batches since the last turn.
    pub(crate) has_applied: bool,
    /// The job that the shell has not taken yet.
    pub(crate) next: Option<MachineJob>,
    /// The export of the checkpoint that the shell has not taken yet.
    pub(crate) export: Option<Export>,
    /// The unusable state after a panic or a fault. It is kept so that the state machine lives as
    /// long as its core.
    pub(crate) broken: Option<Box<GroupState>>,
}

impl Jobs {
    pub(crate) fn lend(&mut self, state: &mut GroupState, work: Work) {
        self.next = Some(MachineJob::new(state.lend(), work));
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jobs").field("next", &self.next).finish_non_exhaustive()
    }
}

/// A state machine, and what it has to do.
#[derive(Debug)]
pub struct MachineJob {
    state: Box<GroupState>,
    work: Work,
    pub(crate) reservation: Option<Box<dyn fmt::Debug + Send>>,
}

#[derive(Debug)]
pub(crate) enum Work {
    /// Apply the first of these batches, and as many more as there is time for. Each has its mark.
    Apply(Vec<(Entry, Bytes)>, Boundaries),
    /// Begin a checkpoint. That of a database is only a position, unless it `exports`.
    Checkpoint { exports: bool },
    /// Replace the state with a snapshot.
    Restore(Box<RecoveredCheckpoint>),
    /// Rebuild the state after a panic.
    Rewind(Box<Rewind>),
}

/// A state machine, and what it has done.
pub struct FinishedJob {
    pub(crate) state: Box<GroupState>,
    /// `None` if the state is unusable.
    pub(crate) done: Option<Done>,
    /// Why the group must halt or stop.
    pub(crate) fault: Option<Fault>,
}

pub(crate) enum Done {
    Applied(Vec<Unanswered>),
    /// A checkpoint, with the result of its export if one was asked for.
    Checkpoint(StateCheckpoint, Option<Result<Export, DatabaseError>>),
    Restored,
    Rewound,
}

#[derive(Debug)]
pub(crate) enum Fault {
    /// The batch at this index has panicked, with this message.
    BatchPanic(Index, String),
    NotApplied(ApplyError),
    Other(FaultKind, String),
}

impl fmt::Debug for FinishedJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FinishedJob").field("fault", &self.fault).finish_non_exhaustive()
    }
}

impl MachineJob {
    pub(crate) const fn new(state: Box<GroupState>, work: Work) -> Self {
        Self { state, work, reservation: None }
    }

    /// Does the work, and catches its panics. Blocks for as long as the state machine does.
    ///
    /// If the state machine has a database, `stamp` is committed with its changes. The caller must
    /// read `stamp` after it has taken the job. Between batches, `has_time` says whether to apply
    /// another batch, or to return so that the callers of the applied ones get their answers.
    pub fn run(self, stamp: Stamp, has_time: &mut dyn FnMut() -> bool) -> FinishedJob {
        let Self { mut state, work, reservation: _reservation } = self;
        let (index, mut fault) = (state.applied(), None);
        let changes_in_place = matches!(work, Work::Apply(..) | Work::Rewind(_));
        let gate = state.application().and_then(|application| application.read_gate());
        // Keep readers out until this function returns, so that none sees a half-changed state.
        let _closed = gate.filter(|_| changes_in_place).map(ReadGate::close);
        let done = catch_panic(|| match work {
            Work::Apply(batches, boundaries) => {
                let applied;
                (applied, fault) = apply(&mut state, &batches, boundaries, has_time);
                commit(&mut state, &batches[..applied.len()], &mut fault, stamp)?;
                Ok(Done::Applied(applied))
            }
            Work::Checkpoint { exports } => checkpoint(&mut state, exports),
            Work::Restore(snapshot) => restore(&mut state, *snapshot, stamp),
            Work::Rewind(rewind) => {
                rewind.run(&mut state, stamp).map(|()| Done::Rewound).map_err(|problem| {
                    let cause = format!(
                        "cannot return to the state before the skipped step: {problem}; restart \
                         the node"
                    );
                    Fault::Other(FaultKind::Other, cause)
                })
            }
        });
        let panicked = |panic: CaughtPanic| {
            Fault::Other(
                FaultKind::Panic,
                panic_at(index + 1, log_message(index + 1, &panic.message)),
            )
        };
        match done.map_err(panicked).flatten() {
            Ok(done) => FinishedJob { state, done: Some(done), fault },
            Err(fault) => FinishedJob { state, done: None, fault: Some(fault) },
        }
    }
}

/// Returns the batches that were applied, and the fault at the next one.
fn apply(
    state: &mut GroupState,
    batches: &[(Entry, Bytes)],
    boundaries: Boundaries,
    has_time: &mut dyn FnMut() -> bool,
) -> (Vec<Unanswered>, Option<Fault>) {
    let (mut applied, mut decoder) = (Vec::new(), BatchDecoder::default());
    for (entry, _) in batches {
        let next = match catch_panic(|| Unanswered::apply(entry, &mut decoder, state)) {
            Ok(Ok(next)) => next,
            Ok(Err(error)) => return (applied, Some(Fault::NotApplied(error))),
            Err(panic) => return (applied, Some(Fault::BatchPanic(entry.index, panic.message))),
        };
        let is_boundary = boundaries.is_crossed(entry.index, next.batch.before, next.batch.after);
        applied.push(next);
        if is_boundary || !has_time() {
            break;
        }
    }
    (applied, None)
}

/// Commits the applied `batches` in one transaction, if the machine has a database.
fn commit(
    state: &mut GroupState,
    batches: &[(Entry, Bytes)],
    fault: &mut Option<Fault>,
    stamp: Stamp,
) -> Result<(), Fault> {
    if !state.has_database() {
        return Ok(());
    }
    match (fault.take_if(|fault| matches!(fault, Fault::BatchPanic(..))), batches.last()) {
        // The transaction holds a part of a batch.
        (Some(panic), _) => Err(panic),
        (_, Some((_, mark))) => state.commit(stamp, mark.clone()).map_err(database_failed),
        (_, None) => Ok(()),
    }
}

fn checkpoint(state: &mut GroupState, exports: bool) -> Result<Done, Fault> {
    if !state.has_database() {
        return Ok(Done::Checkpoint(state.begin_checkpoint(), None));
    }
    let position = state.flush().map_err(database_failed)?;
    Ok(match exports.then(|| state.export()) {
        Some(Ok((checkpoint, export))) => Done::Checkpoint(checkpoint, Some(Ok(export))),
        Some(Err(cause)) => Done::Checkpoint(position, Some(Err(cause))),
        None => Done::Checkpoint(position, None),
    })
}

fn restore(
    state: &mut GroupState,
    mut snapshot: RecoveredCheckpoint,
    stamp: Stamp,
) -> Result<Done, Fault> {
    let restored = catch_panic(|| {
        if state.has_database() {
            let installed = install_export(state.group(), state.database(), snapshot, stamp);
            snapshot = installed.map_err(database_failed)?;
        }
        state
            .restore(snapshot.stored())
            .map_err(|error| Fault::Other(FaultKind::Other, error.to_string()))
    });
    restored.map_err(|panic| {
        Fault::Other(FaultKind::Panic, format!("panic during restore: {panic}"))
    })??;
    tracing::info!("{} has installed a snapshot at index {}", state.group(), state.applied());
    Ok(Done::Restored)
}

fn database_failed(cause: impl fmt::Display) -> Fault {
    let advice = "remove the cause, and restart the node, which continues from the last commit";
    Fault::Other(FaultKind::Other, format!("the database has failed: {cause}; {advice}"))
}
