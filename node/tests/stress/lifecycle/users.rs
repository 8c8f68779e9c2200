//! The applications of the cluster. They keep their positions and tokens, whatever happens to it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

use fastrand::Rng;
use quorate::access::Right;
use quorate::events::{Append, Appended, Place};
use quorate::kv::{DeleteOptions, KvError, PutOptions, ReadOptions, Scan};
use quorate::lock::{LockOptions, Locks};
use quorate::plugin::BackendExt as _;
use quorate::{Client, GroupId};
use tokio::runtime::Runtime;

use super::deployment::{Deployment, Driver, GROUPS, TENANT_NAME};
use super::model::{
    EXPIRING, Holder, JOBS, ORDERS, Record, Rules, State, TENANT, Violations, shard,
};
use super::readers::{self, Reader, WatchedRevision, event_store};
use crate::common::wait::PATIENCE;
use crate::common::writer::{connect, runtime};

const LOCK: &str = "leader";

/// Longer than a run.
const LOCK_TTL: Duration = Duration::from_secs(60 * 60);

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A probe that takes longer counts as downtime. An election takes longer than this.
const PROBE_TIME_MAX: Duration = Duration::from_millis(600);

/// How far validators let log time deviate: three times `log_time_drift_max`.
const VALIDATOR_DRIFT: Duration = Duration::from_millis(1500);

pub(super) fn read_options() -> ReadOptions {
    ReadOptions::default().within(PATIENCE)
}

fn put_options() -> PutOptions<'static> {
    PutOptions::default().within(PATIENCE)
}

/// The blocking interface of the applications.
pub(super) struct Users {
    applications: Applications,
    runtime: Runtime,
}

impl Users {
    pub(super) fn new(rng: Rng, deployment: &Deployment) -> Self {
        let runtime = runtime();
        let applications = Applications {
            rng,
            clients: runtime.block_on(Clients::connect(deployment)),
            drift: drift(deployment),
            probe_file: tempfile::tempfile().unwrap(),
            state: State::default(),
            memory: Memory::default(),
            violations: Violations::default(),
        };
        Self { applications, runtime }
    }

    pub(super) fn reconnect(&mut self, deployment: &Deployment) {
        let Self { applications, runtime } = self;
        let clients = runtime.block_on(Clients::connect(deployment));
        runtime.block_on(std::mem::replace(&mut applications.clients, clients).close());
        // Deadlines from the time of the validators may still be pending.
        applications.drift = applications.drift.max(drift(deployment));
    }

    pub(super) fn state(&self) -> State {
        self.applications.state.clone()
    }

    pub(super) fn note_restart(&mut self) {
        self.applications.state.deadlines.note_restart();
    }

    /// Returns to an earlier state.
    pub(super) fn note_fork(&mut self, state: State) {
        let Applications { state: present, memory, .. } = &mut self.applications;
        *present = state;
        (memory.watcher.has_missed_fork, memory.subscriber.has_missed_fork) = (true, true);
        self.note_restart();
    }

    /// Writes until each group has left the protocol version with which it is founded.
    pub(super) fn raise_protocol(&self) {
        let client = &self.applications.clients.admin;
        self.runtime.block_on(patiently(async {
            let mut groups = Vec::new();
            while groups.is_empty() || groups.iter().any(|it| *it < Some(2)) {
                for shard in client.backend().shard_of_each_group() {
                    client.kv().put(&shard, b"key", b"", put_options()).await.unwrap();
                }
                let statuses = client.statuses(PATIENCE).await.into_iter();
                let all = statuses.filter_map(|(_, it)| it.ok()).flat_map(|it| it.groups);
                groups = all.map(|group| group.protocol).collect();
            }
        }));
    }

    pub(super) fn work(&mut self) {
        self.runtime.block_on(patiently(self.applications.work()));
    }

    /// Only reads for `time`.
    pub(super) fn stay_quiet(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.runtime.block_on(self.applications.probe());
        }
    }

    /// Only reads until all TTLs have ended.
    pub(super) fn outwait_deadlines(&mut self) {
        self.runtime.block_on(patiently(async {
            while !self.applications.state.deadlines.is_empty() {
                self.applications.probe().await;
            }
        }));
    }

    pub(super) fn check_state(&self) {
        self.runtime.block_on(self.applications.check_state());
    }

    pub(super) fn move_namespace(&mut self) {
        self.runtime.block_on(self.applications.move_namespace());
    }

    pub(super) fn change_rules(&mut self) {
        self.runtime.block_on(self.applications.change_rules());
    }

    /// Works once more, lets all readers catch up, and fails if there was a violation.
    pub(super) fn finish(mut self) {
        self.work();
        self.runtime.block_on(patiently(self.applications.read(true)));
        self.check_state();
        self.runtime.block_on(self.applications.clients.close());
        self.applications.violations.assert_none();
    }
}

