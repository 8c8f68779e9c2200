//! Compares a node's answers to the queries about locks with the model.

use quorate_replicator::LogTime;
use quorate_services::lock::{
    Leader, LeaseInfo, Lock, LockFilter, LockPage, LockStatistics, Waiter, protocol,
};
use quorate_shard::Shards;

use super::clients::{HOLDERS, NAMES};
use super::model::{Claim, Grant, LockModel, Statistics, Term};
use crate::services::wire::{ask, check_equal};
use crate::violation::Checked;

/// More items than any list has.
const ALL: u32 = 1000;

/// A holder or a waiter as a node shows it.
#[derive(Debug, PartialEq, Eq)]
struct Shown<'a> {
    holder: &'a str,
    metadata: &'a str,
    expires: u64,
    since: Option<u64>,
    lease: Option<u64>,
}

impl<'a> Shown<'a> {
    fn of(model: &LockModel, claim: &'a Claim) -> Self {
        let Claim { holder, metadata, term, since } = claim;
        Self { holder, metadata, expires: model.expires(claim), since: *since, lease: term.lease() }
    }
}

pub(super) fn compare(model: &LockModel, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
    let holder = HOLDERS[rng.usize(..HOLDERS.len())];
    let filter = LockFilter::default();
    let filter = match rng.u8(..6) {
        0 => filter.holder(holder),
        1 => filter.contested(),
        2 => filter.lease(model.newest_lease),
        _ => filter,
    };
    compare_search(model, node, &filter)?;
    compare_lock(model, node, NAMES[rng.usize(..NAMES.len())], holder)?;
    compare_leases(model, node)?;
    // The statistics count a revoked lock once it is handed over.
    if model.has_revoked || model.has_revoked_at_zero {
        Ok(())
    } else {
        compare_statistics(model, node)
    }
}

fn compare_search(model: &LockModel, node: &Shards, filter: &LockFilter) -> Checked {
    let page: LockPage = ask(node, protocol::FIND, &(filter, None::<&str>, ALL))?;
    let found = page.locks.iter().map(|info| {
        let Lock { name, holder, token, expires, metadata, .. } = &info.lock;
        let (expires, since) = (expires.as_ms(), info.since.map(LogTime::as_ms));
        let waiters = info.waiters.iter().map(|info| {
            let Waiter { holder, priority, metadata, .. } = &info.waiter;
            let (expires, since) = (info.expires.as_ms(), info.since.map(LogTime::as_ms));
            (*priority, Shown { holder, metadata, expires, since, lease: info.lease })
        });
        let held = Shown { holder, metadata, expires, since, lease: info.lease };
        (name, Some(*token), held, waiters.collect::<Vec<_>>())
    });
    let expected = model.locks.iter().filter_map(|(name, lock)| {
        let Grant { claim, token, .. } = lock.grant.as_ref()?;
        let is_selected = filter.holder.as_ref().is_none_or(|holder| *holder == claim.holder)
            && filter.lease.is_none_or(|id| claim.term == Term::Lease(id))
            && !(filter.contested && lock.queue.is_empty());
        let waiters = lock.queue.iter().map(|it| (it.priority, Shown::of(model, &it.claim)));
        is_selected.then(|| (name, *token, Shown::of(model, claim), waiters.collect()))
    });
    check_equal("the list of locks", found.collect::<Vec<_>>(), expected.collect())
}

fn compare_lock(model: &LockModel, node: &Shards, name: &str, holder: &str) -> Checked {
    let grant = model.grant_of(name);
    let expected = grant.and_then(|grant| Some((grant.claim.holder.clone(), grant.token?)));
    check_equal("the holder", &ask(node, protocol::HOLDER, &name)?, &expected)?;

    let leader: Option<Leader> = ask(node, protocol::LEADER, &(name, None::<Leader>))?;
    let value = grant.map(|grant| &grant.claim.metadata);
    check_equal("the leader's value", leader.as_ref().map(|it| &it.value), value)?;
    check_equal("the leader", &leader.map(|it| (it.holder, it.token)), &expected)?;

    let is_granted = grant.is_some_and(|grant| grant.claim.holder == holder);
    check_equal("the grant", ask(node, protocol::GRANTED, &(name, holder))?, is_granted)?;

    let lock: Option<(Lock, Vec<Waiter>)> = ask(node, protocol::LOCK, &name)?;
    let found = lock.as_ref().map(|(_, queue)| queue.iter().map(|it| &it.holder).collect());
    let queue = grant.map(|_| model.locks[name].queue.iter().map(|it| &it.claim.holder).collect());
    check_equal::<Option<Vec<_>>>("the queue", found, queue)?;
    check_equal("the lock", lock.map(|(it, _)| (it.holder, it.token)), expected)
}

fn compare_leases(model: &LockModel, node: &Shards) -> Checked {
    let leases: Vec<LeaseInfo> = ask(node, protocol::LEASES, &(0, ALL))?;
    let found = leases.iter().map(|it| (it.id, it.ttl_ms, it.expires.as_ms(), it.claims as usize));
    let expected = model.leases.iter().map(|(id, lease)| {
        let claims = model.claims().filter(|claim| claim.term == Term::Lease(*id));
        (*id, lease.ttl_ms, lease.expires, claims.count())
    });
    check_equal("the list of leases", found.collect::<Vec<_>>(), expected.collect())
}

fn compare_statistics(model: &LockModel, node: &Shards) -> Checked {
    let shown: LockStatistics = ask(node, protocol::STATISTICS, &())?;
    let found = Statistics {
        released: shown.released,
        expired: shown.expired,
        waiters_cancelled: shown.waiters_cancelled,
        waiters_expired: shown.waiters_expired,
        leases_expired: shown.leases_expired,
        holding_ms: shown.holding.total_ms,
        waiting_ms: shown.waiting.total_ms,
    };
    check_equal("the count of claims", shown.held + shown.waiters, model.claims().count() as u64)?;
    check_equal("the summary", found, model.statistics)
}
