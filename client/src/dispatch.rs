//! Executes the calls that arrive on a lane, and sends their answers.
//!
//! The lane's task reads all requests that have arrived, starts them together, and sends all ready
//! answers in one write. Linearizable gets that arrive together share one read barrier. Proposals
//! that arrive together go to the backend as one [list](crate::proposal_list).
//!
//! A *lane* is a long-lived stream from a client. A call is *admitted* once it has reserved its
//! *capacity*: memory from the node's budgets. A *job* is a future that answers one or more calls.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_replicator::support::own_disk::Answer;
use quorate_replicator::{Backend, Consistency, Decision, Frame, GroupId, ProposeError, ShardKey};
use quorate_services::state::Queries;
use quorate_shard::answer_query;
use quorate_shard::kv::{ReadOptions, Reads as _};
use quorate_transport_quic::{LaneError, LaneReceiver, LaneSender};
use tokio::task::coop::has_budget_remaining;
use tokio::time::error::Elapsed;

use crate::account::{Budget, Holder, Share};
use crate::authorizer::{AuthorizedReads, Authorizer, Barrier};
use crate::life_cycle::LifeCycle;
use crate::long_polls::{self, LongPolls};
use crate::operator::Operator;
use crate::problem_source::ProblemSource;
use crate::proofs::{self, Proofs};
use crate::proposal_list::{Answered, Capacity, ProposalList, weight};
use crate::protocol::{self, Answers, Malformed, Request};
use crate::{custom_machine, samples};

/// Maximum calls in flight on one lane. Further requests stay unread.
const LANE_CALLS_MAX: usize = 4096;

/// Bytes of answers after which a write is sent before more are encoded.
const WRITE_BYTES: usize = 1 << 20;

/// How much longer than its timeout a proposal waits for a node that is resuming.
const HOLD_MARGIN: Duration = Duration::from_secs(1);

/// How much longer than its timeout a call waits for capacity. Its lane then ends.
const CAPACITY_MARGIN: Duration = Duration::from_secs(10);

/// Executes the calls of one lane. It has no handle that could bypass the rights of its client.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    /// The backend that executes the calls. If `client` is set, this is its backend, which enforces
    /// the access rules.
    backend: Arc<dyn Backend>,
    /// `None` with a low-level state machine, which has neither namespaces nor access rules.
    client: Option<Authorizer>,
    proofs: Arc<Proofs>,
    /// The remaining byte budget for the requests in flight of all clients.
    capacity: Budget,
    problems: Option<Arc<dyn ProblemSource>>,
    /// `None` unless the state machine has a database.
    queries: Option<Arc<dyn Queries>>,
    life: LifeCycle,
    operator: Operator,
}

