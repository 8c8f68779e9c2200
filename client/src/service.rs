//! The node's side: serves client requests.
//!
//! A *lane* is a long-lived stream from a client; its first request determines its use. The node's
//! *stage* is its phase of life, such as catching up or serving, and decides which requests it
//! *admits*. A *custom state machine* is the application's own, instead of the built-in store.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{
    Accepted, AdminError, Backend, BackupSourceError, Capabilities, Consistency, Cursor, GroupId,
    Handler, HandlerError, Health, NodeId, ReadError, Scope, Status,
};
use quorate_services::state::Queries;
use quorate_shard::access::DefaultRules;
use quorate_shard::kv::KvReadError;
use quorate_shard::{Shards, ShardsInternals as _};
use quorate_transport_quic::protocol::Protocol;
use quorate_transport_quic::{
    ClientName, Clients, Lane, LaneError, LaneReceiver, LaneSender, NetworkTransport,
};
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::account::{Accounts, Budget};
use crate::authorizer::{Authorizer, redact};
use crate::backup;
use crate::dispatch::{Call, Dispatcher, LaneEnd, next};
use crate::life_cycle::{LifeCycle, Stage};
use crate::operator::Operator;
use crate::problem_source::ProblemSource;
use crate::proofs::Proofs;
use crate::protocol::{self, Notice, Request, SubscriptionMessage, TIMEOUT_MAX};
use crate::status_schedule::StatusSchedule;

/// Maximum bytes of requests in flight across all clients. Further requests stay unread.
const REQUEST_BYTES_TOTAL: usize = 256 << 20;

/// How often the status is checked, and sent if it has changed.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// How often a subscriber gets its cursor while no frame in its scope is accepted.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Batches that a subscriber may be behind before the node waits for it.
const BATCHES_AHEAD: usize = 8;

/// How long a local read waits for a node that is catching up. A client moves on before that.
const LOCAL_READ_PATIENCE: Duration = Duration::from_secs(2);

/// How long a removed node keeps its lanes. It may still have to confirm its own removal.
const REMOVAL_GRACE: Duration = Duration::from_secs(2);

/// Serves clients on one node. Pass it to
/// [`NetworkTransport::serve_clients`].
///
/// A client has the rights that the access rules give to the name in its TLS certificate. If no
/// rules are stored, the node's [`DefaultRules`] apply. If the node has no default rules either,
/// every client has full access.
#[derive(Debug)]
pub struct Service {
    backend: Arc<dyn Backend>,
    /// `None` with a low-level state machine.
    shards: Option<Shards>,
    /// Enforces the default rules for a low-level state machine. An `Authorizer` needs a store, so
    /// this is an empty one that holds only those rules.
    guard: Option<Shards>,
    access_staleness_max: Duration,
    proofs: Arc<Proofs>,
    problems: Option<Arc<dyn ProblemSource>>,
    queries: Option<Arc<dyn Queries>>,
    /// The source of the members' addresses. The reference is weak because the transport owns this
    /// service.
    network: Option<Weak<NetworkTransport<dyn Protocol>>>,
    /// The remaining byte budget for requests in flight.
    capacity: OnceLock<Budget>,
    request_bytes_total: usize,
    /// Cached, because every new client asks for the capabilities, and reading them from the status
    /// takes time for each group.
    capabilities: OnceLock<Option<Capabilities>>,
    life: LifeCycle,
    operators: Vec<String>,
}

impl Service {
    /// Creates a service. `shards` must belong to the state machine of `backend`.
    pub fn new(backend: Arc<dyn Backend>, shards: &Shards) -> Self {
        Self { shards: Some(shards.clone()), ..Self::for_custom_machine(backend) }
    }

    /// Creates the service of a node with a custom state machine.
    ///
    /// The service refuses key-value, lock and event requests.
    pub fn for_custom_machine(backend: Arc<dyn Backend>) -> Self {
        Self {
            proofs: Arc::new(Proofs::new(Arc::clone(&backend))),
            problems: None,
            queries: None,
            network: None,
            life: LifeCycle::default(),
            operators: Vec::new(),
            backend,
            shards: None,
            guard: None,
            access_staleness_max: Authorizer::STALENESS_MAX,
            capacity: OnceLock::new(),
            capabilities: OnceLock::new(),
            request_bytes_total: REQUEST_BYTES_TOTAL,
        }
    }

    /// Enforces `rules` for a custom state machine, whose clients otherwise have full access.
    #[must_use]
    pub fn default_rules(mut self, rules: DefaultRules) -> Self {
        // The access checks read their rules from a store, so build an empty store to hold them.
        let (_, guard) = Shards::builder().build();
        guard.set_default_rules(rules);
        self.guard = Some(guard);
        self
    }

