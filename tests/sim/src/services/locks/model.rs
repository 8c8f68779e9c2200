//! The specification of locks and leases. A lock has room for one holder only, so a service that
//! answers as this model does provides mutual exclusion.

use std::collections::BTreeMap;

use quorate_services::lock::protocol::Acquired;

use crate::services::replay::Step;
use crate::violation::{Checked, violation};

/// How long a claim lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Term {
    Until(u64),
    /// As long as this lease.
    Lease(u64),
}

impl Term {
    pub(super) const fn lease(self) -> Option<u64> {
        match self {
            Self::Until(_) => None,
            Self::Lease(id) => Some(id),
        }
    }

    fn extend(&mut self, until: u64) {
        if let Self::Until(end) = self {
            *end = until.max(*end);
        }
    }
}

/// What holders and waiters have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) holder: String,
    pub(super) metadata: String,
    pub(super) term: Term,
    /// The time of the grant or of the arrival. Only claims that have it count in the statistics.
    pub(super) since: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Grant {
    pub(super) claim: Claim,
    /// The service chooses the token, so it is unknown until a reply or a query shows it.
    pub(super) token: Option<u64>,
    /// The greatest token that was known before this grant.
    floor: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Waiter {
    pub(super) claim: Claim,
    pub(super) priority: i32,
    ttl_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) grant: Option<Grant>,
    /// The waiters, in the order in which they are served.
    pub(super) queue: Vec<Waiter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) ttl_ms: u64,
    pub(super) expires: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Statistics {
    pub(super) released: u64,
    pub(super) expired: u64,
    pub(super) waiters_cancelled: u64,
    pub(super) waiters_expired: u64,
    pub(super) leases_expired: u64,
    pub(super) holding_ms: u64,
    pub(super) waiting_ms: u64,
}

/// A request for a lock.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) holder: String,
    pub(super) metadata: String,
    pub(super) priority: i32,
    pub(super) lease: Option<u64>,
    pub(super) ttl_ms: u64,
    /// Zero if the requester does not queue.
    pub(super) wait_ms: u64,
}

/// The refusal of a request that names a claim, but not its lease.
#[derive(Debug)]
pub(super) struct OtherLease;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockModel {
    pub(super) locks: BTreeMap<String, Lock>,
    pub(super) leases: BTreeMap<u64, Lease>,
    pub(super) newest_token: u64,
    pub(super) newest_lease: u64,
    pub(super) statistics: Statistics,
    /// Whether this batch has revoked a lease. Its locks are handed over by the next one.
    pub(super) has_revoked: bool,
    /// Whether a lease was revoked at log time zero. Its locks count as held for up to 1 ms more.
    pub(super) has_revoked_at_zero: bool,
}

impl LockModel {
    /// Returns whether there is any holder, waiter or lease.
    pub(crate) fn awaits_expiry(&self) -> bool {
        self.claims().next().is_some() || !self.leases.is_empty()
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.locks.values().flat_map(|lock| {
            lock.grant.iter().map(|it| &it.claim).chain(lock.queue.iter().map(|it| &it.claim))
        })
    }

    pub(super) fn expires(&self, claim: &Claim) -> u64 {
        match claim.term {
            Term::Until(end) => end,
            Term::Lease(id) => self.leases[&id].expires,
        }
    }

    pub(super) fn grant_of(&self, name: &str) -> Option<&Grant> {
        self.locks.get(name)?.grant.as_ref()
    }

    fn lock(&mut self, name: &str) -> &mut Lock {
        self.locks.entry(name.into()).or_default()
    }

