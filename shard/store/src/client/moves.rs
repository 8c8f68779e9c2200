//! Moves namespaces, and reports where they are.
//!
//! A *move* transfers a namespace from one consensus group to another. Each group involved keeps a
//! *placement* for the namespace, which records the group's *role* in the latest move.

pub(crate) mod error;
pub(crate) mod location;
pub(crate) mod mover;
pub(crate) mod rebalance;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_replicator::limits::SYSTEM_ORG;
use quorate_replicator::{GroupId, ShardKey};

use super::moves::error::MoveError;
use super::moves::location::Location;
use super::moves::mover::Mover;
use crate::kv::KvReadError;
use crate::kv::{OrgReadOptions, ReadOptions};
use crate::limits::PAGE_KEYS_MAX;
use crate::moves::action::{Action, Listing, PAGE_BYTES_MAX};
use crate::moves::apply::LISTING_MAX;
use crate::shards::survey;
use crate::state::wire::HAS_VALUES;
use crate::store::routing::placement::Role;
use crate::{Kv, Refusal};

/// Moves namespaces between groups. Once an access rule exists, every method needs
/// [`Right::Admin`](crate::access::Right::Admin) on all namespaces.
///
/// `within` limits the wait for each action, not the whole call.
///
/// # Cancel safety
///
/// A dropped move loses nothing, but writes to its namespace may wait until any mover repeats or
/// [cancels](Self::cancel) it.
#[derive(Clone, Debug)]
pub struct Moves {
    kv: Kv,
    page_bytes: u32,
    trusts_node: bool,
}

impl Moves {
    /// Creates a mover that acts as the principal of `kv`.
    pub const fn new(kv: Kv) -> Self {
        Self { kv, page_bytes: PAGE_BYTES_MAX, trusts_node: false }
    }

    /// Allows moves under driver `quorum`.
    ///
    /// Replies have no proof, so a Byzantine node could alter the namespace that it hands to the
    /// mover. Connect only to a node that you control.
    #[must_use]
    pub fn trusting_node(self) -> Self {
        Self { trusts_node: true, ..self }
    }

    /// Sets how many bytes each action copies. The default is the maximum, 256 KiB.
    #[must_use]
    pub fn page_bytes(self, page_bytes: u32) -> Self {
        Self { page_bytes, ..self }
    }

    /// Moves a namespace to group `to`, or finishes an interrupted move there. Succeeds if it is
    /// there already.
    ///
    /// # Errors
    ///
    /// See [`MoveError`]. After [`MoveError::Step`], call this again or [`cancel`](Self::cancel).
    pub async fn move_to(
        &self,
        shard: &ShardKey,
        to: GroupId,
        within: Duration,
    ) -> Result<(), MoveError> {
        self.check_trust()?;
        self.mover(shard, within).move_to(to).await
    }

    /// Ends a running or interrupted move, and returns the group that serves the namespace. That is
    /// the target if it has already taken over.
    ///
    /// # Errors
    ///
    /// See [`MoveError`].
    pub async fn cancel(&self, shard: &ShardKey, within: Duration) -> Result<GroupId, MoveError> {
        self.check_trust()?;
        self.mover(shard, within).cancel().await
    }

    /// Returns where a namespace is.
    ///
    /// # Errors
    ///
    /// [`MoveError::NotFound`], or a group did not answer in time.
    pub async fn locate(&self, shard: &ShardKey, within: Duration) -> Result<Location, MoveError> {
        let mover = self.mover(shard, within);
        let source = mover.find().await?;
        let mut roles = vec![(source.group, source.role)];
        let Role { epoch, peer, .. } = source.role;
        if epoch > 0 {
            roles.push((peer, mover.holding(peer, Action::Inspect).await?.role));
        }
        Ok(Location::from_roles(mover.shard, source.group, &roles))
    }

    /// Returns where each namespace is, in the order of their names.
    ///
    /// The groups are read one after another, so a namespace that moves meanwhile may be reported
    /// in an earlier group.
    ///
    /// # Errors
    ///
    /// A group did not answer in time.
    pub async fn locations(&self, within: Duration) -> Result<Vec<Location>, MoveError> {
        let roles = self.roles(within).await?;
        let backend = self.kv.session().backend();
        let locate = |shard: ShardKey| {
            let (home, roles) = (backend.group(&shard), roles.get(&shard));
            Location::from_roles(shard, home, roles.map_or(&[], Vec::as_slice))
        };
        Ok(self.names(within).await?.into_iter().map(locate).collect())
    }