    /// Reports the problems that `source` finds to the clients that may monitor the node.
    #[must_use]
    pub fn problems(mut self, source: Arc<dyn ProblemSource>) -> Self {
        self.problems = Some(source);
        self
    }

    /// Accepts membership changes only from the clients with these
    /// [keys](quorate_transport_quic::CertificateInfo::key_id), regardless of the access rules. If
    /// the list is empty, the access rules decide.
    #[must_use]
    pub fn operators(mut self, key_ids: Vec<String>) -> Self {
        self.operators = key_ids;
        self
    }

    /// Answers the queries of a database.
    #[must_use]
    pub fn queries(mut self, queries: Option<Arc<dyn Queries>>) -> Self {
        self.queries = queries;
        self
    }

    /// Reports to clients the addresses at which `network` reaches the members.
    #[must_use]
    pub fn addresses(mut self, network: &Arc<NetworkTransport<dyn Protocol>>) -> Self {
        self.network = Some(Arc::downgrade(network));
        self
    }

    /// Serves only what the node's stage permits.
    #[must_use]
    pub fn life_cycle(mut self, life: LifeCycle) -> Self {
        self.life = life;
        self
    }

    /// Reads the requests on a new lane (client stream) until the node is ready to serve one, and
    /// returns that one. The node is not ready while it starts, for example. Returns `None` if the
    /// client ends the lane first.
    ///
    /// Until then, this answers or refuses each request itself, or holds it until the node serves.
    async fn first_call(
        &self,
        sender: &mut LaneSender,
        receiver: &mut LaneReceiver,
    ) -> Result<Option<Call>, LaneEnd> {
        while let Some(call) = next(receiver).await? {
            let answer = match call.request {
                // A client needs this to connect, so it waits for neither a stage nor capacity.
                Request::Capabilities => {
                    let stated =
                        self.capabilities.get_or_init(|| self.backend.status().capabilities);
                    protocol::answer(call.number, stated)
                }
                Request::HasOperators => protocol::answer(call.number, &!self.operators.is_empty()),
                // The usual case: the node serves at least reads (`false` means "not a write").
                _ if self.life.stage().admits(false) => return Ok(Some(call)),
                // The node does not serve yet, or no longer. A client may still watch its status.
                Request::Watch => return Ok(Some(call)),
                Request::ProtocolVersions | Request::MemberData | Request::Problems => {
                    // Answer with an empty list.
                    protocol::answer(call.number, &[(); 0])
                }
                // Wait for half the timeout at most, so that a refusal reaches the client in time.
                Request::ChangeMembers(_)
                | Request::Transfer { .. }
                | Request::Campaign { .. }
                | Request::Release { .. } => match self.admit(call.within / 2).await {
                    Ok(()) => return Ok(Some(call)),
                    Err(reason) => {
                        let reason = format!("{reason}; try again or ask another node");
                        protocol::answer(call.number, &Err::<(), _>(AdminError::Refused { reason }))
                    }
                },
                // A local read expects a quick answer, so it waits only briefly.
                Request::Get { options, .. }
                | Request::Scan { options, .. }
                | Request::Query { options, .. }
                    if options.consistency == Consistency::Local =>
                {
                    if self.admit(LOCAL_READ_PATIENCE.min(call.within / 2)).await.is_ok() {
                        return Ok(Some(call));
                    }
                    let Status { node, health, .. } = self.public_status();
                    let error = ReadError::Unreachable { problem: format!("{node} is {health}") };
                    protocol::answer(call.number, &Err::<(), _>(KvReadError::Read(error)))
                }
                // A client with `confirm_answers` waits until each node has answered or refused
                // this request, so refuse it explicitly.
                Request::MemberBatches { .. } => {
                    let Status { node, health, .. } = self.public_status();
                    let error = ReadError::Unreachable { problem: format!("{node} is {health}") };
                    protocol::answer(call.number, &Err::<(), _>(error))
                }
                // Unlike other calls, a client does not retry a backup on another node when the
                // status says that this one does not serve. So wait until it serves, or refuse.
                Request::BackupWithOrigin { within, .. } => {
                    let Err(reason) = self.admit(within.min(TIMEOUT_MAX)).await else {
                        return Ok(Some(call));
                    };
                    let node = self.backend.status().node;
                    let problem = format!("{node}: {reason}; try again or ask another node");
                    protocol::answer(call.number, &Err::<(), _>(BackupSourceError::new(problem)))
                }
                // Hold any other request. The client sees from the status that this node does not
                // serve, and repeats the call on another node.
                _ => {
                    return match self.admit(Duration::MAX).await {
                        Ok(()) => Ok(Some(call)),
                        Err(reason) => {
                            // Pause, because a client that knows no other node would reconnect at
                            // once.
                            tokio::time::sleep(STATUS_INTERVAL).await;
                            Err(LaneEnd::NotAdmitted { reason })
                        }
                    };
                }
            };
            sender.send(answer).await?;
        }
        Ok(None)
    }

