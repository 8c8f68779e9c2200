//! The `Backend` implementation that calls remote nodes.
//!
//! Every call allocates and copies its future. Rare or slow steps are boxed to keep that small.
//!
//! A *link* is the connection to one node. `trust` verifies the nodes' proofs, if the cluster has
//! signing validators. `validators` is set if the client also sends each call to all of them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{
    Admin, AdminError, Backend, BackupRequest, BackupSource, BackupSourceError, Capabilities,
    CloseError, Consistency, Cursor, DecidedBatch, Decision, ErrorKind, Event, EventStream, Frame,
    FrameId, FrameRole, GroupId, Handler, Health, HistoryId, MemberChange, NodeId, Pinned,
    Position, ProposeError, ReadError, Reply, Scope, ShardKey, Signer, Status, SubscribeError,
    Subscription, Tolerance,
};
use quorate_shard::Outcome;
use serde::de::DeserializeOwned;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{field, trace_span};

use crate::call::Unanswered;
use crate::confirm::{Merge, Validators};
use crate::link::Link;
use crate::links::{ConnectionState, Links, NoLink};
use crate::proof_error::{ChangesError, InvalidProof};
use crate::protocol::{self, Malformed, REQUEST_BYTES_MAX, ReadFailure, Request};
use crate::refusals::{Confirmer, NeverApplied};
use crate::transport::Network;
use crate::trust::{Decisions, Trust, VerifyError};
use crate::{backup, subscribe};

/// Delay before a retry after a transient error.
const PAUSE: Duration = Duration::from_millis(20);

/// A forwarded proposal that has waited this long in vain makes the client try another node.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time that a session waits before it first retries a proposal. It is long enough for
/// an election.
const FIRST_TRY_MIN: Duration = Duration::from_secs(2);

/// How long the client waits for a leader with a full disk to hand over leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for fetching the membership changes, which are few and small.
const MEMBER_BATCHES_TIMEOUT: Duration = Duration::from_secs(5);

/// A [`Backend`] that calls a remote node, and fails over when that node is lost.
#[derive(Debug)]
pub(crate) struct Remote {
    network: Arc<Network>,
    links: Arc<Links>,
    /// The number of home groups.
    groups: u32,
    /// Verifies the proofs of accepted frames. If `None`, nodes are trusted.
    trust: Option<Arc<Trust>>,
    /// Whether proposals are marked as meant for a [custom state machine](crate::custom_machine).
    marks_proposals: bool,
    confirmer: Confirmer,
    /// Answers all proposals and reads, if the client confirms answers.
    validators: Option<Arc<Validators>>,
    /// The last node that had changes which the connected one lacked. A watch needs it for many
    /// pages in a row.
    longer_history: Mutex<Option<Arc<Link>>>,
    /// A task that runs until the client is closed, unless its runtime ends before.
    runtime_probe: JoinHandle<()>,
}

/// Why no node answered a call.
enum CallError {
    /// The call timed out. A node may have read the request.
    Deadline,
    /// The call timed out before any node was connected.
    Unreachable(String),
    TooLarge(usize),
    Closed,
}

/// An answer, and the link on which it arrived.
type Asked<T> = Result<(T, Arc<Link>), CallError>;

impl CallError {
    fn into_read_error(self) -> ReadError {
        match self {
            Self::Deadline => ReadError::Timeout,
            Self::Unreachable(problem) => ReadError::Unreachable { problem },
            Self::TooLarge(size) => protocol::too_large_read(size),
            Self::Closed => ReadError::Closed,
        }
    }
}

