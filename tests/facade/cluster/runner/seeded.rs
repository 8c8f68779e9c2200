//! Each seed draws what happens to the calls of the handler, and to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use quorate::state::{Effect, WithCommand};
use quorate::testing::Cluster;
use quorate::{ErrorKind, Node, NodeId, ShardKey};
use quorate_conformance::budget;
use quorate_shard::state::wire;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{BUGS, Command, Jobs, MINUTE, SECOND, cluster, halt, jobs, limit, outbox, tenants};

/// How long a call may still begin after the discard of its effect.
const DISCARD_DELAY: Duration = Duration::from_millis(200);

/// How long a change of the runner may repeat calls that have succeeded.
const TAKEOVER: Duration = Duration::from_secs(12);

/// What the receivers of the effects see.
struct Outside {
    rng: Rng,
    tenants: BTreeMap<ShardKey, Tenant>,
    /// A call that has succeeded before this time may have lost its runner.
    runner_changed: Instant,
    /// Failed checks. They are collected because the runner would catch a panic in the handler, and
    /// retry.
    violations: Vec<String>,
}

#[derive(Default)]
struct Tenant {
    ids: BTreeMap<u32, String>,
    succeeded: BTreeMap<u32, Instant>,
    /// With the time at which the discard was acknowledged.
    discarded: BTreeMap<u32, Option<Instant>>,
    /// Each running call has a clone.
    running: Arc<()>,
}

impl Tenant {
    fn is_settled(&self, job: u32) -> bool {
        self.succeeded.contains_key(&job) || self.discarded.contains_key(&job)
    }
}

impl Outside {
    fn tenant(&mut self, namespace: &ShardKey) -> &mut Tenant {
        self.tenants.entry(namespace.clone()).or_default()
    }

    /// Checks a call that begins, and draws its fate.
    fn begin(&mut self, Effect { id, namespace, value: job, .. }: &Effect<u32>) -> (Arc<()>, u8) {
        let (changed, tenant) = (self.runner_changed, self.tenant(namespace));
        let discarded = tenant.discarded.get(job).copied().flatten();
        let checks = [
            (tenant.ids.entry(*job).or_insert_with(|| id.clone()) != id, "has a second id"),
            (!(1..*job).all(|it| tenant.is_settled(it)), "overtakes another"),
            (Arc::strong_count(&tenant.running) > 1, "runs beside another"),
            (tenant.succeeded.get(job).is_some_and(|at| *at > changed), "is repeated"),
            (discarded.is_some_and(|at| at.elapsed() > DISCARD_DELAY), "runs after its discard"),
        ];
        let running = Arc::clone(&tenant.running);
        self.violations.extend(checks.iter().filter(|it| it.0).map(|it| format!("{id} {}", it.1)));
        (running, self.rng.u8(..16))
    }
}

const fn is_reported(job: u32) -> bool {
    job.is_multiple_of(3)
}

async fn handle(
    outside: Arc<Mutex<Outside>>,
    effect: Effect<u32>,
) -> Result<Option<Command>, &'static str> {
    let (_running, fate) = outside.lock().unwrap().begin(&effect);
    match fate {
        0 => return Err("the webhook fails"),
        1 => std::panic::resume_unwind(Box::new("the handler panics")),
        2 => sleep(3 * SECOND).await,
        3..8 => sleep(Duration::from_millis(150)).await,
        _ => {}
    }
    outside
        .lock()
        .unwrap()
        .tenant(&effect.namespace)
        .succeeded
        .insert(effect.value, Instant::now());
    Ok(is_reported(effect.value).then_some(Command::Report(effect.value)))
}

struct Run {
    cluster: Cluster,
    outside: Arc<Mutex<Outside>>,
    runners: BTreeMap<NodeId, JoinHandle<Result<(), quorate::Error>>>,
}

impl Run {
    fn node(&self) -> &Node {
        self.cluster.node(NodeId::new(1))
    }

    fn start_runner(&mut self, id: NodeId) {
        let (node, outside) = (self.cluster.node(id), Arc::clone(&self.outside));
        let handler = WithCommand::<Jobs>::new(move |it| handle(Arc::clone(&outside), it));
        let handles = (node.kv().clone(), node.locks().clone());
        self.runners.insert(
            id,
            tokio::spawn(quorate_services::state::run_effects::<Jobs>(handles, handler, drop)),
        );
    }

    fn expect_new_runner(&self) {
        self.outside.lock().unwrap().runner_changed = Instant::now() + TAKEOVER;
    }