    /// Returns the status that any client may see, for use while the node lacks current access
    /// rules.
    fn public_status(&self) -> Status {
        let mut status = self.backend.status();
        status.health = self.life.health(status.health);
        redact(status, false, self.backend.admin().metrics().groups.iter().any(|it| it.is_faulted))
    }

    async fn admit(&self, within: Duration) -> Result<(), &'static str> {
        let admitted = self.life.admit(false, within).await;
        // This lets the transport end the lane of a client that has turned out revoked.
        tokio::task::yield_now().await;
        admitted
    }

    /// Returns the members whose addresses are known, or none if this node is no member.
    fn member_addresses(&self) -> Vec<(NodeId, String)> {
        let network = self.network.as_ref().and_then(Weak::upgrade);
        // The status of the client's own view may hide the members.
        let first = self.backend.group_status(GroupId::new(0));
        let is_member = |node: &NodeId| {
            first.as_ref().is_some_and(|it| it.members.contains(node) || it.learners.contains(node))
        };
        let addresses = network
            .filter(|it| is_member(&it.node()) && !self.life.stage().has_ended())
            .map(|it| it.addresses());
        addresses.into_iter().flatten().filter(|(node, _)| is_member(node)).collect()
    }

    /// Limits the bytes of requests in flight across all clients. Further requests stay unread.
    ///
    /// The default is 256 MiB. A value below the maximum message size is raised to that size.
    #[must_use]
    pub fn request_bytes_total(mut self, bytes: usize) -> Self {
        self.request_bytes_total = bytes.max(MESSAGE_BYTES_MAX);
        self
    }

    /// Sets how stale the access rules may be that permit a read; see [`Authorizer::new`].
    #[must_use]
    pub fn access_staleness_max(mut self, staleness: Duration) -> Self {
        self.access_staleness_max = staleness;
        self
    }

    /// Asks a client that is too old to read this node's status to upgrade.
    ///
    /// The request is sent as the reason of `Health::Waiting`, because that is the only notice that
    /// an old client shows to its user.
    async fn refuse_old_client(&self, sender: &mut LaneSender) -> Result<(), LaneEnd> {
        let mut status = self.public_status();
        let reason = format!("this node runs quorate {}; upgrade the client", status.version);
        // An old client knows only the groups that the cluster was created with.
        status.groups.truncate(status.home_groups().len());
        (status.added_groups, status.health) = (0, Health::Waiting { reason });
        sender
            .send(protocol::answer(0, &Notice::Status(Box::new(status))))
            .await
            .map_err(LaneEnd::Lane)
    }

    /// Streams the node's events and status changes, after the notice `first`.
    async fn watch(
        &self,
        backend: &dyn Backend,
        mut first: Option<Notice>,
        sender: &mut LaneSender,
        receiver: &mut LaneReceiver,
    ) -> Result<(), LaneEnd> {
        let mut events = backend.admin().events();
        let mut ticks = tokio::time::interval(STATUS_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut stage = self.life.stage();
        let mut reported: Option<Status> = None;
        let (mut more, mut addresses) = (true, Vec::new());
        let mut schedule = StatusSchedule::new(Instant::now());
        loop {
            let mut messages = first.take().map_or_else(Vec::new, |it| protocol::answer(0, &it));
            tokio::select! {
                _ = ticks.tick() => schedule.tick(Instant::now(), self.backend.health()),
                () = self.life.until(move |now| *now != stage) => schedule.changed(),
                Some(()) = OptionFuture::from(schedule.wake_at().map(sleep_until)) => {}
                event = events.next(), if more => match event.inspect(|_| schedule.changed()) {
                    Some(_) if !stage.admits(false) => {}
                    Some(event) => messages.extend(protocol::answer(0, &Notice::Event(event))),
                    // The status reports that the node is closing.
                    None => more = false,
                },
                // The client sends nothing more on this lane, and only closes it.
                ended = receiver.next() => return ended.map(drop).map_err(LaneEnd::Lane),
            }
            stage = self.life.stage();
            if !schedule.is_due(Instant::now()) {
                if !messages.is_empty() {
                    sender.send(messages).await?;
                }
                continue;
            }
            let mut status =
                if stage.admits(false) { backend.status() } else { self.public_status() };
            schedule.fetched(Instant::now(), &status);
            status.health = self.life.health(status.health);
            if reported.as_ref().map(Status::timeline) != Some(status.timeline()) {
                let notice = Notice::Timeline(status.timeline().unwrap_or_default());
                messages.extend(protocol::answer(0, &notice));
            }
            let now = self.member_addresses();
            if now != addresses {
                messages.extend(protocol::answer(0, &Notice::Addresses(now.clone())));
                (addresses, reported) = (now, None);
            }
            if reported.as_ref() != Some(&status) {
                let notice = Notice::Status(Box::new(status.clone()));
                messages.extend(protocol::answer(0, &notice));
                reported = Some(status);
            }
            if !messages.is_empty() {
                sender.send(messages).await?;
            }
        }
    }
}