    /// Returns the namespaces to [move](Self::move_to) so that group `to` has its share of them.
    ///
    /// With N groups, these are at most 1/N of all namespaces, from the groups that have the most.
    /// They include unfinished moves to that group.
    ///
    /// # Errors
    ///
    /// A group did not answer in time.
    pub async fn plan_rebalance(
        &self,
        to: GroupId,
        within: Duration,
    ) -> Result<Vec<ShardKey>, MoveError> {
        let groups = self.kv.session().backend().status().groups.len();
        let locations = self.locations(within).await?;
        let immovable = self.with_values(&locations, within).await?;
        Ok(rebalance::plan(locations, &immovable, to, groups))
    }

    /// Returns the namespaces among `locations` that hold a value of a replicated type.
    async fn with_values(
        &self,
        locations: &[Location],
        within: Duration,
    ) -> Result<BTreeSet<ShardKey>, MoveError> {
        let (options, mut found) = (ReadOptions::local().within(within), BTreeSet::new());
        let Some(first) = locations.first() else { return Ok(found) };
        // Most programs register no replicated types. One query detects that, and saves a query per
        // namespace.
        if self.kv.types(&first.shard, options).await?.is_empty() {
            return Ok(found);
        }
        for Location { shard, .. } in locations {
            if self.kv.ask(shard, HAS_VALUES, &(), options).await? {
                found.insert(shard.clone());
            }
        }
        Ok(found)
    }

    /// Lists each namespace that has taken part in a move, with the role that each involved group
    /// has recorded for it, such as source or target.
    async fn roles(
        &self,
        within: Duration,
    ) -> Result<BTreeMap<ShardKey, Vec<(GroupId, Role)>>, MoveError> {
        // Requests need a namespace. This one is a placeholder, and is addressed to each group in
        // turn.
        let any = ShardKey::new(SYSTEM_ORG, "moves").expect("both names are valid");
        let (mover, status) = (self.mover(&any, within), self.kv.session().backend().status());
        let groups: Vec<_> = status.active_groups().map(|group| group.group).collect();
        let mut roles: BTreeMap<_, Vec<_>> = BTreeMap::new();
        // Skip the queries if there is only one group, since no namespace can have moved.
        for group in groups.into_iter().filter(|_| status.groups.len() > 1) {
            let mut after = None;
            loop {
                let (shard, options) = (any.in_group(group), ReadOptions::default().within(within));
                let listing: Listing =
                    match self.kv.ask(&shard, survey::PLACEMENTS, &(&after,), options).await {
                        // A node of release 0.1.5 lacks the query, so get the listing with a write.
                        Err(KvReadError::Refused(Refusal::UnknownKind { .. })) => {
                            mover.perform(group, &Action::List { after }).await?
                        }
                        listing => listing?,
                    };
                // Only a full page can have a successor, which starts after its last namespace.
                after = listing.get(LISTING_MAX - 1).map(|(last, _)| last.clone());
                for (shard, role) in listing {
                    roles.entry(shard).or_default().push((group, role));
                }
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(roles)
    }

    async fn names(&self, within: Duration) -> Result<Vec<ShardKey>, MoveError> {
        let options = OrgReadOptions::default().within(within);
        let (mut names, mut last_org) = (Vec::new(), None);
        loop {
            let batch = self.kv.namespaces_of_orgs(last_org.as_deref(), within).await?;
            if batch.is_empty() {
                return Ok(names);
            }
            for (org, mut page) in batch {
                loop {
                    names.extend(page.namespaces.into_iter().map(|namespace| namespace.shard));
                    let Some(after) = page.next else { break };
                    let options = options.clone();
                    page = self.kv.namespaces(&org, Some(&after), PAGE_KEYS_MAX, options).await?;
                }
                last_org = Some(org);
            }
        }
    }

    fn check_trust(&self) -> Result<(), MoveError> {
        let backend = self.kv.session().backend();
        // A Byzantine node can misreport its driver, but not what the client's genesis requires.
        let is_byzantine =
            || backend.status().members_may_lie() || !matches!(backend.signer(), Ok(None));
        if !self.trusts_node && is_byzantine() { Err(MoveError::Untrusted) } else { Ok(()) }
    }

    fn mover(&self, shard: &ShardKey, within: Duration) -> Mover<'_> {
        let mut shard = shard.clone();
        shard.clear_address();
        Mover { kv: &self.kv, shard, page_bytes: self.page_bytes, within }
    }
}