/// Why no node has proved the validator changes that the setting `known_changes` lists.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KnownChangesError {
    /// The client has reached no node.
    #[error(transparent)]
    NoLink(#[from] NoLink),
    /// The last node that the client asked has failed to prove the changes.
    #[error(transparent)]
    Unproved(#[from] ChangesError),
}

/// The state of a call across its attempts.
struct Call {
    within: Duration,
    deadline: Instant,
    /// A node may have read an attempt whose answer was lost.
    may_have_been_read: bool,
    /// Nodes that gave an accept without a proof, or a refusal that others did not confirm.
    unproven: BTreeSet<NodeId>,
    /// Nodes on which the group has stopped or halted.
    faulted: BTreeSet<NodeId>,
}

impl Call {
    fn new(within: Duration) -> Self {
        let now = Instant::now();
        // A timeout that overflows the clock becomes one day.
        let day = Duration::from_secs(24 * 60 * 60);
        let deadline = now.checked_add(within).unwrap_or(now + day);
        Self {
            within,
            deadline,
            may_have_been_read: false,
            unproven: BTreeSet::new(),
            faulted: BTreeSet::new(),
        }
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn is_over(&self) -> bool {
        self.left().is_zero()
    }
}

impl Remote {
    pub(crate) fn new(
        network: Arc<Network>,
        links: Arc<Links>,
        groups: u32,
        trust: Option<Arc<Trust>>,
        validators: Option<Arc<Validators>>,
        marks_proposals: bool,
    ) -> Self {
        let confirmer = Confirmer::new(Arc::clone(&links));
        let probed = Arc::clone(&links);
        let runtime_probe = tokio::spawn(async move { probed.closed().await });
        let longer_history = Mutex::default();
        Self {
            network,
            links,
            groups,
            trust,
            marks_proposals,
            confirmer,
            validators,
            longer_history,
            runtime_probe,
        }
    }

    fn marked(&self, proposal: Request) -> Request {
        if self.marks_proposals { Request::ForCustomMachine(Box::new(proposal)) } else { proposal }
    }

    /// Returns the problem if the tasks that keep the client connected have ended.
    fn runtime_problem(&self) -> Option<String> {
        let problem = "the tokio runtime in which the client was connected has shut down; connect \
                       it in a runtime that outlives it";
        (self.runtime_probe.is_finished() && !self.links.is_closed()).then(|| problem.into())
    }

    pub(crate) fn links(&self) -> &Arc<Links> {
        &self.links
    }

    pub(crate) fn longer_history(&self) -> MutexGuard<'_, Option<Arc<Link>>> {
        self.longer_history.lock()
    }

    /// Finds a node that can prove the validator changes in the setting `known_changes`. This
    /// ensures that a node cannot hide those changes, and pass off former validators as current.
    ///
    /// # Errors
    ///
    /// Returns the last node's error if no node can.
    pub(crate) async fn find_known_changes(
        &self,
        within: Duration,
    ) -> Result<(), KnownChangesError> {
        let Some(trust) = &self.trust else { return Ok(()) };
        // The links to all validators may have fetched the changes already.
        if self.validators.is_some() && trust.has_known_changes() {
            return Ok(());
        }
        let deadline = Instant::now() + within;
        let mut asked = BTreeSet::new();
        loop {
            let link = self.links.current(deadline).await?;
            match trust.knows_changes(&link, within).await {
                Ok(()) => return Ok(()),
                // Give up when a node fails for the second time, or at the deadline.
                Err(problem) if !asked.insert(link.node) || Instant::now() >= deadline => {
                    return Err(problem.into());
                }
                // The node may be malicious, or lagging, so move to another one.
                Err(_) => self.links.leave(&link).await,
            }
        }
    }

    /// Sends a request until a node answers with a `T`, or until the deadline.
    ///
    /// Only the decoding happens here, because this method is compiled once per answer type.
    async fn ask<T: DeserializeOwned>(&self, call: &mut Call, request: &Request) -> Asked<T> {
        loop {
            let (body, link) = self.send(call, request).await?;
            match protocol::decode(&body) {
                Ok(answer) => return Ok((answer, link)),
                Err(malformed) => self.discard_answer(call, &link, &malformed).await,
            }
        }
    }

    /// Sends a request to the connected node, and fails over until the deadline.
    async fn send(&self, call: &mut Call, request: &Request) -> Asked<Bytes> {
        let mut linked = self.links.linked();
        loop {
            let link = match linked.take() {
                Some(link) => link,
                None => Box::pin(self.wait_for_link(call)).await?,
            };
            match link.lane_for(request).ask(request, call.deadline).await {
                Ok(body) => return Ok((body, link)),
                Err(Unanswered::TooLarge(size)) => return Err(CallError::TooLarge(size)),
                Err(Unanswered::Deadline) => {
                    Box::pin(self.leave_forwarder(call, request, &link)).await;
                    return Err(CallError::Deadline);
                }
                Err(Unanswered::Lost) => call.may_have_been_read = true,
                Err(Unanswered::NotSent) => {}
            }
            if self.links.is_closed() {
                return Err(CallError::Closed);
            }
            // Wait until the link is marked as lost, so that the retry does not use it.
            Box::pin(link.lost()).await;
        }
    }

    /// After a timeout, leaves a node that has forwarded `request`, if the client knows others. A
    /// node that hears its leader, but cannot reach it, reports that it is ready.
    async fn leave_forwarder(&self, call: &Call, request: &Request, link: &Arc<Link>) {
        let Some(shard) = request.proposed_to() else { return };
        if call.within >= FORWARD_TIMEOUT
            && link.leader(self.group(shard)).is_some_and(|leader| leader != link.node)
            && self.links.others(link.node).next().is_some()
        {
            self.links.leave(link).await;
        }
    }

    async fn wait_for_link(&self, call: &Call) -> Result<Arc<Link>, CallError> {
        let link = match self.runtime_problem() {
            Some(problem) => Err(NoLink::Unreachable(problem)),
            None => self.links.current(call.deadline).await,
        };
        link.map_err(|no_link| match no_link {
            NoLink::Closed => CallError::Closed,
            NoLink::Unreachable(_) if call.may_have_been_read => CallError::Deadline,
            NoLink::Unreachable(problem) => CallError::Unreachable(problem),
        })
    }

    async fn discard_answer(&self, call: &mut Call, link: &Arc<Link>, malformed: &Malformed) {
        tracing::warn!(node = %link.node, "cannot decode the answer: {malformed}");
        call.may_have_been_read = true;
        self.fail_over(call, link).await;
    }

    /// Notes a fault of the group on a node. Returns whether most voters have now reported one.
    fn is_hopeless(&self, call: &mut Call, link: &Link) -> bool {
        call.faulted.insert(link.node);
        // A Byzantine validator could report false members, so most of the known nodes must agree,
        // too.
        let status = link.status();
        let voters = status.groups.first().map_or(&[][..], |group| &group.members);
        2 * voters.iter().filter(|voter| call.faulted.contains(voter)).count() > voters.len()
            && (self.trust.is_none() || 2 * call.faulted.len() > self.links.nodes().count())
    }

    /// Abandons a link, and waits before the next attempt.
    async fn fail_over(&self, call: &Call, link: &Arc<Link>) {
        Box::pin(self.links.leave(link)).await;
        self.pause(call).await;
    }

    /// Verifies a node's accepts, if a genesis is configured. Returns whether all were proved.
    ///
    /// An unproved accept becomes a timeout: it may be older than the node's log.
    async fn verify(
        &self,
        call: &Call,
        request: &Request,
        decisions: &mut [Decision],
        link: &Link,
    ) -> Result<bool, Box<InvalidProof>> {
        let Some(trust) = &self.trust else { return Ok(true) };
        let frames = request.proven_frames();
        if frames.len() != decisions.len() {
            let (expected, found) = (frames.len(), decisions.len());
            return Err(Box::new(InvalidProof::OtherCount { expected, found }));
        }
        let mut is_whole = true;
        for (frame, decision) in frames.iter().zip(decisions) {
            let Decision::Accept(commit) = decision else { continue };
            let verified = match commit.proof.take() {
                Some(path) => {
                    Box::pin(trust.verify(frame, commit, &path.to_bytes(), link, call.left())).await
                }
                None => Err(VerifyError::Unproved),
            };
            match verified {
                Ok(()) => {}
                Err(VerifyError::Invalid(problem)) => return Err(problem),
                Err(VerifyError::Unproved) => {
                    *decision = Decision::Timeout;
                    is_whole = false;
                }
            }
        }
        Ok(is_whole)
    }

    /// Returns whether a node's answer has no final refusal, or one that the client may believe.
    async fn is_credible<T: DeserializeOwned + Decisions>(
        &self,
        call: &Call,
        request: &Request,
        answer: &mut Result<T, ProposeError>,
        link: &Link,
    ) -> bool {
        let Some(trust) = &self.trust else { return true };
        let Some(refusal) = NeverApplied::of(answer) else { return true };
        let groups: BTreeSet<_> =
            request.proven_frames().iter().map(|frame| self.group(&frame.shard)).collect();
        let given = (link.node, &refusal);
        Box::pin(self.confirmer.confirms::<T>((trust, &groups), request, given, call.deadline))
            .await
    }

    /// Asks each node that has not yet failed to prove its answer. If one gives a proof, the client
    /// abandons the link `main`.
    ///
    /// The main link soon returns to the leader, so it can miss some nodes if others are slow.
    async fn ask_the_rest<T: DeserializeOwned + Decisions>(
        &self,
        call: &Call,
        request: &Request,
        main: &Arc<Link>,
    ) -> Option<T> {
        let open = |node| tokio::time::timeout_at(call.deadline, self.links.open_secondary(node));
        for node in self.links.nodes() {
            if !call.unproven.contains(&node)
                && !call.is_over()
                && let Ok(Ok(link)) = open(node).await
                && let Ok(body) = link.calls.ask(request, call.deadline).await
                && let Ok(mut answer) = protocol::decode(&body)
                && self.is_credible::<T>(call, request, &mut answer, &link).await
                && let Ok(mut decided) = answer
                && let Ok(true) = self.verify(call, request, decided.decisions(), &link).await
            {
                call.unproven.iter().for_each(|node| self.links.distrust(*node));
                self.links.leave(main).await;
                return Some(decided);
            }
        }
        None
    }

    async fn pause(&self, call: &Call) {
        Box::pin(tokio::time::sleep(PAUSE.min(call.left()))).await;
    }

    /// Proposes until there is a decision, a definite refusal, or a timeout.
    async fn submit<T: DeserializeOwned + Decisions>(
        &self,
        request: &Request,
        within: Duration,
        unknown: impl Fn() -> T,
    ) -> Result<T, ProposeError> {
        let mut call = Call::new(within);
        if let Some(validators) = &self.validators {
            return Box::pin(validators.propose(request, call.deadline, unknown())).await;
        }
        let first = match self.ask::<Result<T, _>>(&mut call, request).await {
            Ok((Ok(decided), _)) if self.trust.is_none() && !decided.has_timeout() => {
                return Ok(decided);
            }
            asked => asked,
        };
        Box::pin(self.verify_or_retry(call, request, first, unknown)).await
    }

    /// Continues [`submit`](Self::submit) after an error, a timeout, or an answer to prove.
    async fn verify_or_retry<T: DeserializeOwned + Decisions>(
        &self,
        mut call: Call,
        request: &Request,
        first: Asked<Result<T, ProposeError>>,
        unknown: impl Fn() -> T,
    ) -> Result<T, ProposeError> {
        let mut first = Some(first);
        loop {
            let mut asked = match first.take() {
                Some(asked) => asked,
                None => self.ask(&mut call, request).await,
            };
            if let Ok((answer, link)) = &mut asked
                && !self.is_credible(&call, request, answer, link).await
            {
                tracing::warn!(node = %link.node, "other nodes do not confirm a refusal");
                call.may_have_been_read = true;
                if !call.unproven.insert(link.node) || call.is_over() {
                    let proven = Box::pin(self.ask_the_rest(&call, request, link)).await;
                    return Ok(proven.unwrap_or_else(unknown));
                }
                self.fail_over(&call, link).await;
                continue;
            }
            let (error, link) = match asked {
                Ok((Ok(mut decided), link)) => {
                    if decided.has_timeout() {
                        self.leave_forwarder(&call, request, &link).await;
                    }
                    let verified = self.verify(&call, request, decided.decisions(), &link).await;
                    // The node may have proposed the frames, regardless of its answer.
                    call.may_have_been_read = true;
                    match verified {
                        Ok(true) => {
                            // Avoid the nodes that could not prove what this one proved.
                            call.unproven.iter().for_each(|node| self.links.distrust(*node));
                            return Ok(decided);
                        }
                        Ok(false) if !call.unproven.insert(link.node) => {
                            let proven = Box::pin(self.ask_the_rest(&call, request, &link)).await;
                            return Ok(proven.unwrap_or(decided));
                        }
                        Ok(false) if call.is_over() => return Ok(decided),
                        Ok(false) => {}
                        Err(problem) => {
                            tracing::warn!(node = %link.node, "cannot verify an accept: {problem}");
                            if call.is_over() {
                                return Ok(unknown());
                            }
                            if !link.is_lost() {
                                self.links.distrust(link.node);
                            }
                        }
                    }
                    self.fail_over(&call, &link).await;
                    continue;
                }
                Ok((Err(error), link)) => (error, link),
                Err(CallError::Deadline) => return Ok(unknown()),
                Err(CallError::Unreachable(problem)) => {
                    return Err(ProposeError::Unreachable { problem });
                }
                Err(CallError::TooLarge(size)) => return Err(protocol::too_large(size)),
                Err(CallError::Closed) => {
                    return Err(ProposeError::Closed { submitted: call.may_have_been_read });
                }
            };
            call.may_have_been_read |= error.may_commit();
            if error == ProposeError::StorageFull
                && Box::pin(self.links.moves_from(&link, call.left().min(HANDOVER_TIMEOUT))).await
            {
                continue;
            }
            match error {
                ProposeError::Faulted { cause, .. } if self.is_hopeless(&mut call, &link) => {
                    return Err(ProposeError::Faulted {
                        cause,
                        submitted: call.may_have_been_read,
                    });
                }
                // This node is unusable, but another one may work.
                ProposeError::Closed { .. } | ProposeError::Faulted { .. } if !call.is_over() => {
                    Box::pin(self.links.leave(&link)).await;
                }
                // The client is about to move to the leader. A lost attempt may still be decided.
                ProposeError::NotLeader { .. } if !call.is_over() => {}
                _ if !call.may_have_been_read => return Err(error),
                // An earlier attempt may have succeeded despite this refusal.
                _ if !call.is_over()
                    && matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Full) => {}
                _ => return Ok(unknown()),
            }
            self.pause(&call).await;
        }
    }

    /// Retries a read until it is answered or times out.
    pub(crate) fn read<T: DeserializeOwned, E: From<ReadError> + ReadFailure>(
        &self,
        request: Request,
        within: Duration,
    ) -> impl Future<Output = Result<T, E>> {
        self.read_merged(request, within, |_, _| None)
    }

    /// If the client confirms answers, waits for the end of a long poll, and returns `true`.
    pub(crate) async fn awaited_by_all(&self, poll: &Request, within: Duration) -> bool {
        let Some(validators) = &self.validators else { return false };
        Box::pin(validators.await_poll(poll, Call::new(within).deadline)).await;
        true
    }

    /// Like [`read`](Self::read), for an answer that may differ between honest nodes.
    pub(crate) async fn read_merged<T: DeserializeOwned, E: From<ReadError> + ReadFailure>(
        &self,
        request: Request,
        within: Duration,
        merge: Merge<T>,
    ) -> Result<T, E> {
        let mut call = Call::new(within);
        if let Some(validators) = &self.validators {
            return Box::pin(validators.read(&request, call.deadline, merge)).await;
        }
        loop {
            match self.ask::<Result<T, E>>(&mut call, &request).await {
                Ok((Err(error), link)) => match error.of_node() {
                    Some(ReadError::Faulted { .. }) if self.is_hopeless(&mut call, &link) => {
                        return Err(error);
                    }
                    // Another node may succeed.
                    Some(ReadError::Closed | ReadError::Faulted { .. }) if !call.is_over() => {
                        self.fail_over(&call, &link).await
                    }
                    _ => return Err(error),
                },
                Ok((answer, _)) => return answer,
                Err(error) => return Err(error.into_read_error().into()),
            }
        }
    }

    /// Describes a timeout: the node that did not answer, and its state.
    fn no_answer(&self) -> String {
        match self.links.status() {
            (
                Some(Status { node, health: Health::Waiting { reason }, .. }),
                ConnectionState::Linked(_),
            ) => {
                format!("no answer in time from {node}, which is waiting: {reason}")
            }
            (_, ConnectionState::Linked(link)) => format!("no answer in time from {}", link.node),
            (_, ConnectionState::Connecting(problem)) => format!("no answer in time; {problem}"),
            (_, ConnectionState::Closed) => "the client was closed".into(),
        }
    }

    /// Sends an admin request. A refusal is not retried.
    async fn administrate(&self, request: Request, within: Duration) -> Result<(), AdminError> {
        let mut call = Call::new(within);
        let unfinished = |reason: &str| AdminError::Unfinished { reason: reason.into() };
        match self.ask::<Result<(), AdminError>>(&mut call, &request).await {
            // An earlier attempt of this call may have caused the error.
            Ok((Err(error), _))
                if call.may_have_been_read && !matches!(error, AdminError::Unfinished { .. }) =>
            {
                Err(unfinished(&format!(
                    "the first answer was lost, and the retry failed: {error}"
                )))
            }
            Ok((answer, _)) => answer,
            Err(CallError::Deadline) => Err(unfinished(&self.no_answer())),
            Err(CallError::Unreachable(problem)) => Err(AdminError::Unreachable { problem }),
            Err(CallError::TooLarge(size)) => Err(AdminError::Refused {
                reason: format!("the request has {size} bytes; the limit is {REQUEST_BYTES_MAX}"),
            }),
            Err(CallError::Closed) if call.may_have_been_read => {
                Err(unfinished("the client was closed"))
            }
            Err(CallError::Closed) => Err(AdminError::Closed),
        }
    }
}