#[async_trait]
impl Clients for Service {
    async fn serve(&self, client: &ClientName, lane: Lane) {
        let removed = async {
            self.life.until(Stage::has_ended).await;
            tokio::time::sleep(REMOVAL_GRACE).await;
        };
        tokio::select! {
            biased;
            () = self.serve_lane(client, lane) => {}
            () = removed, if !self.life.stage().has_ended() => {}
        }
    }
}

impl Service {
    /// Serves one lane until it ends, with the rights of `client`. The first request decides
    /// whether the lane carries status notices, a subscription, a backup or calls.
    async fn serve_lane(&self, client: &ClientName, lane: Lane) {
        let authorize = |shards| {
            let (backend, staleness) = (Arc::clone(&self.backend), self.access_staleness_max);
            Authorizer::new(backend, shards, client.as_str(), staleness)
        };
        // An authorizer enforces the access rules. Those of the built-in store are in `shards`.
        let authorizer = self.shards.as_ref().map(authorize);
        // A custom state machine has no stored rules, only the node's default rules, which are in
        // `guard`. A client whom those rules name as an administrator gets no authorizer. An
        // authorizer adds the client's name to each payload, and an administrator's payloads must
        // reach the state machine unchanged.
        let is_restricted = |guard: &&Shards| {
            guard.default_rules().is_some_and(|rules| !rules.is_administrator(client.as_str()))
        };
        let restricted = self.guard.as_ref().filter(is_restricted).map(authorize);
        let backend: Arc<dyn Backend> = match authorizer.as_ref().or(restricted.as_ref()) {
            Some(authorizer) => Arc::clone(&authorizer.backend) as _,
            None => Arc::clone(&self.backend),
        };
        // Determines whether this client may change the members.
        let operator = Operator::of(&lane, &self.operators, &self.backend);
        let (mut sender, mut receiver) = lane.split();
        let served = match self.first_call(&mut sender, &mut receiver).await {
            // `Watch` asks for status notices. It reuses the fields for the call number and the
            // timeout as feature flags. A client that does not set both is too old.
            Ok(Some(Call {
                number: protocol::WITH_ADDED_GROUPS,
                request: Request::Watch,
                within: protocol::WITH_NEW_NOTICES,
                ..
            })) => {
                let is_custom = self.shards.as_ref().is_none_or(Shards::guards_database);
                let first = is_custom.then_some(Notice::CustomMachine);
                self.watch(operator.view(&*backend), first, &mut sender, &mut receiver).await
            }
            Ok(Some(Call { request: Request::Watch, .. })) => {
                self.refuse_old_client(&mut sender).await
            }
            Ok(Some(Call { number, request: Request::Subscribe { scope, from }, .. })) => {
                let frames = FrameSender::new(number, sender, Wanted::Frames);
                subscribe(&*backend, scope, from, frames, &mut receiver).await
            }
            Ok(Some(Call {
                number,
                request: Request::SubscribeWithReplies { scope, from },
                ..
            })) => {
                let frames = FrameSender::new(number, sender, Wanted::WithReplies);
                subscribe(&*backend, scope, from, frames, &mut receiver).await
            }
            Ok(Some(Call {
                number,
                request: Request::SubscribeWithoutVoids { scope, from },
                ..
            })) => {
                let frames = FrameSender::new(number, sender, Wanted::WithoutVoids);
                subscribe(&*backend, scope, from, frames, &mut receiver).await
            }
            Ok(Some(Call { request: Request::BackupWithOrigin { request, within }, .. })) => {
                backup::serve(&*backend, request, within, &mut sender).await
            }
            Ok(Some(call)) => {
                // All lanes share one memory budget for requests. The first lane creates it.
                let tally = self.shards.as_ref().map(|it| &it.accountant::<Accounts>().tally);
                let capacity =
                    self.capacity.get_or_init(|| Budget::common(self.request_bytes_total, tally));
                let (proofs, capacity) = (Arc::clone(&self.proofs), capacity.clone());
                let dispatcher = Dispatcher::new(
                    backend,
                    authorizer,
                    proofs,
                    capacity,
                    self.problems.clone(),
                    // A client that the default rules restrict may not query the database.
                    self.queries.clone().filter(|_| restricted.is_none()),
                    (self.life.clone(), operator),
                );
                dispatcher.serve(call, &mut sender, &mut receiver).await
            }
            Ok(None) => Ok(()),
            Err(ended) => Err(ended),
        };
        if let Err(ended) = served {
            tracing::debug!(%client, "a lane has ended: {ended}");
        }
    }
}

