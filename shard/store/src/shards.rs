//! Looks up, lists and reads the shards, that is, the namespaces, of a node's state machines.
//!
//! A *world* holds the shards of one consensus group. A namespace is in its *home* group unless it
//! has moved. A `ShardKey` can also have an *address*, which names a group explicitly.

pub(crate) mod survey;

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_replicator::{Backend, Frame, GroupId, LogTime, Position, ReadError, Route, ShardKey};

use crate::access::published::PolicyObserver;
use crate::access::wire::is_revocations_query;
use crate::access::{DefaultRules, Policy, Published, is_change, is_policy_query, operation_of};
use crate::cold::cooling::{Cooling, GroupCooling};
use crate::effort::{Accountant, SLOW_ROWS};
use crate::envelope;
use crate::envelope::refusal::Refusal;
use crate::extension::Awaited;
use crate::extension::extensions::Extensions;
use crate::group::occupancy::Occupancy;
use crate::group::state_limit::StateLimit;
use crate::group::world::{World, moving};
use crate::kv::{kind, past};
use crate::limits::PAGE_KEYS_MAX;
use crate::state::extension::TypesExtension;
use crate::state::panics::catching;
use crate::state::registry::Registry;
use crate::state::status::of_group;
use crate::state::{Codecs, Replicated, TypeStatus, limit_checks, reads, wire};
use crate::store::routing::placement::{Placement, Role};
use crate::store::routing::route::route;
use crate::store::scratch::status::ColdStatus;
use crate::store::shard::ShardView;

/// A read handle to the shards of a machine. Clones refer to the same shards.
///
/// Reads see this node's applied state, which may be stale. [`Kv`](crate::Kv) waits for a read
/// barrier first.
#[derive(Clone)]
pub struct Shards {
    /// One `World` per group. A restore replaces it atomically, so readers never see a partial
    /// checkpoint.
    worlds: Arc<RwLock<Vec<Arc<World>>>>,
    /// Unless a host sets it, all groups are home groups.
    home_groups: Arc<OnceLock<u32>>,
    extensions: Arc<Extensions>,
    pub(crate) types: Arc<TypesExtension>,
    cooling: Option<Arc<Cooling>>,
    pub(crate) policies: Arc<Published>,
    occupancy: Arc<Occupancy>,
    pub(crate) accountant: Arc<OnceLock<Box<dyn Accountant>>>,
}

impl Shards {
    pub(crate) fn new(
        extensions: Arc<Extensions>,
        types: Arc<TypesExtension>,
        cooling: Option<Arc<Cooling>>,
    ) -> Self {
        let (worlds, home_groups, policies, occupancy, accountant) = Default::default();
        Self { worlds, home_groups, extensions, types, cooling, policies, occupancy, accountant }
    }

    /// Returns the replicated types of this program.
    pub(crate) fn registry(&self) -> &Registry {
        &self.types.0
    }

