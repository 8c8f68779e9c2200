//! Schedules the namespaces with waiting effects. Each runs its effects in short *turns*.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::support::Backoff;
use quorate_replicator::{BackendExt as _, Error, ErrorKind, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::wire;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::election::{RETRY_PAUSE, Term};
use super::turn::{Failure, Handle, Handled, Turn};
use crate::state::untyped::Untyped;

/// The pauses between two looks at the outboxes.
const IDLE: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// The pauses after the failures of one effect.
const FAILED: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// The number of namespaces whose effects run at the same time.
const TURNS_AT_ONCE: usize = 64;

/// A turn that lasts longer than this no longer counts towards `TURNS_AT_ONCE`, so that hanging
/// calls do not hold up other namespaces. A runner that resigns waits this long for its turns.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// Maximum number of turns, including stalled ones. Each holds up to 1 MiB of effects.
const TURNS_MAX: usize = 1024;

type Report<'a> = &'a (dyn Fn(Option<String>) + Send + Sync);

/// A finished turn and its result, which is `None` if the turn was not allowed to run.
type Ended = (Turn, Option<Result<(), Failure>>);

pub(super) struct Scheduler<'a> {
    kv: Kv,
    name: &'static str,
    handle: Handle,
    report: Report<'a>,
    resting: BTreeMap<ShardKey, Rest>,
}

/// A namespace that pauses because its last turn failed or could not get the lock.
struct Rest {
    until: Instant,
    backoff: Backoff,
    handled: Option<Handled>,
    problem: Option<String>,
}

impl<'a> Scheduler<'a> {
    pub(super) fn new(kv: Kv, name: &'static str, handle: Handle, report: Report<'a>) -> Self {
        Self { kv, name, handle, report, resting: BTreeMap::new() }
    }

    /// Runs effects until `resign` completes, and then lets the running turns finish. Fails if a
    /// right is missing, or the outboxes cannot be listed for good.
    pub(super) async fn run(
        &mut self,
        term: &Arc<Term>,
        resign: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        // The cluster may have another history by now, in which the same ids name other effects.
        self.resting.clear();
        let mut turns = JoinSet::new();
        tokio::select! {
            biased;
            () = resign => {}
            error = self.schedule(term, &mut turns) => return Err(error),
        }
        let deadline = Instant::now() + STALLED_AFTER;
        while let Ok(Some(ended)) = timeout_at(deadline, turns.join_next()).await {
            ended.into_iter().for_each(|ended| self.note(ended));
        }
        Ok(())
    }

    async fn schedule(&mut self, term: &Arc<Term>, turns: &mut JoinSet<Ended>) -> Error {
        // Each running turn, with the time at which it began.
        let mut running = BTreeMap::<ShardKey, Instant>::new();
        // The listing continues after this namespace, so that each gets its turn.
        let (mut after, mut idle, mut asked) = (None, IDLE, vec![term.home().clone()]);
        loop {
            let listed = match self.outboxes(&mut asked, after.as_ref()).await {
                Ok(listed) => listed,
                Err(error) => return error,
            };
            let (is_end, now) = (listed.is_empty(), Instant::now());
            let counted = running.values().filter(|began| now - **began < STALLED_AFTER).count();
            let mut room = (TURNS_AT_ONCE - counted).min(TURNS_MAX - running.len());
            // A failed namespace that is no longer listed may be held, so it runs no effect. If an
            // operator has discarded its effects, a look at the outbox clears the failure.
            let due = self.resting.iter().filter(|(_, rest)| is_end && rest.until <= now);
            let due = Vec::from_iter(due.map(|(namespace, _)| namespace.clone()));
            for namespace in listed.into_iter().chain(due) {
                if room == 0 {
                    break;
                }
                let rests = self.resting.get(&namespace).is_some_and(|rest| rest.until > now);
                if !rests && !running.contains_key(&namespace) {
                    let turn = self.turn_of(&namespace);
                    match is_end {
                        true => turns.spawn(look(turn)),
                        false => turns.spawn(take(turn, Arc::clone(term))),
                    };
                    running.insert(namespace.clone(), now);
                    room -= 1;
                }
                after = Some(namespace);
            }
            if is_end {
                after = None;
                term.release_idle();
            } else if room > 0 {
                continue;
            }
            let first = tokio::select! {
                biased;
                Some(ended) = turns.join_next() => Some(ended),
                () = sleep(idle.pause()) => None,
            };
            for ended in first.into_iter().chain(std::iter::from_fn(|| turns.try_join_next())) {
                let ended = match ended {
                    Ok((_, Some(Err(Failure::Request(error)))))
                        if error.kind() == ErrorKind::Denied =>
                    {
                        return error;
                    }
                    Ok(ended) => ended,
                    Err(error) => return Error::new(ErrorKind::Fault, error),
                };
                running.remove(&ended.0.outbox.namespace);
                idle.reset();
                self.note(ended);
            }
        }
    }

