//! Provides the data of a running node for a backup.
//!
//! The order is: hold the log, pin the checkpoints, cut all groups in one round. Each checkpoint is
//! therefore at or before its cut, and the log between them stays.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use quorate_host_core::{BackupReader, Cut, holds_export};
use quorate_replicator::{
    BackupChunk, BackupHead, BackupOrigin, BackupRequest, BackupSource, BackupSourceError, Clock,
    ClusterId, Consistency, NodeId, ReadError, Router, ShardKey,
};
use quorate_storage::{CheckpointStore, Identity, LogReader, Pin};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::spawn_blocking;

use crate::threads::command::{Command, CutAnswer, ForGroup, NoCut};
use crate::threads::inbox::NotQueued;
use crate::threads::shared::Shared;

/// Each backup keeps disk space in use. Two allow a manual one beside a scheduled one.
const BACKUPS_MAX: usize = 2;

/// The interval at which a backup looks for an instant at which it can cut.
const CUT_PAUSE: Duration = Duration::from_millis(20);

/// How many exports a backup requests if checkpoints replace them before it can pin one.
const EXPORTS_MAX: u32 = 10;

/// Starts the backups of a node.
#[derive(Debug)]
pub(crate) struct Backups {
    identity: Identity,
    shared: Arc<Shared>,
    log: LogReader,
    /// Empty if the node keeps no checkpoints.
    checkpoints: Arc<[Weak<CheckpointStore>]>,
    has_databases: bool,
    permits: Arc<Semaphore>,
    router: Option<Arc<dyn Router>>,
    clock: Arc<dyn Clock>,
}

impl Backups {
    pub(crate) fn new(
        identity: Identity,
        shared: Arc<Shared>,
        log: LogReader,
        checkpoints: &[Weak<CheckpointStore>],
        has_databases: bool,
        router: Option<Arc<dyn Router>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(BACKUPS_MAX));
        let checkpoints = checkpoints.into();
        Self { identity, shared, log, checkpoints, has_databases, permits, router, clock }
    }

    /// Fixes the applied state of all groups.
    pub(crate) async fn begin(
        &self,
        BackupRequest { consistency, previous }: &BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_| {
            BackupSourceError::new(format!("{BACKUPS_MAX} backups are running; wait for them"))
        })?;
        let Fixed { hold, pins, cuts, torn } = self.fix_within(*consistency, within).await?;
        if let Some(shard) = torn {
            tracing::warn!("the backup may lack {shard}, whose move this node has not finished");
        }
        let (mut pins, mut reader) = (pins.into_iter(), BackupReader::new(self.log.clone()));
        // Rounded up, so that the time follows every batch of the cut.
        let time = self.clock.calendar() + Duration::from_millis(1);
        let mut origin = BackupOrigin::new(cuts[0].timeline, time.into());
        origin.may_lag = *consistency != Consistency::Linearizable;
        let groups = (0..).zip(cuts).map(|(group, cut)| {
            reader.add(pins.next().flatten(), cut, previous.get(group).copied())
        });
        let Identity { cluster, node, driver, machine, .. } = self.identity.clone();
        let (cluster, node) = (ClusterId::new(cluster), NodeId::new(node));
        let added_groups = self.identity.groups - self.identity.home_groups();
        let head =
            BackupHead { cluster, node, driver, machine, groups: groups.collect(), added_groups };
        Ok(Box::new(NodeBackupSource {
            head,
            origin,
            reader: Some(reader),
            hold: Some(hold),
            _permit: permit,
        }))
    }

    /// Repeats [`fix`](Self::fix) until it has been delayed for `within`.
    async fn fix_within(
        &self,
        level: Consistency,
        within: Duration,
    ) -> Result<Fixed, BackupSourceError> {
        let mut delayed_since = None;
        loop {
            let delay = match self.fix(level).await {
                Ok(fixed) => return Ok(fixed),
                Err(NoCut::Delayed(error)) => error,
                Err(NoCut::Refused(error)) => return Err(error),
            };
            let now = self.clock.now();
            if now.saturating_sub(*delayed_since.get_or_insert(now)) >= within {
                return Err(delay);
            }
            tokio::time::sleep(CUT_PAUSE).await;
        }
    }

    async fn fix(&self, level: Consistency) -> Result<Fixed, NoCut> {
        // A snapshot or a skipped step would outdate the pins, so none may be under way.
        self.cut(level).await?;
        let hold = LogHold::new(&self.shared);
        let pins = self.pins().await.map_err(NoCut::Refused)?;
        let (cuts, torn) = self.cut(level).await?;
        Ok(Fixed { hold, pins, cuts, torn })
    }

    /// Pins the whole state of each group that has a checkpoint.
    async fn pins(&self) -> Result<Vec<Option<Pin>>, BackupSourceError> {
        if !self.has_databases {
            let stores = Arc::clone(&self.checkpoints);
            let pins = spawn_blocking(move || stores.iter().map(pin).collect());
            return pins.await.map_err(BackupSourceError::new)?;
        }
        let mut pins = Vec::new();
        for (group, store) in self.checkpoints.iter().enumerate() {
            pins.push(self.pin_export(group, store).await?);
        }
        Ok(pins)
    }

    /// Makes a database export its content, and pins that before the next checkpoint replaces it.
    async fn pin_export(
        &self,
        group: usize,
        store: &Weak<CheckpointStore>,
    ) -> Result<Option<Pin>, BackupSourceError> {
        for _ in 0..EXPORTS_MAX {
            let export = |responder| Command::Group(group, ForGroup::Export(responder));
            self.request(export).await?.map_err(BackupSourceError::new)?;
            let store = Weak::clone(store);
            let pin =
                spawn_blocking(move || pin(&store)).await.map_err(BackupSourceError::new)??;
            if pin.as_ref().is_none_or(|pin| holds_export(&pin.summary())) {
                return Ok(pin);
            }
        }
        let problem = format!("checkpoints keep replacing the export of g{group}; try again");
        Err(BackupSourceError::new(problem))
    }

    /// Cuts if the groups agree on where each namespace is. They apply a move independently, so a
    /// namespace can briefly be in two groups of a node, or in none.
    async fn cut(&self, level: Consistency) -> CutAnswer {
        let cut = |responder| Command::Cut(self.router.clone(), responder);
        match self.request(cut).await.map_err(NoCut::Refused)?? {
            // A local backup does not wait: the node may be the last of its cluster, and will then
            // never catch up.
            (_, Some(shard)) if level != Consistency::Local => {
                let problem = format!("this node lags behind the move of {shard}; try again");
                Err(NoCut::Delayed(BackupSourceError::new(problem)))
            }
            cuts => Ok(cuts),
        }
    }

    /// Queues a request for the next round, and waits for its answer.
    async fn request<T>(
        &self,
        make_command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, BackupSourceError> {
        let (responder, answer) = oneshot::channel();
        self.shared.inbox.request(make_command(responder)).map_err(|refused| match refused {
            NotQueued::Full => BackupSourceError::new("too many requests are pending; try again"),
            NotQueued::Closed => closed(),
        })?;
        answer.await.map_err(|_| closed())
    }
}