    /// Calls `read` with a consistent view of one shard. Returns `None` if the shard was never
    /// changed.
    ///
    /// The shard's frames are blocked until `read` returns. A
    /// [cold](crate::ShardsBuilder::cold) shard is first loaded on the calling thread.
    ///
    /// # Errors
    ///
    /// [`ReadError::Faulted`] if the machine stopped in the middle of an operation, or a cold shard
    /// cannot be loaded. [`ReadError::Moving`] if the namespace has [moved](crate::moves), and this
    /// node has applied its departure from one group but not its arrival in the next.
    pub fn read<T>(
        &self,
        shard: &ShardKey,
        read: impl FnOnce(ShardView<'_>) -> T,
    ) -> Result<Option<T>, ReadError> {
        self.world_of(shard)?.read(shard, read)
    }

    /// Passes a query to the extension that owns its kind. The query and its reply use the same
    /// [envelope](crate::envelope) as operations.
    ///
    /// # Errors
    ///
    /// Same as [`Shards::read`].
    pub fn query(&self, shard: &ShardKey, query: &[u8]) -> Result<Bytes, ReadError> {
        self.answer(shard, query, false)
    }

    /// Answers an encoded query from this node's applied state, by passing it to the handler of its
    /// kind. A refusal of the query is encoded in the answer, and is no `Err`.
    ///
    /// `is_compared` says that the caller compares the answers of several nodes. Hash tables in the
    /// answer of a replicated type are then sorted, so that equal values give equal bytes.
    pub(crate) fn answer(
        &self,
        shard: &ShardKey,
        query: &[u8],
        is_compared: bool,
    ) -> Result<Bytes, ReadError> {
        // First, the queries about the node or a whole group, for which `shard` at most selects the
        // group.
        if is_revocations_query(query) {
            return Ok(self.policies.answer_revocations(query));
        }
        if is_policy_query(query) {
            let group = shard.address().unwrap_or_else(|| self.home(shard));
            return Ok(self.policies.answer(group, query));
        }
        // An administrator asks for the group's size, or for its moved namespaces.
        if survey::is_survey(query) {
            return Ok(self.answer_of_group(shard, |world| survey::answer(world, query)));
        }
        // A page of the namespaces that have a value of a replicated type.
        if let Ok((wire::NAMESPACES, body)) = envelope::open_op(query) {
            return Ok(self.answer_of_group(shard, |world| {
                let (name, after): (_, Option<ShardKey>) = envelope::decode_body(body)?;
                let name = self.registry().get(name)?.name;
                Ok(envelope::encode_answer(&world.types().namespaces(
                    name,
                    after.as_ref(),
                    wire::PAGE_MAX,
                )))
            }));
        }
        // The status of each replicated type.
        if query.starts_with(&envelope::header(wire::TYPES)) {
            let types = self.types_of(shard.address().unwrap_or_else(|| self.home(shard)));
            let encoded = wire::Encoding::Plain.encode(&types).expect("a status can be encoded");
            return Ok(envelope::encode_answer(&Bytes::from(encoded)));
        }
        // A page of the namespaces with effects, such as emails, that wait for their handler.
        if let Ok((wire::OUTBOXES, body)) = envelope::open_op(query) {
            let refused = |refusal| envelope::encode_refusal(&refusal);
            return Ok(self.outboxes(body).map_or_else(refused, |it| envelope::encode_answer(&it)));
        }
        // All other queries read the namespace itself, in the group that has it now.
        let world = self.world_of(shard)?;
        match envelope::open_op(query) {
            // A page of keys as it was at an earlier revision.
            Ok((kind::SCAN_AT, body)) => {
                let (scan, revision) = match envelope::decode_body(body) {
                    Ok(request) => request,
                    Err(refusal) => return Ok(envelope::encode_refusal(&refusal)),
                };
                let page = world.read_or_empty(shard, |view| past::page(view, &scan, revision))?;
                return Ok(envelope::encode_answer(&page));
            }
            // The services, such as locks or events, that have data in the namespace.
            Ok((kind::EXTENSIONS_OF_NAMESPACE, _)) => {
                // `peek` does not keep a namespace in memory that it loads from disk. It adds the
                // loaded bytes to a counter, which this query does not need.
                let names = world.peek(shard, &mut 0, |view| self.extensions.with_rows(view))?;
                return Ok(envelope::encode_answer(&names.unwrap_or_default()));
            }
            _ => {}
        }
        // `POSITIONED` wraps a read of a replicated value, and also asks for its log position.
        let is_positioned = query.starts_with(&envelope::header(wire::POSITIONED));
        let position = is_positioned.then(|| world.position()).transpose()?;
        // The rest goes to the application's replicated type, or to the service that owns the
        // query's kind. A panic in their code fails only this query.
        let run_query = |view: ShardView<'_>| {
            let (extension, kind, body) = self.extensions.of_op(query)?;
            let mut encoded = Vec::new();
            envelope::begin_answer(&mut encoded);
            let types = (self.registry(), world.types());
            let answered = catching(|| match reads::reads_value(query) {
                true => {
                    reads::answer(types, (kind, body), position, is_compared, view, &mut encoded)
                }
                false => extension.query(kind, body, view, &mut encoded),
            });
            answered.map_err(|panic| Refusal::failed_query(&panic.to_string()))??;
            Ok(Bytes::from(encoded))
        };
        let answer = world.read_or_empty(shard, run_query)?;
        Ok(answer.unwrap_or_else(|refusal| envelope::encode_refusal(&refusal)))
    }