    /// Lists the outboxes of all groups, with a query to the last namespace of `asked`. A node
    /// checks a client's rights in that namespace's group, so if the group fails, the next call
    /// uses another namespace.
    async fn outboxes(
        &self,
        asked: &mut Vec<ShardKey>,
        after: Option<&ShardKey>,
    ) -> Result<Vec<ShardKey>, Error> {
        let Some(namespace) = asked.last() else {
            *asked = self.kv.session().backend().shard_of_each_active_group();
            return Ok(Vec::new());
        };
        // Read locally, because a barrier would keep idle groups awake. A turn reads its outbox
        // with a barrier anyway.
        match self
            .kv
            .ask(namespace, wire::OUTBOXES, &(self.name, after), ReadOptions::local())
            .await
        {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fault) => {
                asked.pop();
                Ok(Vec::new())
            }
            listed => Ok(listed?),
        }
    }

    fn turn_of(&mut self, namespace: &ShardKey) -> Turn {
        Turn {
            outbox: Untyped::new(self.kv.clone(), namespace, self.name),
            handle: Arc::clone(&self.handle),
            handled: self.resting.get_mut(namespace).and_then(|rest| rest.handled.take()),
            has_advanced: false,
        }
    }

    fn note(&mut self, (Turn { outbox, handled, has_advanced, .. }, result): Ended) {
        let (namespace, name) = (outbox.namespace, self.name);
        let before = self.resting.remove(&namespace);
        let mut backoff =
            before.as_ref().filter(|_| !has_advanced).map_or(FAILED, |rest| rest.backoff);
        let rest = match result {
            Some(Ok(())) if before.is_none() => return,
            Some(Ok(())) => None,
            None => Some((RETRY_PAUSE, before.and_then(|rest| rest.problem))),
            Some(Err(failure)) => {
                let problem = format!("an effect of `{name}` in {namespace} fails: {failure}");
                tracing::warn!("{problem}");
                Some((backoff.pause(), Some(problem)))
            }
        };
        if let Some((pause, problem)) = rest {
            let until = Instant::now() + pause;
            self.resting.insert(namespace, Rest { until, backoff, handled, problem });
        }
        (self.report)(self.resting.values().find_map(|rest| rest.problem.clone()));
    }
}

/// Ends the turn of an empty outbox with success, and runs no other.
async fn look(turn: Turn) -> Ended {
    let result = turn.is_empty().await.then_some(Ok(()));
    (turn, result)
}

/// Runs a turn under the lock of its group.
async fn take(mut turn: Turn, term: Arc<Term>) -> Ended {
    let result = match term.lock_for(&turn.outbox.namespace).await {
        Ok(Some(lock)) => tokio::select! {
            biased;
            () = lock.lost() => None,
            result = turn.run() => Some(result),
        },
        Ok(None) => None,
        Err(error) => Some(Err(error.into())),
    };
    (turn, result)
}
