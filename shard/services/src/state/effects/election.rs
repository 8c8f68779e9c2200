//! Decides which process runs the effects of a type.
//!
//! The runner holds the *main lock*, in `quorate/effects`. Runners of release 0.1.2 know only that
//! one. For the effects of another group, it also takes a *group lock* in that group. While the
//! group of the main lock is halted, the group locks alone decide.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_replicator::support::Backoff;
use quorate_replicator::{Consistency, Error, ErrorKind, GroupId, Position, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::wire;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::lock::{Guard, LockOptions, Locks};
use crate::state::untyped::Untyped;

/// Another process takes over this long after the running one has died.
const TTL: Duration = Duration::from_secs(10);

/// The pauses after failures to get the main lock, or to work under it.
const FAILED: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// The pause between two looks for a halt, and between two attempts at a group lock.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the runner checks whether a halt has ended. The pause is short, because a runner of
/// release 0.1.2 may then take the main lock and start.
const HALTED_PAUSE: Duration = Duration::from_millis(50);

/// How long after its start a client waits for a rolling upgrade to bring its type to all nodes.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The part of one process in the election.
#[derive(Clone)]
pub(super) struct Election {
    kv: Kv,
    locks: Locks,
    name: &'static str,
    /// The namespace of the main lock.
    home: ShardKey,
    began: Instant,
    /// The next pause after a failure, and the kind of failure that was logged last.
    failures: Arc<Mutex<(Backoff, Option<ErrorKind>)>>,
}

impl Election {
    pub(super) fn new(kv: Kv, locks: Locks, name: &'static str) -> Self {
        let home = ShardKey::parse(wire::LOCK_NAMESPACE).expect("the name is valid");
        let failures = Arc::new(Mutex::new((FAILED, None)));
        Self { kv, locks, name, home, began: Instant::now(), failures }
    }

    /// Waits until this process has the main lock, or until the lock's group has been halted for so
    /// long that any holder has lost the lock.
    pub(super) async fn win(&self) -> Result<Term, Error> {
        let acquired = async {
            loop {
                match self.acquire(&self.home, Duration::from_secs(60 * 60)).await {
                    Ok(guard) => return Ok::<_, Error>(guard),
                    Err(error) => self.outlast(error).await?,
                }
            }
        };
        let has_groups = self.kv.session().backend().status().groups.len() > 1;
        let main = tokio::select! {
            biased;
            guard = acquired => Some(Arc::new(guard?)),
            () = self.lasting_halt(), if has_groups => None,
        };
        let (election, began) = (self.clone(), Instant::now());
        Ok(Term { election, began, main, has_groups, groups: Mutex::default() })
    }

    /// Ends a term. Only one that has lasted resets the pauses: nodes that lack the type grant the
    /// lock, and then refuse the runner's first read.
    pub(super) fn leave(&self, term: Arc<Term>) {
        if term.began.elapsed() >= TTL {
            self.failures.lock().0.reset();
        }
    }

    /// Pauses after a transient error. Returns a permanent one.
    pub(super) async fn outlast(&self, error: Error) -> Result<(), Error> {
        let kind = error.kind();
        match kind {
            ErrorKind::Closed => return Err(error),
            ErrorKind::Invalid if !self.may_become_valid() => return Err(error),
            // A denial is permanent only for a remote client. A validator must go on serving when
            // access rules end its right to write.
            ErrorKind::Denied if self.kv.reads().applied().is_none() => return Err(error),
            _ => {}
        }
        let pause = {
            let (backoff, logged) = &mut *self.failures.lock();
            // The lock has stayed taken, or the cluster has no leader.
            if matches!(kind, ErrorKind::Conflict | ErrorKind::Unavailable) {
                backoff.reset();
            } else if logged.replace(kind) != Some(kind) {
                tracing::warn!("the effects of `{}` cannot run here: {error}", self.name);
            }
            backoff.pause()
        };
        sleep(pause).await;
        Ok(())
    }

    /// Returns whether a refusal may end with the upgrade of other nodes.
    fn may_become_valid(&self) -> bool {
        let status = self.kv.session().backend().status();
        let may_meet_other_nodes = self.kv.reads().applied().is_none()
            && status.groups.first().is_some_and(|group| group.members.len() > 1);
        may_meet_other_nodes && self.began.elapsed() < UPGRADE_TIMEOUT
    }

    /// Returns the namespace of a group lock. All programs must choose the same.
    fn namespace_in(&self, group: GroupId) -> ShardKey {
        let named = |suffix: &dyn Display| {
            ShardKey::parse(&format!("{}-{suffix}", wire::LOCK_NAMESPACE)).expect("it is valid")
        };
        let home_groups = self.kv.session().backend().status().home_groups().len() as u32;
        // Prefer a name whose home group is `group`, because a client's write also needs the home
        // group. A group that was added later is no namespace's home, so it is addressed
        // explicitly.
        let names = (0_u64..).map(|number| named(&number));
        let mut names = names.take_while(|_| group.number() < home_groups);
        names
            .find(|it| GroupId::of(it, home_groups) == group)
            .unwrap_or_else(|| named(&group).in_group(group))
    }

    async fn acquire(&self, namespace: &ShardKey, wait: Duration) -> Result<Guard, Error> {
        // Test the right to remove effects, with a removal that matches none. A runner without that
        // right would repeat the same effects forever.
        let none = wire::EffectId::new(Position::origin(GroupId::new(0)), 0);
        Untyped::new(self.kv.clone(), namespace, self.name).remove_effects(none).await?;
        let options = LockOptions::default().ttl(TTL).wait(wait);
        Ok(self.locks.acquire(namespace, self.name, options).await?)
    }

    /// Waits until the group of the main lock has been halted for as long as that lock lasts.
    async fn lasting_halt(&self) {
        let mut since = None::<Instant>;
        while since.is_none_or(|since| since.elapsed() < TTL) {
            sleep(RETRY_PAUSE).await;
            since = self.is_halted().await.then(|| since.unwrap_or_else(Instant::now));
        }
    }

    async fn is_halted(&self) -> bool {
        self.group_of(&self.home).await.is_err_and(|error| error.kind() == ErrorKind::Fault)
    }

    async fn group_of(&self, namespace: &ShardKey) -> Result<GroupId, Error> {
        let backend = self.kv.session().backend();
        Ok(backend.read_barrier(namespace, Consistency::Linearizable, TTL).await?.group)
    }
}

/// The time in which one process may run effects.
pub(super) struct Term {
    election: Election,
    began: Instant,
    /// `None` during a halt.
    main: Option<Arc<Guard>>,
    has_groups: bool,
    groups: Mutex<BTreeMap<GroupId, Arc<tokio::sync::Mutex<GroupLock>>>>,
}

#[derive(Default)]
struct GroupLock {
    guard: Option<Arc<Guard>>,
    /// When the guard was last used, or another process was last found to have the lock.
    seen_at: Option<Instant>,
}

impl Term {
    pub(super) const fn home(&self) -> &ShardKey {
        &self.election.home
    }

    pub(super) async fn ended(&self) {
        if let Some(main) = &self.main {
            return main.lost().await;
        }
        while self.election.is_halted().await {
            sleep(HALTED_PAUSE).await;
        }
    }

    /// Waits until this program has hit an effect that it cannot read, while another process waits
    /// for the lock. That process may run a newer program.
    pub(super) async fn has_successor_for(&self, unreadable: &Notify) {
        let Election { locks, home, name, .. } = &self.election;
        // Two outdated runners would otherwise only pass the lock back and forth.
        sleep(TTL).await;
        loop {
            unreadable.notified().await;
            let lock = locks.inspect(home, name, ReadOptions::default()).await;
            if lock.is_ok_and(|lock| lock.is_some_and(|it| !it.waiters.is_empty())) {
                return;
            }
        }
    }

    /// Returns the lock under which the effects of a namespace run, unless another process has it.
    pub(super) async fn lock_for(&self, namespace: &ShardKey) -> Result<Option<Arc<Guard>>, Error> {
        let Self { election, main, has_groups, groups, .. } = self;
        let main_group = election.kv.session().backend().group(&election.home);
        let group = if *has_groups { election.group_of(namespace).await? } else { main_group };
        if group == main_group {
            return Ok(main.clone());
        }
        let lock = Arc::clone(groups.lock().entry(group).or_default());
        let GroupLock { guard, seen_at } = &mut *lock.lock().await;
        guard.take_if(|guard| guard.is_lost());
        if guard.is_none() {
            if seen_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
                return Ok(None);
            }
            // Do not wait for the lock. Waiting reads it, and a read ignores the group that
            // `in_group` has set.
            match election.acquire(&election.namespace_in(group), Duration::ZERO).await {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                acquired => *guard = Some(Arc::new(acquired?)),
            }
        }
        *seen_at = Some(Instant::now());
        Ok(guard.clone())
    }

    /// Releases the group locks that are not in use, whose renewals would keep idle groups awake.
    pub(super) fn release_idle(&self) {
        let is_idle = |lock: &GroupLock| {
            lock.guard.as_ref().is_none_or(|guard| Arc::strong_count(guard) == 1)
                && lock.seen_at.is_none_or(|at| at.elapsed() > TTL)
        };
        let mut groups = self.groups.lock();
        groups.retain(|_, lock| !Arc::get_mut(lock).is_some_and(|it| is_idle(it.get_mut())));
    }
}