    /// Answers a query about a whole consensus group, which `shard` only selects. That is the group
    /// set with `ShardKey::in_group`, or else the namespace's *home*: the group that its name
    /// hashes to.
    ///
    /// `answer` computes the encoded answer from the group's state. If it refuses, or the group
    /// does not exist, the result is the encoded refusal.
    fn answer_of_group(
        &self,
        shard: &ShardKey,
        answer: impl FnOnce(&World) -> Result<Bytes, Refusal>,
    ) -> Bytes {
        let group = shard.address().unwrap_or_else(|| self.home(shard));
        let worlds = self.worlds.read();
        let world = worlds.get(group.number() as usize);
        let world = world.ok_or_else(|| Refusal::malformed("its group does not exist"));
        world.and_then(|world| answer(world)).unwrap_or_else(|it| envelope::encode_refusal(&it))
    }

    /// Answers the query [`OUTBOXES`](wire::OUTBOXES): lists the next page of namespaces in which a
    /// replicated type has effects, such as emails, that wait for their handler.
    fn outboxes(&self, body: &[u8]) -> Result<Vec<ShardKey>, Refusal> {
        let (name, after): (_, Option<ShardKey>) = envelope::decode_body(body)?;
        let wanted = (self.registry().get(name)?.name, after.as_ref());
        let mut found = Vec::new();
        // After a restore, a group holds its effects back, because they may already have run.
        for (world, _) in self.worlds_with_hold().filter(|(_, is_held)| !is_held) {
            world.types().list_outboxes(wanted, PAGE_KEYS_MAX, &mut found);
        }
        found.sort_unstable();
        found.truncate(PAGE_KEYS_MAX);
        Ok(found)
    }

    /// Returns each group, and whether its effects are held.
    fn worlds_with_hold(&self) -> impl Iterator<Item = (Arc<World>, bool)> {
        let worlds = self.worlds();
        // A group that was added after a restore is in its first timeline, so it does not look
        // restored. Group 0 does, so its hold applies to all groups.
        let is_copy = worlds.first().is_some_and(|first| first.types().holds_effects());
        worlds.into_iter().map(move |world| {
            let is_held = is_copy || world.types().holds_effects();
            (world, is_held)
        })
    }

    fn read_value_in<T: Replicated, R>(
        &self,
        world: &World,
        shard: &ShardKey,
        read: impl FnOnce(&T) -> R,
    ) -> Result<R, ReadError> {
        let mut read = Some(read);
        let mut call = |value: &dyn Any| {
            let value = value.downcast_ref().expect("another type is registered under this name");
            read.take().expect("only one of the calls is made")(value)
        };
        let found = world.read(shard, |view| Some(call(view.state.values.get(T::NAME)?)))?;
        Ok(found.flatten().unwrap_or_else(|| match self.registry().get(T::NAME) {
            Ok(own) => call(&*own.create(world.types())),
            Err(_) => call(&T::default()),
        }))
    }

    /// Returns the status of each [replicated type](crate::state) in each group, as applied on this
    /// node.
    pub fn types(&self) -> Vec<TypeStatus> {
        let groups = (0..).zip(self.worlds()).map(|(number, _)| GroupId::new(number));
        groups.flat_map(|group| self.types_of(group)).collect()
    }

    /// Estimates the present log time of a namespace. `node` is the backend of this node.
    pub(crate) fn log_time(
        &self,
        shard: &ShardKey,
        node: &dyn Backend,
    ) -> Result<LogTime, ReadError> {
        let world = self.world_of(shard)?;
        let group = self.route(shard).and_then(owner).unwrap_or_else(|| self.home(shard));
        let reported = node.group_status(group).map(|it| it.log_time);
        let now = world.last_batch.now(reported.unwrap_or(LogTime::ZERO));
        Ok(world.placements.get(shard).map_or(now, |placement| placement.namespace_time(now)))
    }