/// Fails instead of waiting forever, for example for an event that never arrives.
async fn patiently(future: impl Future<Output = ()>) {
    tokio::time::timeout(3 * PATIENCE, future).await.expect("the users make progress");
}

fn drift(deployment: &Deployment) -> Duration {
    if deployment.driver() == Driver::Quorum { VALIDATOR_DRIFT } else { Duration::ZERO }
}

struct Clients {
    admin: Client,
    locks: Locks,
    tenant: Client,
}

impl Clients {
    async fn connect(deployment: &Deployment) -> Self {
        let [admin, tenant] = deployment.client_files();
        let (admin, tenant) = tokio::join!(connect(&admin), connect(&tenant));
        let locks = Locks::new(admin.kv().clone()).unwrap().within(PATIENCE);
        Self { admin, locks, tenant }
    }

    async fn close(self) {
        tokio::join!(self.admin.close(), self.tenant.close());
    }
}

/// What the applications keep outside of the cluster, so that no restore takes it back.
#[derive(Default)]
struct Memory {
    values_written: u64,
    /// The greatest revision or fencing token of each namespace.
    greatest: BTreeMap<&'static str, u64>,
    holders: Vec<Holder>,
    watcher: Reader<WatchedRevision>,
    subscriber: Reader<Place>,
}

struct Applications {
    rng: Rng,
    clients: Clients,
    drift: Duration,
    probe_file: File,
    state: State,
    memory: Memory,
    violations: Violations,
}

impl Applications {
    async fn work(&mut self) {
        for _ in 0..self.rng.usize(1..4) {
            self.write_key().await;
            self.append_event().await;
        }
        self.hand_over_lock().await;
        self.write_as_tenant().await;
        self.read(false).await;
        let (name, Clients { admin, locks, .. }) = (self.new_value(), &self.clients);
        self.state.deadlines.add(admin, locks, &name).await;
    }

    fn new_value(&mut self) -> String {
        self.memory.values_written += 1;
        format!("v{}", self.memory.values_written)
    }

    /// Checks that a new revision or token is greater than all before, lost ones included.
    fn note_issued(&mut self, namespace: &'static str, what: &str, number: u64) {
        let greatest = self.memory.greatest.entry(namespace).or_default();
        if number <= *greatest || number >= 1 << 53 {
            self.violations.report(format!("the {what} {number} was issued after {greatest}"));
        }
        *greatest = number.max(*greatest);
    }

    async fn write_key(&mut self) {
        let (key, value) = (format!("k{}", self.rng.u8(..4)), self.new_value());
        let (kv, shard) = (self.clients.admin.kv(), shard(ORDERS));
        let exists = self.state.keys().iter().any(|record| record.name == key);
        let (revision, value) = if exists && self.rng.bool() {
            let options = DeleteOptions::default().within(PATIENCE);
            (kv.delete(&shard, key.as_bytes(), options).await.unwrap().revision, None)
        } else {
            let put = kv.put(&shard, key.as_bytes(), value.as_bytes(), put_options()).await;
            (put.unwrap().revision, Some(value.into()))
        };
        self.note_issued(ORDERS, "revision", revision);
        self.state.changes.push(Record { revision, name: key.into(), value });
    }

    async fn append_event(&mut self) {
        let (stream, value) = (format!("s{}", self.rng.u8(..3)), self.new_value());
        let last = self.state.events.iter().filter(|event| event.name == stream).count() as u64;
        let (store, append) =
            (event_store(&self.clients.admin), Append::default().event(value.clone()));
        let appended = store.append(&shard(ORDERS), &stream, Some(last), &append).await.unwrap();
        let Appended::Done { revision, .. } = appended else { panic!("{stream}: {appended:?}") };
        self.note_issued(ORDERS, "event position", revision);
        self.state.events.push(Record { revision, name: stream.into(), value: Some(value.into()) });
    }

    /// Gives the lock to a new holder. Then all holders that it ever had try to renew it.
    async fn hand_over_lock(&mut self) {
        let (locks, shard, name) = (self.clients.locks.clone(), shard(JOBS), self.new_value());
        if let Some(holder) = &self.state.holder {
            assert!(locks.release_token(&shard, LOCK, holder.token).await.unwrap(), "{holder:?}");
        }
        let options = LockOptions::default().ttl(LOCK_TTL).holder(&name);
        let token = locks.try_acquire(&shard, LOCK, options).await.unwrap().detach();
        self.note_issued(JOBS, "fencing token", token);
        let holder = Holder { name, token };
        for old in &self.memory.holders {
            if locks.renew(&shard, LOCK, old.token, LOCK_TTL).await.unwrap() {
                self.violations
                    .report(format!("two leaders: {old:?} renews the lock of {holder:?}"));
            }
        }
        assert!(locks.renew(&shard, LOCK, token, LOCK_TTL).await.unwrap(), "{holder:?}");
        self.memory.holders.push(holder.clone());
        self.state.holder = Some(holder);
    }

