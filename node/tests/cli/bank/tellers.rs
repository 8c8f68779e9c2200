//! Clients that keep a bank busy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate::state::State;
use quorate::{Client, ShardKey};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Bank, Command};
use crate::common::process::Cluster;
use crate::common::wait::PATIENCE;
use crate::common::writer::{connect, runtime};

const TELLERS: usize = 8;

/// The transfers that a test awaits before and after each fault.
const TRANSFERS: usize = 100;

/// While the test awaits something else, a teller pauses this many times as long as its last
/// transfer took. At full speed, the tellers would take all the CPU time that the machine has.
const PAUSE_FACTOR: u32 = 100;

/// Each teller moves 1 from the mint to an account of its own, again and again.
pub(super) struct Tellers {
    /// Dropping it would close the tellers' handles.
    _client: Client,
    runtime: Runtime,
    tasks: Vec<JoinHandle<(String, i64)>>,
    progress: Arc<Progress>,
}

struct Progress {
    answered: watch::Sender<usize>,
    /// Has a permit for each transfer that needs no pause.
    urgent: Semaphore,
    is_stopped: AtomicBool,
}

impl Tellers {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let runtime = runtime();
        let progress = Arc::new(Progress {
            answered: watch::Sender::new(0),
            urgent: Semaphore::new(0),
            is_stopped: false.into(),
        });
        let client = runtime.block_on(connect(&cluster.client_toml()));
        let start = |number| runtime.spawn(pay(bank(&client), number, Arc::clone(&progress)));
        let tasks = (0..TELLERS).map(start).collect();
        Self { _client: client, runtime, tasks, progress }
    }

    /// Waits for further transfers. The tellers then go on at full speed for a few more, so that
    /// the next fault meets transfers in flight.
    pub(super) fn await_transfers(&self) {
        let Progress { answered, urgent, .. } = &*self.progress;
        let enough = *answered.borrow() + TRANSFERS;
        urgent.add_permits((TRANSFERS + 2 * TELLERS).saturating_sub(urgent.available_permits()));
        let mut answered = answered.subscribe();
        let awaited =
            async { timeout(PATIENCE, answered.wait_for(|it| *it >= enough)).await.is_ok() };
        assert!(self.runtime.block_on(awaited), "transfers are not answered");
    }

    /// Keeps the tellers at full speed during `step`.
    pub(super) fn hurry_during(&self, step: impl FnOnce()) {
        let plenty = Semaphore::MAX_PERMITS / 2;
        self.progress.urgent.add_permits(plenty);
        step();
        self.progress.urgent.forget_permits(usize::MAX);
    }

    /// Returns the balances that the tellers' accounts must have.
    pub(super) fn stop(self) -> BTreeMap<String, i64> {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        self.progress.urgent.close();
        self.tasks.into_iter().map(|task| self.runtime.block_on(task).unwrap()).collect()
    }
}

async fn pay(bank: State<Bank>, number: usize, progress: Arc<Progress>) -> (String, i64) {
    let (account, mut paid) = (format!("teller{number}"), 0);
    while !progress.is_stopped.load(Ordering::Relaxed) {
        let (from, to) = ("mint".into(), account.clone());
        let began = Instant::now();
        bank.propose(Command::Transfer { from, to, amount: 1 }).await.unwrap().unwrap();
        progress.answered.send_modify(|answered| *answered += 1);
        paid += 1;
        if let Ok(Ok(permit)) =
            timeout(began.elapsed() * PAUSE_FACTOR, progress.urgent.acquire()).await
        {
            permit.forget();
        }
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