    /// Returns the rows that a query waits for, or `None` if it is to be answered now.
    pub(crate) fn awaited(
        &self,
        shard: &ShardKey,
        query: &[u8],
    ) -> Result<Option<Awaited>, ReadError> {
        let Ok((extension, kind, body)) = self.extensions.of_op(query) else { return Ok(None) };
        self.read_or_empty(shard, |view| extension.awaited(kind, body, view))
    }

    /// Like [`read`](Self::read), but presents a shard that was never changed as an empty one.
    pub(crate) fn read_or_empty<T>(
        &self,
        shard: &ShardKey,
        read: impl Fn(ShardView<'_>) -> T,
    ) -> Result<T, ReadError> {
        self.world_of(shard)?.read_or_empty(shard, read)
    }

    /// Returns whether the machine that wrote to `world`, the home of `shard`, was dropped.
    pub(crate) fn is_closed(&self, shard: &ShardKey, world: &Arc<World>) -> bool {
        // A restore closes the waiters, too, but replaces the world first.
        world.waiters.is_closed() && self.is_world_of(shard, world)
    }

    /// Returns whether reads of `shard` still go to `world`.
    pub(crate) fn is_world_of(&self, shard: &ShardKey, world: &Arc<World>) -> bool {
        self.world_of(shard).is_ok_and(|current| Arc::ptr_eq(world, &current))
    }

    /// Returns up to `max` namespaces of `org` that follow `after`, in byte order.
    ///
    /// A namespace exists from its first change on. It remains after its last key is deleted,
    /// until it is [removed](crate::Kv::remove_namespace).
    pub fn namespaces(&self, org: &str, after: Option<&str>, max: usize) -> Vec<ShardKey> {
        let mut all: Vec<_> =
            self.worlds().iter().flat_map(|world| world.namespaces(org, after, max)).collect();
        all.sort_unstable();
        // Every group that a namespace has been in keeps its name.
        all.dedup();
        all.truncate(max);
        all
    }

    /// Returns up to `max` organisations that have a namespace and follow `after`, in byte order.
    pub fn orgs(&self, after: Option<&str>, max: usize) -> Vec<String> {
        let mut all: Vec<_> =
            self.worlds().iter().flat_map(|world| world.orgs(after, max)).collect();
        all.sort_unstable();
        all.dedup();
        all.truncate(max);
        all
    }

    /// Returns the number of namespaces.
    pub fn count(&self) -> usize {
        let at_home = |(number, world): (u32, Arc<World>)| {
            let visitors = world.placements.count(|shard| self.home(shard).number() != number);
            world.len().saturating_sub(visitors)
        };
        (0..).zip(self.worlds()).map(at_home).sum()
    }

    /// Returns whether this node knows of a [move](crate::moves) of the namespace. Until then, a
    /// read barrier for any namespace of the same home group covers it.
    pub fn has_moved(&self, shard: &ShardKey) -> bool {
        self.route(shard).is_some()
    }

    /// Returns the number of namespaces whose writes wait for a [move](crate::moves) on this node.
    pub fn moving_count(&self) -> usize {
        let names: BTreeSet<_> =
            self.worlds().iter().flat_map(|world| world.placements.in_transit()).collect();
        let routes = names.iter().filter_map(|shard| self.route(shard));
        routes.filter(|route| !matches!(route, Route::Settled(_))).count()
    }

    /// Returns the total bytes charged for all shards, as of the last batch.
    pub fn state_bytes(&self) -> u64 {
        self.worlds().iter().map(|world| world.bytes()).sum()
    }

    /// Returns the state size and limit of each group, as of its last batch on this node.
    pub fn state_limits(&self) -> Vec<StateLimit> {
        let limit = |(number, world): (u32, Arc<World>)| StateLimit {
            group: GroupId::new(number),
            bytes: world.bytes(),
            bytes_max: world.bytes_max(),
        };
        (0..).zip(self.worlds()).map(limit).collect()
    }

    /// Moves namespaces to the [scratch file](crate::ShardsBuilder::cold), if there is one.
    ///
    /// Call this at a fixed interval, on a thread that may block. It moves the namespaces that were
    /// not used in the last `idle_intervals` intervals, and then the least recently used ones
    /// until the rest is within the memory limit. A namespace that was written stays in memory
    /// until the next checkpoint has begun.
    ///
    /// # Errors
    ///
    /// A write to the file failed. The remaining namespaces stay in memory until the next call.
    pub fn cool(&self, idle_intervals: u32) -> io::Result<()> {
        let Some(cooling) = &self.cooling else { return Ok(()) };
        let worlds = self.worlds();
        cooling.sweep(worlds.iter().filter_map(|world| world.cooling.as_ref()), idle_intervals)
    }

    /// Returns the counters of cold namespaces, which are zero without a scratch file.
    pub fn cold_status(&self) -> ColdStatus {
        self.cooling.as_ref().map(|cooling| cooling.status()).unwrap_or_default()
    }

    /// Returns the cooling for a new `World`.
    pub(crate) fn group_cooling(&self) -> Option<GroupCooling> {
        self.cooling.as_ref().map(GroupCooling::new)
    }

    /// Returns whether any group has ever had an [access policy](crate::access). Until then, only
    /// the [default rules](Self::default_rules) apply. This costs one atomic load.
    #[inline]
    pub fn has_policy(&self) -> bool {
        self.policies.exists()
    }

    /// Sets the default rules, before the node serves clients. Only the first call counts.
    pub fn set_default_rules(&self, rules: DefaultRules) {
        self.policies.default_rules.get_or_init(|| rules);
    }

    /// Returns the access rules for groups whose policy has no rule. With `None`, those groups
    /// allow everything.
    #[inline]
    pub fn default_rules(&self) -> Option<&DefaultRules> {
        self.policies.default_rules.get()
    }

    /// Makes this node [expect a policy](Self::expects_policy) if `frame`, which it has stored but
    /// not applied, changes one.
    pub fn expect_policy_of(&self, frame: &Frame) {
        if is_change(operation_of(&frame.payload)) {
            self.policies.is_expected.store(true, Ordering::Release);
        }
    }

    /// Returns whether this node may have a policy in its log that it has not applied since its
    /// start. A server must then confirm its rules with a quorum, even if it knows of none.
    #[inline]
    pub fn expects_policy(&self) -> bool {
        self.policies.is_expected.load(Ordering::Acquire)
    }

    /// Records that all groups have caught up since the start.
    pub fn stop_expecting_policy(&self) {
        self.policies.is_expected.store(false, Ordering::Release);
    }

    /// Returns the access policy of the group of `shard`, as applied on this node.
    ///
    /// After a read barrier for `shard`, it is as fresh as that barrier guarantees.
    pub fn policy(&self, shard: &ShardKey) -> Arc<Policy> {
        if !self.has_policy() {
            return self.policies.of(GroupId::new(0));
        }
        // The address of a key is the client's choice, and must not select a policy.
        let home = self.policies.of(self.home(shard));
        let owner = self.route(shard).and_then(owner).map(|group| self.policies.of(group));
        owner.filter(|policy| policy.version() > home.version()).unwrap_or(home)
    }

    /// Returns the access policy of each group, as applied on this node. That of group 0 governs
    /// requests that concern the whole cluster.
    pub fn policies(&self) -> Vec<Arc<Policy>> {
        self.policies.all()
    }

    /// Adds the next group's `World` and returns its index.
    pub(crate) fn add(&self, world: Arc<World>) -> usize {
        let mut worlds = self.worlds.write();
        worlds.push(world);
        worlds.len() - 1
    }

    pub(crate) fn replace(&self, index: usize, world: Arc<World>) {
        self.worlds.write()[index] = world;
    }

    pub(crate) fn worlds(&self) -> Vec<Arc<World>> {
        self.worlds.read().clone()
    }

    pub(crate) fn set_home_groups(&self, groups: u32) {
        self.home_groups.get_or_init(|| groups);
    }

    /// Returns whether a host routes through these shards, as it does only if they have all groups.
    pub(crate) fn has_all_groups(&self) -> bool {
        self.home_groups.get().is_some()
    }

    pub(crate) fn home(&self, shard: &ShardKey) -> GroupId {
        self.home_among(&self.worlds.read(), shard)
    }

    #[inline]
    fn home_among(&self, worlds: &[Arc<World>], shard: &ShardKey) -> GroupId {
        let groups = u32::try_from(worlds.len()).expect("groups are counted in 32 bits");
        GroupId::of(shard, self.home_groups.get().map_or(groups, |home| groups.min(*home)))
    }

    /// Returns where a namespace is, or `None` if its home group knows of no move.
    pub(crate) fn route(&self, shard: &ShardKey) -> Option<Route> {
        let worlds = self.worlds.read();
        route_among(&worlds, self.home_among(&worlds, shard), shard)
    }

    /// Returns the roles of all groups that have a placement, by namespace.
    pub(crate) fn roles(&self) -> BTreeMap<ShardKey, Vec<(GroupId, Role)>> {
        let mut roles: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (group, world) in (0..).map(GroupId::new).zip(self.worlds()) {
            for (shard, role) in world.placements.list(None, usize::MAX) {
                roles.entry(shard).or_default().push((group, role));
            }
        }
        roles
    }

    pub(crate) fn placement(&self, group: GroupId, shard: &ShardKey) -> Option<Arc<Placement>> {
        let worlds = self.worlds.read();
        worlds.get(group.number() as usize)?.placements.get(shard)
    }

    /// Returns the group from which to read a namespace. The address of the key is ignored.
    pub(crate) fn world_of(&self, shard: &ShardKey) -> Result<Arc<World>, ReadError> {
        let worlds = self.worlds.read();
        let home = self.home_among(&worlds, shard);
        let group = route_among(&worlds, home, shard).map_or(Some(home), owner);
        Ok(Arc::clone(&worlds[group.ok_or_else(|| moving(shard))?.number() as usize]))
    }
}

#[inline]
fn route_among(worlds: &[Arc<World>], home: GroupId, shard: &ShardKey) -> Option<Route> {
    route(home, worlds.len(), |group| worlds.get(group.number() as usize)?.placements.role(shard))
}

/// Returns the group that has the current state, if this node knows it.
const fn owner(route: Route) -> Option<GroupId> {
    match route {
        Route::Settled(group) | Route::Moving { from: group, .. } => Some(group),
        Route::Behind(_) => None,
    }
}

/// The methods of [`Shards`] that only the other crates of quorate call.
pub trait ShardsInternals {
    /// Returns the set of namespaces that a slow batch or query has locked. An asynchronous reader
    /// waits on this set instead of blocking its thread on the lock.
    fn occupancy(&self) -> &Arc<Occupancy>;