#[async_trait]
impl Backend for Remote {
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        // Borrowing the frame would keep a copy of it in the future.
        let id = frame.id;
        let _span = trace_span!(target: "quorate::frame", "call", frame = %id);
        let request = self.marked(match self.trust {
            Some(_) => Request::ProposeProven(frame),
            None => Request::Propose(frame),
        });
        self.submit(&request, within, || Decision::Timeout).await
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        let count = frames.len();
        let _span = trace_span!(
            target: "quorate::frame",
            "call",
            frame = frames.first().map(|first| field::display(first.id)),
            frames = count,
        );
        let unknown = || vec![Decision::Timeout; count];
        let request = self.marked(match self.trust {
            Some(_) => Request::ProposeManyProven(frames),
            None => Request::ProposeMany(frames),
        });
        self.submit(&request, within, unknown).await
    }

    fn end_session(&self, close: Frame) {
        if let Some(link) = self.links.linked().filter(|_| close.role() == FrameRole::CloseSession)
        {
            link.calls.send(&self.marked(Request::Propose(close)));
        }
    }

    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        let mut decision = self.read(Request::Decision { shard: shard.clone(), id }, within).await;
        if let Ok(Decision::Accept(commit)) = &mut decision {
            // This answer is not verified, so discard any proof that the node attached.
            commit.proof = None;
        }
        decision
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        let group = match &scope {
            Scope::Shard(shard) => Some(self.group(shard)),
            Scope::Group(group) => Some(*group),
            _ => None,
        };
        subscribe::subscribe(Arc::clone(&self.links), scope, group, from, handler).await
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.read(Request::Barrier { shard: shard.clone(), level }, within).await
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        shard.destination(self.groups)
    }

    /// Returns the last status that the connected node reported.
    fn status(&self) -> Status {
        let (last, state) = self.links.status();
        let mut status = last.expect("a client receives a status when it connects");
        let state = self.runtime_problem().map_or(state, ConnectionState::Connecting);
        status.health = state.health(status.health);
        self.validators.iter().for_each(|it| it.correct_log_times(&mut status));
        if self.trust.is_some() {
            // Validators have no added groups, and calls to invented ones would fail.
            status.groups.truncate(self.groups as usize);
            status.added_groups = 0;
        }
        if self.trust.is_some() && !status.members_may_lie() {
            // Having a genesis means that nodes may be Byzantine, so do not trust what this node
            // reports about its driver.
            status.capabilities = Some(Capabilities::new(Tolerance::Lies, &[]));
        }
        status
    }

    fn newest_protocol(&self) -> Option<u8> {
        // The status that a node pushes has no protocol versions.
        None
    }

    fn health(&self) -> Health {
        let ended = self.runtime_problem().map(|reason| Health::Waiting { reason });
        ended.or_else(|| self.links.health()).expect("a client receives a status when it connects")
    }

    fn signer(&self) -> io::Result<Option<Signer>> {
        self.trust.as_ref().map_or(Ok(None), |trust| trust.signer(self.groups))
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.links.close();
        self.network.close().await;
        Ok(())
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    /// Returns why the built-in store refused the operation of an accepted frame, if it did.
    fn refusal(&self, frame: &Frame, reply: &Reply) -> Option<(ErrorKind, String)> {
        // `marks_proposals` means that the frames go to a custom state machine. Its replies have
        // their own format, which the client cannot decode.
        if self.marks_proposals { None } else { Outcome::of(frame, reply).refusal() }
    }

    /// Returns how long a session waits for a decision before it first retries a frame. That is
    /// less than the call's timeout, `within`, only if the connected node may be a follower.
    ///
    /// A follower may be unable to forward to its leader. The client [switches
    /// nodes](Self::leave_forwarder) only after a timeout, so the call needs time for several
    /// tries. A call to the leader, or to all validators, gets a single try: a retry would only
    /// queue behind the first frame, which can double the latency of a slow cluster.
    fn first_try(&self, shard: &ShardKey, within: Duration) -> Duration {
        let leads = |link: Arc<Link>| link.leader(self.group(shard)) == Some(link.node);
        match self.validators.is_some() || self.links.linked().is_some_and(leads) {
            true => within,
            // Each further try waits twice as long, so a quarter leaves time for two more.
            false => (within / 4).max(FIRST_TRY_MIN).min(within),
        }
    }

    /// Reads tokio's clock, which tests can pause.
    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

#[async_trait]
impl Admin for Remote {
    /// Lets the nodes delete the frames up to `cursor`, which they keep for subscribers.
    async fn release(&self, cursor: &Cursor, within: Duration) -> Result<(), AdminError> {
        let mut call = Call::new(within);
        // An old node closes the stream on this request, so check its protocol versions first.
        // Ignore an error here: if the node does not answer, the release request below reports it.
        if let Ok((versions, _)) = self.ask::<Vec<_>>(&mut call, &Request::ProtocolVersions).await
            && crate::legacy::may_not_know_release(&versions)
        {
            let reason = "the cluster keeps no frames to release; only `Stateless` does, from its \
                          first write after all nodes run 0.2.0 without node.protocol_max";
            return Err(AdminError::Refused { reason: reason.into() });
        }
        let left = call.deadline.saturating_duration_since(Instant::now());
        self.administrate(Request::Release { cursor: cursor.clone() }, left).await
    }

    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.administrate(Request::ChangeMembers(change), within).await
    }

    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.administrate(Request::Transfer { group, to }, within).await
    }

    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        self.administrate(Request::Campaign { group }, within).await
    }

    async fn compare_state(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        self.administrate(Request::CompareState { group }, within).await
    }

    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        backup::begin(&self.links, request, within).await
    }

    /// Asks the nodes for the id of the history in which subscribers' cursors are valid.
    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        crate::history_id::of_cluster(&self.links, within).await
    }

    /// Always fails: only nodes have checkpoints.
    async fn pinned(&self, _shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        match self.links.is_closed() {
            true => Err(ReadError::Closed),
            false => Err(ReadError::NoCheckpoint),
        }
    }

    /// Streams the events of the connected node, and continues after a failover.
    fn events(&self) -> EventStream {
        let (links, events) = (Arc::clone(&self.links), self.links.events());
        Box::pin(stream::unfold((links, events), |(links, mut events)| async move {
            let event = tokio::select! {
                event = events.recv() => match event {
                    Ok(event) => event,
                    Err(RecvError::Lagged(events)) => Event::Missed { events },
                    Err(RecvError::Closed) => return None,
                },
                () = links.closed() => return None,
            };
            Some((event, (links, events)))
        }))
    }

    /// Returns the batches after the index `after` that changed the members of `group`.
    ///
    /// The connected node's answer is not verified. `quorate-certificate` can verify it.
    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        self.read(Request::MemberBatches { group, after }, MEMBER_BATCHES_TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maximum_timeout_does_not_overflow() {
        let call = Call::new(Duration::MAX);
        assert!(call.left() > Duration::from_secs(60 * 60));
        assert!(Call::new(Duration::ZERO).is_over());
    }
}