/// Why the node has stopped serving a *lane*, which is a long-lived stream from a client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaneEnd {
    #[error(transparent)]
    Lane(#[from] LaneError),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The node serves no calls in its current phase of life, for example after its removal.
    #[error("{reason}")]
    NotAdmitted { reason: &'static str },
    /// The memory budgets for requests stayed exhausted for too long.
    #[error("a call has waited for capacity beyond its deadline")]
    NoCapacity,
    #[error("the client does not read its answers")]
    Evicted,
    /// A backup timed out because the client stopped reading it.
    #[error(transparent)]
    Stalled(#[from] Elapsed),
    #[error("unexpected request on a subscription lane")]
    UnexpectedRequest,
}

/// A request that was read from a lane.
pub(crate) struct Call {
    pub(crate) number: u64,
    pub(crate) request: Request,
    pub(crate) within: Duration,
    /// The size of the message.
    bytes: u32,
}

impl Call {
    const fn weight(&self) -> usize {
        weight(1, self.bytes as usize)
    }
}

/// Receives the next request on a lane.
pub(crate) async fn next(receiver: &mut LaneReceiver) -> Result<Option<Call>, LaneEnd> {
    let Some(message) = receiver.next().await? else { return Ok(None) };
    let bytes = u32::try_from(message.len()).expect("message sizes fit in u32");
    let (number, within, request) = protocol::read_request(message)?;
    Ok(Some(Call { number, request, within, bytes }))
}

/// A linearizable get that needs only a read barrier.
struct Get {
    number: u64,
    shard: ShardKey,
    key: Bytes,
    _capacity: Capacity,
}

/// The gets whose barrier has not begun, by group and timeout.
type OpenGets = BTreeMap<(GroupId, Duration), Vec<Get>>;

/// Work that runs concurrently with other work of its lane.
type Job<'a> = BoxFuture<'a, Finished<'a>>;

/// The result of a [`Job`].
enum Finished<'a> {
    Proposed(u64, Result<Decision, ProposeError>),
    Listed(Answered<'a>),
    Barrier(&'a AuthorizedReads, Vec<Get>, Barrier),
    /// The answers of gets that could not share their barrier after all.
    Separate(Vec<Vec<Bytes>>),
    Encoded(Vec<Bytes>),
}

impl Finished<'_> {
    /// Returns the number of calls that this answers.
    const fn calls(&self) -> usize {
        match self {
            Self::Barrier(_, gets, _) => gets.len(),
            Self::Separate(answers) => answers.len(),
            Self::Listed(listed) => listed.answers.len(),
            Self::Proposed(..) | Self::Encoded(_) => 1,
        }
    }
}

impl Dispatcher {
    pub(crate) fn new(
        backend: Arc<dyn Backend>,
        client: Option<Authorizer>,
        proofs: Arc<Proofs>,
        capacity: Budget,
        problems: Option<Arc<dyn ProblemSource>>,
        queries: Option<Arc<dyn Queries>>,
        (life, operator): (LifeCycle, Operator),
    ) -> Self {
        Self { backend, client, proofs, capacity, problems, queries, life, operator }
    }

    /// Runs calls concurrently, and answers them in completion order.
    ///
    /// `first` is the call that has already been read from the lane. Returns once the client has
    /// stopped sending and all calls are answered.
    pub(crate) async fn serve(
        &self,
        first: Call,
        sender: &mut LaneSender,
        receiver: &mut LaneReceiver,
    ) -> Result<(), LaneEnd> {
        // Remembers which signed batch headers this lane has sent, so that each is sent only once.
        let reported = proofs::Lane::default();
        let polls = self.client.as_ref().map(|client| LongPolls::new(&client.reads));
        let mut running = FuturesUnordered::new();
        let (mut gets, mut list) = (OpenGets::new(), ProposalList::default());
        let mut answers = Answers::default();
        // The last request read, while it waits for capacity. Admitted calls keep running, and free
        // capacity.
        let mut waiting = Some(Box::pin(self.admit(first)));
        // The count includes `first`.
        let mut unanswered = 1;
        let mut open = true;
        while open || unanswered > 0 {
            // Reading comes first, so that the requests of one packet start together.
            let (call, capacity) = tokio::select! {
                biased;
                Some(admitted) = OptionFuture::from(waiting.as_mut()) => {
                    waiting = None;
                    admitted.ok_or(LaneEnd::NoCapacity)?
                }
                call = next(receiver),
                    if open && waiting.is_none() && unanswered < LANE_CALLS_MAX =>
                {
                    let Some(call) = call? else {
                        open = false;
                        continue;
                    };
                    unanswered += 1;
                    // Start the collected proposals if their list is full, or has another timeout.
                    if !list.accepts(call.within) {
                        running.extend(self.propose(&mut list));
                    }
                    let Some(call) = self.enlist(call, &mut list) else { continue };
                    // Start the collected proposals before this call, so that proposals keep their
                    // order.
                    running.extend(self.propose(&mut list));
                    let Some(capacity) = self.try_admit(&call) else {
                        waiting = Some(Box::pin(self.admit(call)));
                        continue;
                    };
                    (call, capacity)
                }
                // No further request is ready, so start the collected proposals and gets.
                Some(client) = ready(&self.client), if !gets.is_empty() || !list.frames.is_empty() => {
                    running.extend(self.propose(&mut list));
                    // A get that is read later needs a later barrier.
                    while let Some(((_, within), gets)) = gets.pop_first() {
                        running.push(Self::barrier(&client.reads, gets, within).boxed());
                    }
                    continue;
                }
                // Collect the answers of all jobs that have finished, and send them together.
                Some(finished) = running.next(), if !running.is_empty() => {
                    let mut next: Option<Finished<'_>> = Some(finished);
                    while let Some(mut finished) = next {
                        unanswered -= finished.calls();
                        // A list answers its calls in parts, so queue the wait for the next part.
                        if let Finished::Listed(listed) = &mut finished {
                            let rest = listed.rest.take();
                            running.extend(rest.map(|it| it.next().map(Finished::Listed).boxed()));
                        }
                        self.answer(finished, &mut answers, sender).await?;
                        // Once tokio's cooperative budget is used up, polling the remaining calls
                        // would make no progress.
                        let more = has_budget_remaining().then(|| running.next().now_or_never());
                        next = more.flatten().flatten();
                    }
                    self.send(sender, answers.take()).await?;
                    continue;
                }
            };
            // Start the admitted call. A get that shares a barrier joins `gets` and has no job.
            if let Some(job) = self.plan(call, capacity, &mut gets, &reported, polls.as_ref()) {
                running.push(job);
            }
        }
        Ok(())
    }

    /// Adds a `Request::Propose` to `list`, which collects proposals so that they reach the backend
    /// in one call. Returns any other call, and a proposal that would have to wait. The caller must
    /// then start that call separately.
    fn enlist(&self, call: Call, list: &mut ProposalList) -> Option<Call> {
        match (call.request, &self.client) {
            // Only the built-in store uses lists; a node with a database has `queries`. The node
            // must take writes now (`admits(true)`). The call must also fit into the memory budget
            // of all clients, and into that of this client.
            (Request::Propose(frame), Some(client))
                if self.queries.is_none()
                    && self.life.stage().admits(true)
                    && list.try_cover(
                        call.bytes as usize,
                        &self.capacity,
                        &client.account().requests,
                    ) =>
            {
                list.push((call.number, call.bytes as usize), frame, call.within);
                None
            }
            (request, _) => Some(Call { request, ..call }),
        }
    }

    /// Empties `list`, and returns the job for its proposals, or `None` if it had none.
    fn propose(&self, list: &mut ProposalList) -> Option<Job<'_>> {
        let (mut list, client) = (std::mem::take(list), self.client.as_ref()?);
        if list.frames.len() > 1 {
            return Some(list.propose(&*client.backend).map(Finished::Listed).boxed());
        }
        // A single proposal does not need the bookkeeping of a list.
        let (frame, (number, _)) = (list.frames.pop()?, list.calls.all[0]);
        Some(Self::propose_one(client, (number, list.within), frame, list.calls.capacity))
    }

    /// Returns the job that proposes `frame` for the call `number`, with the timeout `within`. The
    /// job holds the call's reserved memory, `capacity`, until the decision.
    fn propose_one(
        client: &Authorizer,
        (number, within): (u64, Duration),
        frame: Frame,
        capacity: Capacity,
    ) -> Job<'_> {
        let answer = move |decision| {
            drop(capacity);
            Finished::Proposed(number, decision)
        };
        client.backend.submit(frame, within).map(answer).boxed()
    }

    fn try_admit(&self, call: &Call) -> Option<Capacity> {
        let share = match &self.client {
            Some(client) => client.account().requests.try_take(call.weight())?,
            None => Share::default(),
        };
        Some((self.capacity.try_take(call.bytes as usize)?, share))
    }

    /// Waits for capacity for a call.
    async fn admit(&self, call: Call) -> Option<(Call, Capacity)> {
        let within = call.within.saturating_add(CAPACITY_MARGIN);
        let share = match &self.client {
            Some(client) => client.account().requests.take(call.weight(), within).await?,
            None => Share::default(),
        };
        let common = self.capacity.take(call.bytes as usize, within).await?;
        Some((call, (common, share)))
    }

    /// Sends answers. The lane's calls stand still meanwhile, and keep their shares.
    async fn send(&self, sender: &mut LaneSender, answers: Vec<Bytes>) -> Result<(), LaneEnd> {
        let evicted = async {
            let holder = Holder::default();
            let _common = self.capacity.transfers.begin(&holder);
            let _own = self.client.as_ref().map(|it| it.account().of_requests.begin(&holder));
            holder.evicted().await;
        };
        tokio::select! {
            biased;
            sent = sender.send(answers) => Ok(sent?),
            () = evicted => Err(LaneEnd::Evicted),
        }
    }

    /// Returns the job for a call, or adds the call to `gets`.
    fn plan<'a>(
        &'a self,
        Call { number, request, within, .. }: Call,
        capacity: Capacity,
        gets: &mut OpenGets,
        lane: &'a proofs::Lane,
        polls: Option<&'a LongPolls<'_>>,
    ) -> Option<Job<'a>> {
        let request = match self.queries.as_ref().and(self.client.as_ref()) {
            Some(_) if custom_machine::reads_namespaces(&request) => {
                let refusal =
                    protocol::answer(number, &Err::<(), _>(custom_machine::refused_read()));
                return Some(ready(Finished::Encoded(refusal)).boxed());
            }
            Some(_) => custom_machine::unmarked(request),
            None => request,
        };
        if !self.life.stage().admits(true) && request.is_proposal() {
            let held = async move {
                let began = tokio::time::Instant::now();
                // The client times out first, and reports a timeout as at any node without a
                // quorum.
                if self.life.admit(true, within.saturating_add(HOLD_MARGIN)).await.is_err() {
                    return protocol::answer(
                        number,
                        &Err::<(), _>(ProposeError::Closed { submitted: false }),
                    );
                }
                // This lets the transport end the lane of a client that has turned out revoked.
                tokio::task::yield_now().await;
                self.call(
                    number,
                    within.saturating_sub(began.elapsed()),
                    request,
                    Some(capacity),
                    lane,
                )
                .await
            };
            return Some(held.map(Finished::Encoded).boxed());
        }
        match (request, self.client.as_ref().zip(polls)) {
            (Request::Propose(frame), Some((client, _))) => {
                Some(Self::propose_one(client, (number, within), frame, capacity))
            }
            (Request::Get { shard, key, options }, Some((client, _)))
                if options.consistency == Consistency::Linearizable
                    && options.at_least == 0
                    && client.reads.needs_only_barrier(&shard) =>
            {
                let gets = gets.entry((self.backend.group(&shard), within)).or_default();
                gets.push(Get { number, shard, key, _capacity: capacity });
                None
            }
            // A long poll releases its capacity, which other calls could otherwise wait for.
            (Request::Query { shard, question, options }, Some((_, polls)))
                if long_polls::is_poll(&question) =>
            {
                let answer = polls.answer(number, shard, &question, options.within(within));
                let encoded = answer.map(move |it| protocol::answer(number, &it));
                Some(encoded.map(Finished::Encoded).boxed())
            }
            (Request::Samples { read, time }, client) => {
                let encoded = Box::pin(self.sample(number, (time, within), *read, capacity, lane));
                let encoded = match client {
                    Some((client, _)) => client.account().by_turns(encoded).boxed(),
                    None => encoded,
                };
                Some(encoded.map(Finished::Encoded).boxed())
            }
            // Proposals keep their order.
            (read, Some((client, _))) if !read.is_proposal() => {
                let encoded = Box::pin(self.call(number, within, read, Some(capacity), lane));
                Some(client.account().by_turns(encoded).map(Finished::Encoded).boxed())
            }
            (other, _) => {
                let encoded = self.call(number, within, other, Some(capacity), lane);
                Some(encoded.map(Finished::Encoded).boxed())
            }
        }
    }

    /// Runs one barrier for gets of the same group.
    async fn barrier<'a>(
        reads: &'a AuthorizedReads,
        gets: Vec<Get>,
        within: Duration,
    ) -> Finished<'a> {
        let barrier = reads.barrier(&gets[0].shard, within).await;
        if gets.iter().all(|get| reads.needs_only_barrier(&get.shard)) {
            return Finished::Barrier(reads, gets, barrier);
        }
        // After the shared barrier, the namespace has turned out to be moved or busy with slow
        // work, so each get runs separately.
        let options = ReadOptions::default().within(within);
        let separately = gets.into_iter().map(|get| async move {
            protocol::answer(get.number, &reads.get(&get.shard, &get.key, options).await)
        });
        Finished::Separate(join_all(separately).await)
    }

    /// Appends the answers of a finished job to the buffer `answers`. Sends the buffer whenever it
    /// has enough for a full write; the caller sends the rest.
    async fn answer(
        &self,
        finished: Finished<'_>,
        answers: &mut Answers,
        sender: &mut LaneSender,
    ) -> Result<(), LaneEnd> {
        match finished {
            Finished::Proposed(number, decision) => answers.push(number, &decision),
            Finished::Listed(listed) => {
                for (number, decision) in listed.answers {
                    answers.push(number, &decision);
                    if let Some(write) = full_write(answers) {
                        self.send(sender, write).await?;
                    }
                }
            }
            // These gets could not share a read barrier after all, and ran one by one.
            Finished::Separate(separate) => answers.extend(separate.concat()),
            Finished::Encoded(messages) => answers.extend(messages),
            // The shared read barrier has ended, so each get can read its key now.
            Finished::Barrier(reads, gets, barrier) => {
                for get in gets {
                    answers.push(get.number, &reads.get_after(&barrier, &get.shard, &get.key));
                    if let Some(write) = full_write(answers) {
                        self.send(sender, write).await?;
                    }
                }
            }
        }
        match full_write(answers) {
            Some(write) => self.send(sender, write).await,
            None => Ok(()),
        }
    }

    /// Repeats a read for `time`, and returns the messages with its [samples].
    async fn sample(
        &self,
        number: u64,
        (time, within): (Duration, Duration),
        read: Request,
        _capacity: Capacity,
        lane: &proofs::Lane,
    ) -> Vec<Bytes> {
        let Some(read) = samples::repeatable(read) else {
            let reason = "only a read can be sampled".into();
            return protocol::answer(number, &Err::<(), _>(ProposeError::Invalid { reason }));
        };
        let read =
            || self.call(number, within, read.clone(), None, lane).map(|it| protocol::body(&it));
        protocol::answer(number, &samples::take(time.min(within / 2), read).await)
    }

    /// Executes one call, and returns the messages of its answer.
    ///
    /// `number` identifies the call on its lane, and `within` is its timeout. `_capacity` keeps the
    /// call's memory reserved until it returns. `lane` knows which *heights* the client already
    /// has: the signed batch headers to which the proofs of accepted frames refer.
    async fn call(
        &self,
        number: u64,
        within: Duration,
        request: Request,
        _capacity: Option<Capacity>,
        lane: &proofs::Lane,
    ) -> Vec<Bytes> {
        let Self { backend, client, proofs, .. } = self;
        // A node without an authorizer (`client`) runs a custom state machine. Refuse a proposal
        // that is meant for the other kind of state machine.
        let request = match custom_machine::admit(request, client.is_none()) {
            Ok(request) => request,
            Err(refusal) => return protocol::answer(number, &Err::<(), _>(refusal)),
        };
        match request {
            Request::Propose(frame) => {
                protocol::answer(number, &backend.propose(frame, within).await)
            }
            Request::ProposeMany(frames) => {
                protocol::answer(number, &backend.propose_many(frames, within).await)
            }
            Request::ProposeProven(frame) => {
                let mut answer = backend.propose(frame, within).await;
                // Attach a proof to the decision if it is an accept. An error gives an empty slice.
                let accepted = answer.as_mut().map(std::slice::from_mut).unwrap_or_default();
                let batches = proofs.add(accepted).await;
                // No await from here on: a height must be sent before other answers that need it.
                let mut messages = lane.unsent_heights(&batches);
                messages.extend(protocol::answer(number, &answer));
                messages
            }
            Request::ProposeManyProven(frames) => {
                let mut answer = backend.propose_many(frames, within).await;
                let accepted = answer.as_mut().map(Vec::as_mut_slice).unwrap_or_default();
                let batches = proofs.add(accepted).await;
                let mut messages = lane.unsent_heights(&batches);
                messages.extend(protocol::answer(number, &answer));
                messages
            }
            Request::Decision { shard, id } => {
                protocol::answer(number, &backend.decision(&shard, id, within).await)
            }
            Request::Barrier { shard, level } => {
                protocol::answer(number, &backend.read_barrier(&shard, level, within).await)
            }
            Request::Get { .. }
            | Request::Scan { .. }
            | Request::Changes { .. }
            | Request::Query { .. }
            | Request::DatabaseQuery { .. }
            | Request::Orgs { .. }
            | Request::Namespaces { .. }
            | Request::ScanOrg { .. } => self.read_state(number, within, request).await,
            Request::MemberBatches { .. }
            | Request::ChangeMembers(_)
            | Request::Transfer { .. }
            | Request::CompareState { .. }
            | Request::HistoryId
            | Request::Campaign { .. }
            | Request::Release { .. } => self.administer(number, within, request).await,
            Request::HasOperators
            | Request::ProtocolVersions
            | Request::MemberData
            | Request::Problems
            | Request::Capabilities => self.report(number, &request),
            Request::Watch
            | Request::Subscribe { .. }
            | Request::SubscribeWithReplies { .. }
            | Request::SubscribeWithoutVoids { .. }
            | Request::Taken
            | Request::BackupWithOrigin { .. }
            | Request::Samples { .. }
            | Request::ForCustomMachine(_) => {
                let reason = "this lane accepts only calls; open another lane".into();
                protocol::answer(number, &Err::<(), _>(ProposeError::Invalid { reason }))
            }
        }
    }

    /// Executes a read of the replicated state, with the rights of the client.
    ///
    /// Returns the encoded answer to the call `number`, whose timeout is `within`. A node with a
    /// custom state machine has no `client`, and refuses all reads except database queries.
    async fn read_state(&self, number: u64, within: Duration, request: Request) -> Vec<Bytes> {
        let client = &self.client;
        let reads = || {
            client.as_ref().map(|client| &*client.reads).ok_or_else(custom_machine::refused_read)
        };
        let size = |max: u64| usize::try_from(max).unwrap_or(usize::MAX);
        match request {
            Request::Get { shard, key, options } => {
                let got = async { reads()?.get(&shard, &key, options.within(within)).await };
                protocol::answer(number, &got.await)
            }
            Request::Scan { shard, scan, options } => {
                let page = async { reads()?.scan(&shard, &scan, options.within(within)).await };
                protocol::answer(number, &page.await)
            }
            Request::Changes { shard, from, prefix, max, options } => {
                let options = options.within(within);
                let changes =
                    async { reads()?.changes(&shard, from, &prefix, size(max), options).await };
                protocol::answer(number, &changes.await)
            }
            Request::Query { shard, question, options } => {
                let options = options.within(within);
                let answer = async { answer_query(reads()?, &shard, question, options).await };
                protocol::answer(number, &answer.await)
            }
            Request::DatabaseQuery { shard, query, options } => {
                let options = options.within(within);
                let answer = match (&self.queries, client) {
                    (Some(queries), Some(client)) => {
                        client.ask_database(&**queries, (&shard, query), options).await
                    }
                    (Some(queries), None) => queries.ask(&shard, query, options).await,
                    (None, _) => Ok(Answer::Invalid("this node has no database".into())),
                };
                protocol::answer(number, &answer)
            }
            Request::Orgs { after, max, options } => {
                let options = options.within(within);
                let orgs = async { reads()?.orgs(after.as_deref(), size(max), options).await };
                protocol::answer(number, &orgs.await)
            }
            Request::Namespaces { org, after, max, options } => {
                let options = options.within(within);
                let page =
                    async { reads()?.namespaces(&org, after.as_deref(), size(max), options).await };
                protocol::answer(number, &page.await)
            }
            Request::ScanOrg { org, scan, options } => {
                let options = options.within(within);
                let page = async { reads()?.scan_org(&org, &scan, options).await };
                protocol::answer(number, &page.await)
            }
            _ => unreachable!("`call` passes only reads of the state"),
        }
    }

    /// Executes an admin request with the timeout `within`, and returns the encoded answer to the
    /// call `number`.
    async fn administer(&self, number: u64, within: Duration, request: Request) -> Vec<Bytes> {
        let backend = &self.backend;
        match request {
            Request::MemberBatches { group, after } => {
                protocol::answer(number, &backend.admin().member_batches(group, after).await)
            }
            Request::ChangeMembers(change) => protocol::answer(
                number,
                &self.operator.change_members(&**backend, change, within).await,
            ),
            Request::Transfer { group, to } => {
                protocol::answer(number, &backend.admin().transfer(group, to, within).await)
            }
            Request::CompareState { group } => {
                // Time out before the client does, so that it gets the error that names the silent
                // members.
                protocol::answer(
                    number,
                    &backend.admin().compare_state(group, within.mul_f32(0.9)).await,
                )
            }
            Request::HistoryId => {
                protocol::answer(number, &backend.admin().history_id(within).await)
            }
            Request::Campaign { group } => {
                protocol::answer(number, &backend.admin().campaign(group, within).await)
            }
            Request::Release { cursor } => {
                protocol::answer(number, &backend.admin().release(&cursor, within).await)
            }
            _ => unreachable!("`call` passes only admin requests"),
        }
    }

    /// Returns the encoded answer to the call `number`, which asks a question about this node.
    fn report(&self, number: u64, request: &Request) -> Vec<Bytes> {
        let Self { backend, client, .. } = self;
        match request {
            // Asks whether only listed operators may change the members.
            Request::HasOperators => protocol::answer(number, &self.operator.is_required()),
            Request::ProtocolVersions => {
                let groups = backend.status().groups;
                let versions: Vec<_> = groups.iter().map(|group| group.protocol).collect();
                protocol::answer(number, &versions)
            }
            Request::MemberData => {
                let groups = backend.status().groups.into_iter();
                let data: Vec<Vec<_>> =
                    groups.map(|group| group.member_data.into_iter().collect()).collect();
                protocol::answer(number, &data)
            }
            Request::Problems => {
                // A client without the right to monitor gets an empty list.
                let may_monitor =
                    client.as_ref().is_none_or(|client| client.check_monitor().is_ok());
                let source = self.problems.as_deref().filter(|_| may_monitor);
                protocol::answer(number, &source.map(ProblemSource::problems).unwrap_or_default())
            }
            Request::Capabilities => protocol::answer(number, &backend.status().capabilities),
            _ => unreachable!("`call` passes only questions about the node"),
        }
    }
}

/// Takes the answers if they fill one write. An answer uses memory only once it is encoded, so
/// further ones wait until this write is sent.
fn full_write(answers: &mut Answers) -> Option<Vec<Bytes>> {
    (answers.bytes() >= WRITE_BYTES).then(|| answers.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_gathered_up_to_the_write_limit() {
        let gathered = |bytes: usize| {
            let mut answers = Answers::default();
            let write = (0..20).find_map(|_| {
                answers.extend(vec![vec![0; bytes].into()]);
                full_write(&mut answers)
            });
            (write.map(|write| write.len()), answers.take().len())
        };
        assert_eq!(gathered(WRITE_BYTES), (Some(1), 0));
        assert_eq!(gathered(WRITE_BYTES / 4), (Some(4), 0));
        assert_eq!(gathered(1), (None, 20));
    }
}