    /// Returns whether a query touches so many rows that it should run on a separate thread.
    fn is_slow_query(&self, shard: &ShardKey, query: &[u8]) -> bool;

    /// Returns the node's accountant, which tracks for how long each client's slow operations have
    /// held up their consensus groups. The first call creates it.
    ///
    /// # Panics
    ///
    /// If the first call used another type than `T`.
    fn accountant<T: Accountant + Default>(&self) -> &T;

    /// Returns whether an operation only extends leases.
    fn is_renewal(&self, payload: &[u8]) -> bool;

    /// Calls `read` with the value of `T` in a namespace, or with the default if it has none.
    ///
    /// # Errors
    ///
    /// Same as [`Shards::read`].
    ///
    /// # Panics
    ///
    /// If another type is registered under the name of `T`.
    fn read_value<T: Replicated, R>(
        &self,
        shard: &ShardKey,
        read: impl FnOnce(&T) -> R,
    ) -> Result<R, ReadError>;

    /// Like [`read_value`](Self::read_value), but also returns the log position of the value. The
    /// caller must hold the `ReadGate`, a lock that keeps batches from being applied, so that the
    /// position and the value match.
    fn read_positioned<T: Replicated, R>(
        &self,
        shard: &ShardKey,
        read: impl FnOnce(&T) -> R,
    ) -> Result<(Position, R), ReadError>;

