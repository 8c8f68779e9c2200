//! Clients that keep a bank busy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate::state::State;
use quorate::{Client, ShardKey};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::{Bank, Command};
use crate::common::process::{Cluster, PATIENCE, wait_until};
use crate::common::writer::{connect, runtime};

const TELLERS: usize = 8;

/// Each teller moves 1 from the mint to an account of its own, again and again.
pub(super) struct Tellers {
    /// Dropping it would close the tellers' handles.
    _client: Client,
    runtime: Runtime,
    tasks: Vec<JoinHandle<(String, i64)>>,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Progress {
    answered: AtomicU64,
    is_stopped: AtomicBool,
}

impl Tellers {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let (runtime, progress) = (runtime(), Arc::<Progress>::default());
        let client = runtime.block_on(connect(&cluster.client_toml()));
        let start = |number| runtime.spawn(pay(bank(&client), number, Arc::clone(&progress)));
        let tasks = (0..TELLERS).map(start).collect();
        Self { _client: client, runtime, tasks, progress }
    }

    /// Waits until the bank has answered another hundred transfers.
    pub(super) fn await_transfers(&self) {
        let answered = || self.progress.answered.load(Ordering::Relaxed);
        let enough = answered() + 100;
        wait_until(|| answered() >= enough);
    }

    /// Returns the balances that the tellers' accounts must have.
    pub(super) fn stop(self) -> BTreeMap<String, i64> {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        self.tasks.into_iter().map(|task| self.runtime.block_on(task).unwrap()).collect()
    }
}

async fn pay(bank: State<Bank>, number: usize, progress: Arc<Progress>) -> (String, i64) {
    let (account, mut paid) = (format!("teller{number}"), 0);
    while !progress.is_stopped.load(Ordering::Relaxed) {
        let (from, to) = ("mint".into(), account.clone());
        bank.propose(Command::Transfer { from, to, amount: 1 }).await.unwrap().unwrap();
        progress.answered.fetch_add(1, Ordering::Relaxed);
        paid += 1;
    }
    (account, paid)
}

fn bank(client: &Client) -> State<Bank> {
    let accounts = ShardKey::new("acme", "accounts").unwrap();
    client.state(&accounts).within(PATIENCE)
}

/// Returns the balances on a node of this client.
pub(super) fn balances(client_toml: &Path) -> BTreeMap<String, i64> {
    let read = async {
        let client = connect(client_toml).await;
        bank(&client).read(|bank| bank.balances.clone()).await
    };
    runtime().block_on(read).unwrap()
}