    /// Ends all that has expired, and hands over the locks that have no holder.
    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        // The earliest deadline is 1 ms, also for a lock that was revoked before.
        if step.now == 0 {
            return;
        }
        self.has_revoked = false;
        for (name, Lock { grant, queue }) in self.locks.clone() {
            for Waiter { claim, .. } in queue {
                if self.expires(&claim) <= step.now {
                    self.lock(&name).queue.retain(|it| it.claim.holder != claim.holder);
                    self.statistics.waiters_expired += u64::from(claim.since.is_some());
                    step.coverage.count("expired waiters");
                }
            }
            if let Some(Grant { claim, .. }) = grant
                && self.expires(&claim) <= step.now
            {
                self.statistics.expired += self.end_grant(&name, self.expires(&claim));
                step.coverage.count("expired locks");
            }
            self.serve(&name, step);
        }
        for _ in self.leases.extract_if(.., |_, lease| lease.expires <= step.now) {
            self.statistics.leases_expired += 1;
            step.coverage.count("expired leases");
        }
    }

    /// Frees a lock that was held until `end`. Returns by how much it counts in the statistics.
    fn end_grant(&mut self, name: &str, end: u64) -> u64 {
        let since = self.lock(name).grant.take().and_then(|grant| grant.claim.since);
        self.statistics.holding_ms += since.map_or(0, |since| end - since);
        u64::from(since.is_some())
    }

    /// Grants a lock to its first waiter, if it is free.
    fn serve(&mut self, name: &str, step: &mut Step<'_>) {
        let lock = self.lock(name);
        if lock.grant.is_some() || lock.queue.is_empty() {
            return;
        }
        let Waiter { mut claim, ttl_ms, .. } = lock.queue.remove(0);
        self.statistics.waiting_ms += claim.since.map_or(0, |since| step.now - since);
        // The waiter may be dead, so it gets no more time than it had in the queue.
        if let Term::Until(end) = &mut claim.term {
            *end = (step.now + ttl_ms).min(*end);
        }
        claim.since = since(claim.term.lease(), step);
        self.grant(name, claim);
        step.coverage.count("handovers");
    }

    fn grant(&mut self, name: &str, claim: Claim) {
        let floor = self.newest_token;
        self.lock(name).grant = Some(Grant { claim, token: None, floor });
    }

    /// Checks the token that a node shows for a held lock.
    pub(super) fn learn_token(&mut self, name: &str, token: u64) -> Checked {
        let mut grants = self.locks.values().filter_map(|lock| lock.grant.as_ref());
        let is_taken = grants.any(|grant| grant.token == Some(token));
        let grant = self.lock(name).grant.as_mut().expect("the lock is held");
        match grant.token {
            Some(known) if known == token => Ok(()),
            Some(known) => violation(format!("the token of {name} went from {known} to {token}")),
            None if token <= grant.floor || is_taken => violation(format!(
                "{name} was granted with token {token}, which is not greater than all before it"
            )),
            None => {
                grant.token = Some(token);
                self.newest_token = token.max(self.newest_token);
                Ok(())
            }
        }
    }

    /// Requests a lock. A grant is returned with token 0; see [`learn_token`](Self::learn_token).
    pub(super) fn acquire(
        &mut self,
        name: &str,
        request: Request,
        step: &mut Step<'_>,
    ) -> Result<Acquired, OtherLease> {
        let Request { holder, metadata, priority, lease, ttl_ms, wait_ms } = request;
        let lock = self.lock(name);
        let claims = lock.grant.iter().map(|it| &it.claim);
        let mut claims = claims.chain(lock.queue.iter().map(|it| &it.claim));
        if claims.any(|claim| claim.holder == holder && claim.term.lease() != lease) {
            return Err(OtherLease);
        }
        self.serve(name, step);
        let now = step.now;
        let claim = |ms: u64| Claim {
            holder: holder.clone(),
            metadata: metadata.clone(),
            term: lease.map_or(Term::Until(now + ms), Term::Lease),
            since: since(lease, step),
        };
        if self.grant_of(name).is_none() {
            self.grant(name, claim(ttl_ms));
        }
        let held = &mut self.lock(name).grant.as_mut().expect("the lock is held").claim;
        if held.holder == holder {
            held.term.extend(now + ttl_ms);
        }
        let held = held.clone();
        let left_ms = self.expires(&held) - now;
        if held.holder == holder {
            return Ok(Acquired::Granted { token: 0, left_ms });
        }
        if wait_ms == 0 {
            self.cancel(name, |claim| claim.holder == holder);
            return Ok(Acquired::Held { by: held.holder, left_ms });
        }
        let queue = &mut self.lock(name).queue;
        let position = queue.iter().position(|it| it.claim.holder == holder).unwrap_or_else(|| {
            let position = queue.iter().take_while(|it| it.priority >= priority).count();
            queue.insert(position, Waiter { claim: claim(wait_ms), priority, ttl_ms });
            position
        });
        queue[position].claim.term.extend(now + wait_ms);
        Ok(Acquired::Waiting { place: position as u32 + 1, left_ms })
    }

    /// Removes the selected waiters, and returns whether there were any.
    fn cancel(&mut self, name: &str, select: impl Fn(&Claim) -> bool) -> bool {
        let left: Vec<_> = self.lock(name).queue.extract_if(.., |it| select(&it.claim)).collect();
        let counted = left.iter().filter(|it| it.claim.since.is_some());
        self.statistics.waiters_cancelled += counted.count() as u64;
        !left.is_empty()
    }

    /// Returns the holder's claim, if `token` is its token.
    fn held_with(&mut self, name: &str, token: u64) -> Option<&mut Claim> {
        let grant = self.lock(name).grant.as_mut()?;
        (grant.token == Some(token)).then_some(&mut grant.claim)
    }

    pub(super) fn renew(&mut self, name: &str, token: u64, until: u64) -> Result<bool, OtherLease> {
        let Some(claim) = self.held_with(name, token) else { return Ok(false) };
        if claim.term.lease().is_some() {
            return Err(OtherLease);
        }
        claim.term.extend(until);
        Ok(true)
    }

    pub(super) fn set_metadata(&mut self, name: &str, token: u64, metadata: String) -> bool {
        self.held_with(name, token).map(|claim| claim.metadata = metadata).is_some()
    }

    pub(super) fn release(&mut self, name: &str, token: u64, step: &mut Step<'_>) -> bool {
        let is_held = self.held_with(name, token).is_some();
        if is_held {
            self.hand_over(name, step);
        }
        is_held
    }

    pub(super) fn leave(&mut self, name: &str, holder: &str, step: &mut Step<'_>) -> bool {
        if self.grant_of(name).is_some_and(|grant| grant.claim.holder == holder) {
            self.hand_over(name, step);
            return true;
        }
        self.cancel(name, |claim| claim.holder == holder)
    }

    fn hand_over(&mut self, name: &str, step: &mut Step<'_>) {
        self.statistics.released += self.end_grant(name, step.now);
        step.coverage.count("releases");
        self.serve(name, step);
    }

    /// Creates a lease with the id that a node has chosen.
    pub(super) fn grant_lease(&mut self, id: u64, ttl_ms: u64, now: u64) -> Checked {
        if id <= self.newest_lease {
            return violation(format!("lease {id} was granted after lease {}", self.newest_lease));
        }
        self.newest_lease = id;
        self.leases.insert(id, Lease { ttl_ms, expires: now + ttl_ms });
        Ok(())
    }

    pub(super) fn keep_alive(&mut self, id: u64, now: u64) -> Option<u64> {
        let lease = self.leases.get_mut(&id)?;
        lease.expires = now + lease.ttl_ms;
        Some(lease.ttl_ms)
    }

    /// Ends a lease and all its claims at once.
    pub(super) fn revoke(&mut self, id: u64, step: &mut Step<'_>) -> bool {
        if self.leases.remove(&id).is_none() {
            return false;
        }
        self.has_revoked = true;
        self.has_revoked_at_zero |= step.now == 0;
        let is_leased = |claim: &Claim| claim.term == Term::Lease(id);
        for name in self.locks.keys().cloned().collect::<Vec<_>>() {
            self.cancel(&name, is_leased);
            if self.grant_of(&name).is_some_and(|grant| is_leased(&grant.claim)) {
                self.statistics.released += self.end_grant(&name, step.now);
                step.coverage.count("revoked locks");
            }
        }
        true
    }
}

/// Returns the time that a new claim records.
fn since(lease: Option<u64>, step: &Step<'_>) -> Option<u64> {
    (step.records_details || lease.is_some()).then_some(step.now)
}