    /// Returns a message for each value that keeps this node from storing checkpoints.
    fn unstorable_values(&self) -> Vec<String>;

    /// Describes a size limit that the values of some group exceed.
    fn oversized_values(&self) -> Option<String>;

    /// Describes a part of a replicated type whose encoding can differ for equal values, such as a
    /// hash table that the encoder has not recognised.
    fn unstable_encoding(&self) -> Option<String>;

    /// Describes a namespace whose effects, the external work that its commands have asked for, are
    /// stuck or on hold after a restore.
    fn waiting_effects(&self) -> Option<String>;

    /// Returns whether these shards hold only the [guards](crate::Guards) of a database: its access
    /// rules, idempotency keys and version.
    fn guards_database(&self) -> bool;

    /// Returns whether `T` is the type that is registered under its name.
    fn is_registered<T: Replicated>(&self) -> bool;

    /// Returns the codecs of a registered type.
    fn codecs(&self, name: &str) -> Option<&Codecs>;

    /// Returns the status of each type in one group.
    fn types_of(&self, group: GroupId) -> Vec<TypeStatus>;

    /// Sets the only observer of the policies, before the node opens.
    fn observe_policies(&self, observer: Arc<dyn PolicyObserver>);
}

impl ShardsInternals for Shards {
    fn occupancy(&self) -> &Arc<Occupancy> {
        &self.occupancy
    }

