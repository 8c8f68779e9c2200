//! The state of an incoming snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::NodeId;
use quorate_storage::{Index, Seal, Staged};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::error::TransferError;
use super::progress::{SnapshotDirection, SnapshotProgress};
use super::report::SnapshotReport;

/// The size of the write queue: enough to keep the disk busy while more data arrives.
pub(super) const QUEUE_BYTES: usize = 4 << 20;

/// A transfer that has run for this long is not replaced while it keeps up its rate.
const PROMISING_AFTER: Duration = Duration::from_secs(3);

/// That rate must end it within this many turns, so that nobody can trickle for ever.
const TURNS_MAX: u32 = 20;

/// The state of a group's incoming snapshot.
#[derive(Default)]
pub(super) enum Incoming {
    #[default]
    Idle,
    /// The snapshot is incomplete.
    Receiving(Arc<Receiving>),
    /// The snapshot is durable and waits to be installed.
    Staged(Box<Waiting>),
    /// The snapshot at this index is being installed.
    Installing(Index),
}

/// A snapshot that is durable and waits to be installed.
pub(super) struct Waiting {
    pub(super) staged: Staged,
    pub(super) seal: Option<Seal>,
    pub(super) from: NodeId,
    pub(super) id: u128,
    pub(super) bytes: u64,
}

/// The sender's description of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Offered {
    pub(super) from: NodeId,
    pub(super) id: u128,
    pub(super) index: Index,
    pub(super) bytes: u64,
}

/// An incoming transfer, across all attempts.
pub(super) struct Receiving {
    pub(super) offered: Offered,
    begun: Instant,
    /// How long the transfer is protected from replacement while it is active.
    pub(super) turn: Duration,
    /// Bytes that were queued for the disk, or written.
    pub(super) taken: AtomicU64,
    /// How many of `QUEUE_BYTES` are free.
    pub(super) room: Arc<Semaphore>,
    pub(super) phase: watch::Sender<Phase>,
}

/// The mutable state of an incoming transfer.
pub(super) struct Phase {
    /// The number of the current attempt. Earlier attempts can no longer write.
    pub(super) attempt: u64,
    /// Whether the current attempt is still running.
    pub(super) is_live: bool,
    /// The writer's queue; `None` once all data has arrived or the transfer has ended.
    pub(super) queue: Option<mpsc::UnboundedSender<Job>>,
    /// The head from the sender's engine in the latest attempt.
    pub(super) head: Bytes,
    /// The outcome, once the transfer has ended.
    pub(super) end: Option<Result<(), Arc<TransferError>>>,
    /// Counts the transfer against `receives_max`.
    permit: Option<OwnedSemaphorePermit>,
}

pub(super) enum Job {
    Bytes(Bytes, OwnedSemaphorePermit),
    Finish,
}

impl Incoming {
    pub(super) fn progress(&self) -> Option<SnapshotProgress> {
        let of = |from, index, done, bytes| {
            Some(SnapshotProgress { peer: from, way: SnapshotDirection::In, index, done, bytes })
        };
        match self {
            Self::Idle | Self::Installing(_) => None,
            Self::Receiving(receiving) => {
                let Offered { from, index, bytes, .. } = receiving.offered;
                of(from, index, receiving.taken.load(Ordering::Acquire), bytes)
            }
            Self::Staged(waiting) => {
                of(waiting.from, waiting.index(), waiting.bytes, waiting.bytes)
            }
        }
    }

    /// Aborts an incomplete transfer. A staged snapshot stays on disk.
    pub(super) fn end(&mut self, why: TransferError) {
        if let Self::Receiving(receiving) = self {
            receiving.end(Err(why));
            *self = Self::Idle;
        }
    }

    /// Aborts any transfer. A staged snapshot stays on disk, but its file is closed now, while the
    /// node still holds the directory lock.
    pub(super) fn close(&mut self) {
        self.end(TransferError::Closing);
        if matches!(self, Self::Staged(_)) {
            *self = Self::Idle;
        }
    }

    pub(super) fn is_receiving(&self, receiving: &Arc<Receiving>) -> bool {
        matches!(self, Self::Receiving(now) if Arc::ptr_eq(now, receiving))
    }
}