    async fn restart(&mut self, id: NodeId) {
        self.expect_new_runner();
        assert!(!self.runners[&id].is_finished(), "a runner has ended");
        self.cluster.crash(id).await;
        self.runners[&id].abort();
        self.cluster.restart(id).await.unwrap();
        self.start_runner(id);
    }

    async fn start_jobs(&self, tenant: &ShardKey, count: u32) {
        if let Err(error) = jobs(self.node(), tenant).propose(Command::Start(count)).await {
            assert_eq!(error.kind(), ErrorKind::Full, "{error}");
        }
    }

    /// Drops one of the waiting effects, or discards all.
    async fn discard(&self, tenant: &ShardKey, rng: &mut Rng) {
        let outbox = outbox(self.node(), tenant);
        let waiting = outbox.effects(None).await.unwrap();
        let one = rng.choice(&waiting).filter(|_| rng.bool());
        let note = |at| {
            let chosen = one.map_or(&waiting[..], std::slice::from_ref).iter();
            let jobs = chosen.map(|(_, job)| (wire::decode::<u32>(job).unwrap(), at));
            self.outside.lock().unwrap().tenant(tenant).discarded.extend(jobs);
        };
        note(None);
        match one {
            Some((id, _)) => drop(outbox.drop_effect(*id).await.unwrap()),
            None => drop(outbox.discard_effects().await.unwrap()),
        }
        note(Some(Instant::now()));
    }

    /// Waits until an outbox is empty, and checks that each job has run and was reported once.
    async fn drain(&self, tenant: &ShardKey) {
        let began = Instant::now();
        while !outbox(self.node(), tenant).effects(None).await.unwrap().is_empty() {
            assert!(began.elapsed() < 5 * MINUTE, "the effects of {tenant} do not run");
            sleep(SECOND).await;
        }
        let held = jobs(self.node(), tenant).read(|it| (it.started, it.reported.clone())).await;
        let ((started, reported), mut outside) = (held.unwrap(), self.outside.lock().unwrap());
        assert_eq!(outside.violations, [""; 0]);
        let tenant = outside.tenant(tenant);
        assert!(reported.is_sorted_by(|one, next| one < next), "{reported:?}");
        assert_eq!(BTreeSet::from_iter(tenant.ids.values()).len(), tenant.ids.len());
        for job in (1..=started).filter(|job| !tenant.discarded.contains_key(job)) {
            assert!(tenant.is_settled(job) && reported.contains(&job) == is_reported(job), "{job}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn effects_run_in_order_and_are_repeated_only_by_a_new_runner() {
    let tenants = Vec::from_iter([true, false].into_iter().flat_map(|it| tenants(it).take(2)));
    for seed in 0..budget(1, 5, 60) {
        println!("seed {seed}");
        let (mut rng, runner_changed) = (Rng::with_seed(seed), Instant::now());
        let outside =
            Outside { rng: rng.fork(), tenants: [].into(), runner_changed, violations: vec![] };
        let (cluster, outside) = (cluster(3, seed).await, Arc::new(Mutex::new(outside)));
        let mut run = Run { cluster, outside, runners: BTreeMap::new() };
        run.cluster.ids().into_iter().for_each(|id| run.start_runner(id));
        for _ in 0..16 {
            let number = rng.usize(..tenants.len());
            let (tenant, in_other_group) = (&tenants[number], &tenants[number ^ 2]);
            run.start_jobs(tenant, rng.u32(1..20)).await;
            sleep(Duration::from_millis(rng.u64(..500))).await;
            match rng.u8(..12) {
                0 => run.restart(NodeId::new(rng.u64(1..=3))).await,
                1 => {
                    run.expect_new_runner();
                    halt(run.node(), tenant, "seeded").await;
                    sleep(rng.u32(..15) * SECOND).await;
                    run.start_jobs(in_other_group, 10).await;
                    run.drain(in_other_group).await;
                    BUGS.lock().unwrap().remove("seeded");
                    for id in run.cluster.ids() {
                        run.restart(id).await;
                    }
                }
                2 => limit(run.node(), if rng.bool() { 1 } else { 1 << 20 }).await,
                3 => {
                    // A group refuses a limit below its present size.
                    let _ = run.node().kv().set_state_limit(rng.u64(5000..12_000), MINUTE).await;
                }
                4..7 => run.discard(tenant, &mut rng).await,
                7 => run.drain(tenant).await,
                _ => {}
            }
        }
        for tenant in &tenants {
            run.drain(tenant).await;
        }
        run.runners.values().for_each(JoinHandle::abort);
    }
}