    fn is_slow_query(&self, shard: &ShardKey, query: &[u8]) -> bool {
        let Ok((extension, kind, body)) = self.extensions.of_op(query) else { return false };
        // A service that cannot estimate the rows of its queries counts as fast.
        let Some(effort) = extension.effort() else { return false };
        let rows = self.read(shard, |view| effort.of_request(kind, body, view));
        rows.is_ok_and(|rows| rows >= Some(SLOW_ROWS))
    }

    fn accountant<T: Accountant + Default>(&self) -> &T {
        let accountant: &dyn Any = &**self.accountant.get_or_init(|| Box::<T>::default());
        accountant.downcast_ref().expect("a node has one accountant")
    }

    fn is_renewal(&self, payload: &[u8]) -> bool {
        self.extensions.is_renewal(operation_of(payload))
    }

    fn read_value<T: Replicated, R>(
        &self,
        shard: &ShardKey,
        read: impl FnOnce(&T) -> R,
    ) -> Result<R, ReadError> {
        self.read_value_in(&*self.world_of(shard)?, shard, read)
    }

    fn read_positioned<T: Replicated, R>(
        &self,
        shard: &ShardKey,
        read: impl FnOnce(&T) -> R,
    ) -> Result<(Position, R), ReadError> {
        let world = self.world_of(shard)?;
        Ok((world.position()?, self.read_value_in(&world, shard, read)?))
    }

    fn unstorable_values(&self) -> Vec<String> {
        let of_world = |world: &Arc<World>| world.types().unstorable().clone().into_values();
        self.worlds().iter().flat_map(of_world).map(|value| value.to_string()).collect()
    }

    fn oversized_values(&self) -> Option<String> {
        (0..).map(GroupId::new).zip(self.worlds()).find_map(|(group, world)| {
            // The free space below the group's limit on its state.
            let room = world.bytes_max().saturating_sub(world.bytes());
            limit_checks::oversized((group, world.types()), &self.policies.of(group), room)
        })
    }

    fn unstable_encoding(&self) -> Option<String> {
        self.worlds().iter().find_map(|world| world.types().unstable.get().cloned())
    }

    fn waiting_effects(&self) -> Option<String> {
        self.worlds_with_hold()
            .find_map(|(world, is_held)| limit_checks::waiting_effects(world.types(), is_held))
    }

    fn guards_database(&self) -> bool {
        self.extensions.database.is_some()
    }

    fn is_registered<T: Replicated>(&self) -> bool {
        self.registry().get(T::NAME).is_ok_and(|own| own.id == TypeId::of::<T>())
    }

    fn codecs(&self, name: &str) -> Option<&Codecs> {
        self.registry().get(name).ok().map(|own| &own.codecs)
    }

    fn types_of(&self, group: GroupId) -> Vec<TypeStatus> {
        let worlds = self.worlds.read();
        let of_world = |world: &Arc<World>| {
            of_group(group, world.types(), self.registry(), self.guards_database())
        };
        worlds.get(group.number() as usize).map(of_world).unwrap_or_default()
    }

    fn observe_policies(&self, observer: Arc<dyn PolicyObserver>) {
        self.policies.observer.get_or_init(|| observer);
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("namespaces", &self.count()).finish_non_exhaustive()
    }
}