fn pin(store: &Weak<CheckpointStore>) -> Result<Option<Pin>, BackupSourceError> {
    store.upgrade().ok_or_else(closed)?.pin().map_err(BackupSourceError::new)
}

fn closed() -> BackupSourceError {
    BackupSourceError::new(ReadError::Closed)
}

/// The state of all groups at one instant.
struct Fixed {
    hold: LogHold,
    pins: Vec<Option<Pin>>,
    cuts: Vec<Cut>,
    /// A namespace whose move is torn at that instant.
    torn: Option<ShardKey>,
}

/// Keeps checkpoints from trimming the log, until it is dropped.
#[derive(Debug)]
struct LogHold(Arc<Shared>);

impl LogHold {
    fn new(shared: &Arc<Shared>) -> Self {
        shared.log_holds.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(shared))
    }
}

impl Drop for LogHold {
    fn drop(&mut self) {
        self.0.log_holds.fetch_sub(1, Ordering::SeqCst);
    }
}

#[derive(Debug)]
struct NodeBackupSource {
    head: BackupHead,
    origin: BackupOrigin,
    /// `None` during a read, and after one that failed or was cancelled.
    reader: Option<BackupReader>,
    hold: Option<LogHold>,
    _permit: OwnedSemaphorePermit,
}

#[async_trait]
impl BackupSource for NodeBackupSource {
    fn head(&self) -> &BackupHead {
        &self.head
    }

    fn origin(&self) -> Option<BackupOrigin> {
        Some(self.origin)
    }

    async fn next(&mut self) -> Result<Option<BackupChunk>, BackupSourceError> {
        let unusable = || BackupSourceError::new("an earlier read failed or was cancelled");
        let mut reader = self.reader.take().ok_or_else(unusable)?;
        let read = spawn_blocking(move || reader.next_chunk().map(|chunk| (reader, chunk)));
        let (reader, chunk) = read.await.map_err(BackupSourceError::new)??;
        self.hold.take_if(|_| !reader.needs_log());
        self.reader = Some(reader);
        Ok(chunk)
    }
}