/// Streams accepted frames until the lane or the subscription ends.
async fn subscribe(
    backend: &dyn Backend,
    scope: Scope,
    from: Cursor,
    frames: Arc<FrameSender>,
    receiver: &mut LaneReceiver,
) -> Result<(), LaneEnd> {
    // Hold the lock so that no frame is sent before the answer.
    let mut held = frames.sender.lock().await;
    let begun = backend.subscribe(scope, from, Arc::clone(&frames) as _).await;
    let (answer, subscription) = match begun {
        // Always a concrete position, even for "now", so that another node can resume from it.
        Ok(subscription) => (Ok(subscription.cursor()), Some(subscription)),
        Err(error) => (Err(error), None),
    };
    held.send(protocol::answer(frames.number, &answer)).await?;
    drop(held);
    let Some(subscription) = subscription else { return Ok(()) };
    let mut reported = subscription.cursor();
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            end = subscription.ended() => {
                return frames.send(&SubscriptionMessage::End(end)).await.map_err(LaneEnd::Lane);
            }
            () = frames.broken.notified() => return Ok(()),
            message = receiver.next() => match message? {
                None => return Ok(()),
                Some(message) => match protocol::read_request(message)? {
                    (_, _, Request::Taken)
                        if frames.ahead.available_permits() < BATCHES_AHEAD =>
                    {
                        frames.ahead.add_permits(1);
                    }
                    _ => return Err(LaneEnd::UnexpectedRequest),
                },
            },
            _ = ticks.tick() => {
                let cursor = subscription.cursor();
                if cursor != reported {
                    let progress = SubscriptionMessage::Progress(cursor.clone());
                    frames.send(&progress).await?;
                    reported = cursor;
                }
            }
        }
    }
}

/// Sends accepted frames on a lane, and waits for a lagging subscriber.
#[derive(Debug)]
struct FrameSender {
    number: u64,
    sender: Mutex<LaneSender>,
    ahead: Semaphore,
    /// Reports that a batch could not be sent.
    broken: Notify,
    wanted: Wanted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Frames,
    WithReplies,
    WithoutVoids,
}

impl FrameSender {
    fn new(number: u64, sender: LaneSender, wanted: Wanted) -> Arc<Self> {
        let (sender, ahead) = (Mutex::new(sender), Semaphore::new(BATCHES_AHEAD));
        Arc::new(Self { number, sender, ahead, broken: Notify::new(), wanted })
    }

    /// Sends a batch when the subscriber has capacity for it.
    async fn send_batch(&self, batch: SubscriptionMessage) -> Result<(), HandlerError> {
        let capacity = self.ahead.acquire().await.expect("the semaphore is never closed");
        capacity.forget();
        if self.send(&batch).await.is_err() {
            // A client that has left is no failure to log. The lane's task cancels this call.
            self.broken.notify_one();
            return std::future::pending().await;
        }
        Ok(())
    }

    async fn send(&self, what: &impl serde::Serialize) -> Result<(), LaneError> {
        self.sender.lock().await.send(protocol::answer(self.number, what)).await
    }
}

#[async_trait]
impl Handler for FrameSender {
    /// Sends a batch of a subscription to the client, with the state machine's reply to each frame
    /// if `replies` has them.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        let message = match replies {
            // An empty batch only advances the cursor, which the lane's task reports to the client.
            _ if batch.is_empty() => return Ok(()),
            Some(replies) => {
                let replied = batch.iter().cloned().zip(replies.iter().cloned());
                SubscriptionMessage::Replied(replied.collect())
            }
            None => SubscriptionMessage::Batch(batch.to_vec()),
        };
        self.send_batch(message).await
    }

    fn wants_replies(&self) -> bool {
        self.wanted == Wanted::WithReplies
    }

    fn needs_void_marks(&self) -> bool {
        self.wanted == Wanted::WithoutVoids
    }
}