impl Receiving {
    /// Returns a new transfer, and the queue from which its writer takes the data.
    pub(super) fn new(
        offered: Offered,
        turn: Duration,
        permit: OwnedSemaphorePermit,
    ) -> (Self, mpsc::UnboundedReceiver<Job>) {
        let (queue, jobs) = mpsc::unbounded_channel();
        let phase = Phase {
            attempt: 0,
            is_live: false,
            queue: Some(queue),
            head: Bytes::new(),
            end: None,
            permit: Some(permit),
        };
        let receiving = Self {
            offered,
            begun: Instant::now(),
            turn,
            taken: AtomicU64::new(0),
            room: Arc::new(Semaphore::new(QUEUE_BYTES)),
            phase: watch::Sender::new(phase),
        };
        (receiving, jobs)
    }

    /// Starts a new attempt, which supersedes the previous one. Returns its number.
    pub(super) fn attempt(&self, head: Bytes) -> u64 {
        let mut attempt = 0;
        self.phase.send_modify(|phase| {
            phase.attempt += 1;
            phase.is_live = true;
            phase.head = head;
            attempt = phase.attempt;
        });
        attempt
    }

    pub(super) fn is_live(&self) -> bool {
        self.phase.borrow().is_live
    }

    /// Returns whether a snapshot at `index` may replace this transfer.
    ///
    /// A newer snapshot, such as the next leader's, may replace the first transfer immediately. But
    /// a Byzantine node can always offer a newer one and never finish it. Senders therefore take
    /// turns, each longer than the last, until one is long enough to finish.
    pub(super) fn can_be_replaced(&self, index: Index, shortest: Duration) -> bool {
        let is_newer = index > self.offered.index;
        let turn = if is_newer { self.turn } else { self.turn.max(shortest) };
        !self.is_live() || self.begun.elapsed() >= turn && !self.is_promising(shortest)
    }

    /// Returns whether the transfer has run for a while, at a rate that ends it in a few turns.
    fn is_promising(&self, shortest: Duration) -> bool {
        let (elapsed, allowed) =
            (self.begun.elapsed(), self.turn.max(shortest).saturating_mul(TURNS_MAX));
        let done = self.taken.load(Ordering::Acquire) as f64 / self.offered.bytes as f64;
        elapsed >= PROMISING_AFTER && done > elapsed.div_duration_f64(allowed)
    }

    /// Queues a job, unless the attempt has failed or was superseded.
    pub(super) fn queue(&self, attempt: u64, job: Job) -> Result<(), TransferError> {
        let mut result = Ok(());
        self.phase.send_if_modified(|phase| {
            result = phase.over(attempt).map_or(Ok(()), Err);
            if result.is_ok() {
                let is_last = matches!(job, Job::Finish);
                if let Job::Bytes(bytes, _) = &job {
                    self.taken.fetch_add(bytes.len() as u64, Ordering::AcqRel);
                }
                // Without a queue, `Finish` is already queued. A writer that has exited reports its
                // error through `end`.
                if let Some(queue) = &phase.queue {
                    let _ = queue.send(job);
                }
                if is_last {
                    phase.queue = None;
                }
            }
            false
        });
        result
    }

    /// Waits until the attempt fails or is superseded, or the snapshot is staged.
    pub(super) async fn over(&self, attempt: u64) -> Result<(), TransferError> {
        let mut phase = self.phase.subscribe();
        let over = phase.wait_for(|phase| phase.over(attempt).is_some() || phase.end.is_some());
        let phase = over.await.expect("`self` has the sender");
        match phase.end {
            Some(Ok(())) => Ok(()),
            _ => phase.over(attempt).map_or(Ok(()), Err),
        }
    }

    /// Ends the transfer. Only the first result is kept.
    pub(super) fn end(&self, result: Result<(), TransferError>) {
        self.phase.send_modify(|phase| {
            phase.queue = None;
            phase.permit = None;
            phase.end.get_or_insert_with(|| result.map_err(Arc::new));
        });
    }
}

impl Phase {
    /// Returns why `attempt` must stop, or `None` if it may continue.
    fn over(&self, attempt: u64) -> Option<TransferError> {
        match &self.end {
            Some(Err(why)) => Some(TransferError::Ended(Arc::clone(why))),
            _ if self.attempt != attempt => Some(TransferError::Superseded),
            _ => None,
        }
    }
}

impl Waiting {
    pub(super) fn index(&self) -> Index {
        self.staged.meta().index
    }

    pub(super) fn report(&self, head: Bytes) -> SnapshotReport {
        let meta = self.staged.meta();
        let (index, mark, seal) = (meta.index, meta.mark.clone(), self.seal);
        SnapshotReport::Staged { from: self.from, index, mark, seal, head }
    }
}
