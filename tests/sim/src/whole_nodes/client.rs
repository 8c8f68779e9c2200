//! Uses the ledger of one group through one node, whether it is a type or a database.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::support::own_disk::{Answer, Readers};
use quorate_replicator::{Backend, Consistency, Error, GroupId, ReadError, ShardKey};
use quorate_services::state::database::Handle;
use quorate_services::state::{Link, Queries, State};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use tokio::time::sleep;

use super::database::{LedgerDatabase, ledger_of};
use super::ledger::{Command, Ledger};

/// How long the cluster may take for anything that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

/// Long enough for a command to be decided meanwhile.
const SLOW_READ: Duration = Duration::from_millis(30);

#[derive(Clone)]
pub(super) struct Client {
    pub(super) kv: Kv,
    pub(super) namespace: ShardKey,
    database: Option<Handle<LedgerDatabase>>,
}

impl Client {
    /// `readers` are those of the node's databases, if it has any.
    pub(super) fn new(kv: Kv, group: GroupId, readers: Option<Arc<dyn Readers>>) -> Self {
        let backend = Arc::clone(kv.session().backend());
        let mut names = (0..u16::MAX).flat_map(|it| ShardKey::new("acme", &format!("books{it}")));
        let namespace = names.find(|it| backend.group(it) == group).expect("the group exists");
        let database = readers.map(|readers| {
            let queries = Arc::new(InlineQueries { backend, readers });
            Handle::new(Some(Arc::new(Link { kv: kv.clone(), queries })), &namespace)
        });
        Self { kv, namespace, database }
    }

    fn state(&self) -> State<Ledger> {
        State::new(self.kv.clone(), &self.namespace)
    }

    pub(super) async fn propose(self, command: Command, within: Duration) -> Result<bool, Error> {
        match &self.database {
            Some(database) => database.within(within).propose(command).await,
            None => self.state().within(within).propose(command).await,
        }
    }

    pub(super) async fn read(&self) -> Result<Ledger, Error> {
        match &self.database {
            Some(database) => database.within(PATIENCE).query(()).await.map(ledger_of),
            None => self.state().within(PATIENCE).read(Ledger::clone).await,
        }
    }

    /// Keeps a read of the type open, so that the node leaves its batches to a job. Returns whether
    /// a batch waits at the end.
    pub(super) async fn read_slowly(self) -> bool {
        let (backend, reads) = (self.kv.session().backend(), self.kv.reads().applied());
        let options = ReadOptions::default().consistency(Consistency::Local);
        let reading = reads.expect("the node is local").refreshed(&self.namespace, options).await;
        sleep(SLOW_READ).await;
        let group = &backend.status().groups[backend.group(&self.namespace).number() as usize];
        reading.is_ok() && group.reason.is_none() && group.applied < group.committed
    }
}

/// Answers queries without the threads of a real node, whose timing no seed decides.
#[derive(Debug)]
struct InlineQueries {
    backend: Arc<dyn Backend>,
    readers: Arc<dyn Readers>,
}

#[async_trait]
impl Queries for InlineQueries {
    async fn ask(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Answer, ReadError> {
        let fresh = self.backend.read_barrier(shard, options.consistency, options.within).await?;
        self.readers.answer(fresh.group, &query).ok_or(ReadError::Closed)
    }
}