    async fn write_as_tenant(&mut self) {
        let (kv, shard) = (self.clients.tenant.kv(), shard(TENANT));
        let mut put = kv.put(&shard, b"key", b"", put_options()).await;
        // After an attempt at a killed node, the outcome is unknown despite a denial.
        if self.state.rules == Rules::TenantDenied
            && let Some(attempt) = put.as_ref().err().and_then(KvError::unresolved)
        {
            kv.resume(attempt, PATIENCE).await.expect_err("the tenant's put was applied");
            put = kv.put(&shard, b"key", b"", put_options()).await;
        }
        match (put, self.state.rules) {
            (Err(error), Rules::TenantDenied) if error.denial().is_some() => {}
            (Ok(put), Rules::None | Rules::TenantAllowed) => {
                self.note_issued(TENANT, "revision", put.revision);
            }
            (put, rules) => panic!("with the rules {rules:?}, the tenant gets {put:?}"),
        }
    }

    /// Lets the readers continue. Unless `is_final`, some stay behind.
    async fn read(&mut self, is_final: bool) {
        let Self { rng, clients, state, memory, violations, .. } = self;
        if is_final || rng.u8(..4) > 0 {
            memory.watcher.catch_up(&clients.admin, state, violations).await;
        }
        if is_final || rng.u8(..4) > 0 {
            memory.subscriber.catch_up(&clients.admin, state, violations).await;
        }
        let waiting = state.events.len() - state.consumed;
        let count = if is_final { waiting } else { rng.usize(..=waiting) };
        readers::consume(&clients.admin, state, count).await;
    }

    /// Waits a little, checks the deadlines, and measures whether cluster and disk kept up.
    async fn probe(&mut self) {
        let (began, Clients { admin, locks, .. }) = (Instant::now(), &self.clients);
        tokio::time::sleep(PROBE_INTERVAL).await;
        self.state.deadlines.check(admin, locks, self.drift, &mut self.violations).await;
        self.probe_file.write_all(b".").and_then(|()| self.probe_file.sync_data()).unwrap();
        if let time = began.elapsed()
            && time < PROBE_TIME_MAX
        {
            self.state.deadlines.note_service(time);
        }
    }

    async fn check_state(&self) {
        let (Clients { admin, locks, .. }, state) = (&self.clients, &self.state);
        let page = admin.kv().scan(&shard(ORDERS), &Scan::all(), read_options()).await.unwrap();
        let keys = page.entries.into_iter();
        let keys =
            keys.map(|it| Record { revision: it.modified, name: it.key, value: Some(it.value) });
        assert_eq!(keys.collect::<Vec<_>>(), state.keys(), "the keys differ from the model");

        let (store, orders) = (event_store(admin), shard(ORDERS));
        let feed = store.feed(&orders, Place::default(), 1000, read_options()).await.unwrap();
        let events: Vec<_> = feed.events.iter().map(readers::record).collect();
        assert_eq!(events, state.events, "the events differ from the model");

        let lock = locks.get(&shard(JOBS), LOCK, read_options()).await.unwrap();
        let holder = lock.map(|(lock, _)| Holder { name: lock.holder, token: lock.token });
        assert_eq!(holder, state.holder, "the holder differs from the model");

        for (namespace, group) in &state.moved {
            let location = admin.moves().locate(&shard(namespace), PATIENCE).await.unwrap();
            assert_eq!(location.group, *group, "the group of {namespace}");
        }
    }

    async fn move_namespace(&mut self) {
        let moves = self.clients.admin.moves().trusting_node();
        let mut namespaces = [ORDERS, JOBS, EXPIRING, TENANT];
        self.rng.shuffle(&mut namespaces);
        for namespace in &namespaces[..2] {
            let from = moves.locate(&shard(namespace), PATIENCE).await.unwrap().group;
            let to = GroupId::new((from.number() + 1) % GROUPS);
            moves.move_to(&shard(namespace), to, PATIENCE).await.unwrap();
            self.state.moved.insert(namespace, to);
        }
    }

    async fn change_rules(&mut self) {
        let (access, own) = (self.clients.admin.access(), TENANT.parse().unwrap());
        let (changed, rules) = match self.state.rules {
            Rules::None => {
                let all = "*".parse().unwrap();
                (access.grant("client", all, &[Right::Admin], PATIENCE).await, Rules::TenantDenied)
            }
            _ if self.rng.u8(..4) == 0 => (access.disable(PATIENCE).await, Rules::None),
            Rules::TenantDenied => {
                let granted = access.grant(TENANT_NAME, own, &[Right::Write], PATIENCE).await;
                (granted, Rules::TenantAllowed)
            }
            Rules::TenantAllowed => {
                let revoked = access.revoke(TENANT_NAME, own, &[Right::Write], PATIENCE).await;
                (revoked, Rules::TenantDenied)
            }
        };
        changed.unwrap();
        self.state.rules = rules;
    }
}
