//! Proposes frames in the name of a principal.
//!
//! A *principal* is the name under which the access rules know a client, and the *policy* is the
//! replicated set of those rules. The node *attributes* a frame by adding that name to its payload,
//! so that every state machine can check the frame against the policy.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{io, slice};

use async_trait::async_trait;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_replicator::{
    Admin, Backend, CloseError, Consistency, Cursor, Decision, ErrorKind, Frame, FrameId,
    FrameRole, GroupId, Handler, Health, Position, Proposals, ProposeError, ReadError, Rejection,
    Reply, Scope, ShardKey, Signer, Status, SubscribeError, Subscription, propose_separately,
};

use super::subscriber::Subscriber;
use crate::Shards;
use crate::access::DefaultRules;
use crate::access::policy::Policy;
use crate::access::principal::{self, ROOT};
use crate::access::right::Right;
use crate::access::wire::{Attributed, is_change, operation_of};
use crate::envelope::denial::Denial;
use crate::machine::outcome::Outcome;
use crate::shards::ShardsInternals as _;

/// The future of [`Backend::propose`].
type Proposing<'a> = Pin<Box<dyn Future<Output = Result<Decision, ProposeError>> + Send + 'a>>;

/// The decision for a frame whose id was already decided with another payload.
const REUSED: Decision = Decision::Reject(Rejection::IdReused);

/// Why a proposal has failed.
enum Failure {
    /// The access policy refuses it.
    Denied(Denial),
    Other(ProposeError),
}

impl From<ProposeError> for Failure {
    /// Recognises a denial in the text that `StateMachine::validate` has returned.
    fn from(error: ProposeError) -> Self {
        let ProposeError::Invalid { reason } = &error else { return Self::Other(error) };
        Denial::from_reason(reason).map_or(Self::Other(error), Self::Denied)
    }
}

impl From<Failure> for ProposeError {
    /// Turns a denial back into text, because `ProposeError` has no variant for it.
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Denied(denial) => Self::Invalid { reason: denial.message },
            Failure::Other(error) => error,
        }
    }
}

/// Returns whether a proposal was denied, or rejected for a reused id. A recent change of the
/// policy can cause either outcome wrongly, so the caller checks such an outcome again.
///
/// A lagging node may deny a right that was just granted. And if the first policy appeared between
/// two attempts, only the second has the principal's name, so its payload differs under the same
/// id.
const fn is_doubtful(outcome: &Result<Decision, Failure>) -> bool {
    matches!(outcome, Err(Failure::Denied(_)) | Ok(Decision::Reject(Rejection::IdReused)))
}

/// Wraps a node's backend to enforce the access rules (the *policy*) for one authenticated client
/// (the *principal*).
///
/// - Proposals carry the principal's name once a policy exists, and the state machine checks them.
///   Where members may be Byzantine, clients add and sign the name themselves.
/// - In a group without rules, the node checks proposals against its default rules.
/// - [`decision`](Backend::decision) omits the reply, because it gets only a frame's id, which may
///   be that of another principal's write. The writer gets the reply by proposing the frame again.
/// - Subscriptions deliver only the frames that the principal may watch.
///
/// All other methods are forwarded **without a check**. The server that owns the connection must
/// authorize them, and all reads.
#[derive(Debug)]
pub struct Caller {
    backend: Arc<dyn Backend>,
    shards: Shards,
    principal: Arc<str>,
    /// Whether the caller is the program that embeds the node.
    is_embedded: bool,
    /// The node's default rules. `None` if there are none, or if they give the principal all
    /// rights.
    restriction: Option<DefaultRules>,
    /// Whether other nodes accept the principal's name that this node adds to a write, without a
    /// signature. They do unless members may be Byzantine. Computed on first use.
    is_believed: OnceLock<bool>,
}

impl Caller {
    /// Creates the backend of a remote principal. `shards` must belong to `backend`.
    pub fn new(backend: Arc<dyn Backend>, shards: &Shards, principal: &str) -> Self {
        Self {
            // A remote client must not get the privileges of the program that embeds the node.
            backend: backend.unprivileged().unwrap_or(backend),
            shards: shards.clone(),
            principal: principal.into(),
            is_embedded: false,
            restriction: shards
                .default_rules()
                .filter(|it| !it.is_administrator(principal))
                .cloned(),
            is_believed: OnceLock::new(),
        }
    }

    /// Creates the backend of the program that embeds the node, which acts as [`ROOT`].
    pub fn embedded(backend: Arc<dyn Backend>, shards: &Shards) -> Self {
        Self { is_embedded: true, ..Self::new(backend, shards, ROOT) }
    }

    /// Returns the name of the principal.
    pub fn principal(&self) -> &str {
        &self.principal
    }

    /// Like [`Backend::propose`], without allocating a future.
    ///
    /// # Errors
    ///
    /// As [`Backend::propose`]. [`ProposeError::Invalid`] may hold a [`Denial`].
    ///
    /// # Cancel safety
    ///
    /// As [`Backend::propose`].
    #[expect(clippy::manual_async_fn, reason = "its future would hold the frame twice")]
    pub fn submit(
        &self,
        frame: Frame,
        within: Duration,
    ) -> impl Future<Output = Result<Decision, ProposeError>> + Send {
        async move {
            let started = self.now();
            let outcome = self.propose_once(&frame, within).await;
            if !is_doubtful(&outcome) {
                return Ok(outcome?);
            }
            // The frame was denied, or rejected for a reused id. A recent change of the access
            // policy can cause either wrongly, so check again. This rare step is boxed, so that
            // this future stays small.
            Box::pin(self.reconsider(frame, outcome, started, within)).await
        }
    }

    /// Checks a denial or a reused id again, since a recent policy change may have caused either.
    ///
    /// After a denial, the node catches up with the policy and proposes the frame once more.
    ///
    /// This cannot be left to the client's session, because only the node knows how old its copy of
    /// the policy is.
    async fn reconsider(
        &self,
        frame: Frame,
        mut outcome: Result<Decision, Failure>,
        started: Instant,
        within: Duration,
    ) -> Result<Decision, ProposeError> {
        let (frames, left) =
            (slice::from_ref(&frame), || within.saturating_sub(self.now() - started));
        if matches!(outcome, Err(Failure::Denied(_))) && self.refresh(frames, &left).await {
            outcome = self.propose_once(&frame, left()).await;
        }
        match outcome.map_err(|failure| self.explain(frames, failure))? {
            REUSED => Ok(self.resolve_reuse(frame, left()).await),
            decision => Ok(decision),
        }
    }

    /// Replaces a denial with one that explains a lockout, if that is its cause.
    ///
    /// A lockout follows a switch between a driver that trusts its members and one that does not.
    /// The old rules then deny every write, and no grant can help.
    fn explain(&self, frames: &[Frame], failure: Failure) -> Failure {
        // `is_believed` means that the driver trusts its members. Clients then sign nothing, and
        // the node adds the author's name to each write. Otherwise clients must sign their names.
        // So there are two mismatches: a policy with signing keys under a trusting driver, and a
        // policy without keys under any other.
        let is_locked_out = |frame: &Frame| {
            let policy = self.shards.policy(&frame.shard);
            frame.role() == FrameRole::Mutation
                && Attributed::decode(&frame.payload).is_none()
                && policy.is_enforced()
                && policy.has_keys() == self.is_believed()
        };
        match failure {
            Failure::Denied(_) if frames.iter().any(is_locked_out) => {
                Failure::Denied(Denial::lockout(self.is_believed()))
            }
            failure => failure,
        }
    }

    async fn propose_once(&self, frame: &Frame, within: Duration) -> Result<Decision, Failure> {
        let proposing = self.backend.propose(self.prepare(frame)?, within);
        Ok(proposing.await?)
    }

    async fn propose_many_once(
        &self,
        frames: &[Frame],
        within: Duration,
    ) -> Result<Vec<Decision>, Failure> {
        let frames = frames.iter().map(|frame| self.prepare(frame)).collect::<Result<_, _>>()?;
        Ok(self.backend.propose_many(frames, within).await?)
    }

    /// Returns the frame as it enters the log.
    fn prepare(&self, frame: &Frame) -> Result<Frame, Failure> {
        let name = self.principal();
        self.check_default_rules(&frame.shard).map_err(Failure::Denied)?;
        if let Some(group) = frame.shard.address()
            && self.shards.policies.of(group).version() == 0
        {
            // An added group has no policy until an administrator copies it there.
            let policy = self.shards.policies.of(GroupId::new(0));
            policy.check_all(name, Right::Admin).map_err(Failure::Denied)?;
        }
        match frame.role() {
            FrameRole::Mutation => match Attributed::decode(&frame.payload) {
                Some(author) if author.principal != name && !self.is_embedded => {
                    let detail = format_args!("{name} cannot write as {}", author.principal);
                    return Err(Failure::Denied(Denial::forbidden(detail)));
                }
                None if self.shards.has_policy() || is_change(operation_of(&frame.payload)) => {
                    return self.attribute(frame).map_err(Failure::Other);
                }
                Some(_) | None => {}
            },
            // The session table is limited, and the state machine never sees these frames.
            FrameRole::OpenSession if self.shards.has_policy() => {
                let policy = self.shards.policy(&frame.shard);
                if !policy.allows_any(name, Right::Write) {
                    policy.check(name, Right::Write, &frame.shard).map_err(Failure::Denied)?;
                }
            }
            FrameRole::OpenSession | FrameRole::CloseSession => {}
        }
        Ok(frame.clone())
    }

    /// Checks a write against the node's default rules, if the group's policy has no rule.
    ///
    /// The default rules come from the node's settings, so the state machine cannot check them.
    fn check_default_rules(&self, shard: &ShardKey) -> Result<(), Denial> {
        let Some(rules) = &self.restriction else { return Ok(()) };
        // Each group has a copy of the policy. `shard` can direct the frame to a group other than
        // the one that has the namespace, and that group's copy may have no rules yet. Nothing
        // would check the write then. So skip the default rules only if both copies have rules.
        let addressed = shard.address().map(|group| self.shards.policies.of(group));
        if self.shards.policy(shard).is_enforced() && addressed.is_none_or(|it| it.is_enforced()) {
            return Ok(());
        }
        let may_write = |policy: &Policy| policy.check(&self.principal, Right::Write, shard);
        rules.check(&self.principal, may_write)
    }

    /// Adds the name of the principal to a frame, if the other nodes would believe it.
    fn attribute(&self, frame: &Frame) -> Result<Frame, ProposeError> {
        if !self.is_believed() {
            return Ok(frame.clone());
        }
        let principal = self.principal();
        principal::check_name(principal)
            .map_err(|error| ProposeError::Invalid { reason: error.to_string() })?;
        let payload = Attributed { principal, signature: &[], operation: &frame.payload }.encode();
        Ok(Frame { payload, ..frame.clone() })
    }

    fn is_believed(&self) -> bool {
        *self.is_believed.get_or_init(|| !self.backend.status().members_may_lie())
    }

    /// Applies all acknowledged changes of the policy, so that a lagging node does not deny a right
    /// that was just granted. Returns `false` if that fails.
    async fn refresh(&self, frames: &[Frame], left: &(impl Fn() -> Duration + Sync)) -> bool {
        let shards: BTreeMap<_, _> =
            frames.iter().map(|frame| (self.group(&frame.shard), &frame.shard)).collect();
        for shard in shards.into_values() {
            if self.read_barrier(shard, Consistency::Linearizable, left()).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns the decision for a frame whose id was decided with another payload.
    ///
    /// If the first policy appeared between two attempts, only one of them carried the principal.
    /// Proposing both forms finds that decision. The id is taken, so neither is applied again.
    async fn resolve_reuse(&self, frame: Frame, within: Duration) -> Decision {
        let is_plain = Attributed::decode(&frame.payload).is_none();
        if !(self.shards.has_policy() && is_plain && self.is_believed()) {
            return REUSED;
        }
        let Ok(attributed) = self.attribute(&frame) else { return Decision::Timeout };
        let started = self.now();
        match self.backend.propose(attributed, within).await {
            Ok(REUSED) => {}
            outcome => return outcome.unwrap_or(Decision::Timeout),
        }
        let policy = self.shards.policy(&frame.shard);
        let may_read = policy.allows(&self.principal, Right::Read, &frame.shard);
        let left = within.saturating_sub(self.now() - started);
        let decision = self.backend.propose(frame, left).await.unwrap_or(Decision::Timeout);
        if may_read { decision } else { without_reply(decision) }
    }
}

/// Removes what a decision reveals about a namespace.
fn without_reply(mut decision: Decision) -> Decision {
    match &mut decision {
        Decision::Accept(commit) => commit.reply = Reply::Forgotten,
        Decision::Reject(Rejection::Refused { reason }) => *reason = "forgotten".into(),
        Decision::Reject(_) | Decision::Timeout | Decision::Undecided => {}
    }
    decision
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Backend for Caller {
    // Not an `async fn`, so that an embedded node without a policy allocates no second future.
    fn propose<'life0, 'async_trait>(
        &'life0 self,
        frame: Frame,
        within: Duration,
    ) -> Proposing<'async_trait>
    where
        'life0: 'async_trait,
        Self: 'async_trait,
    {
        if self.is_embedded && !self.shards.has_policy() && !is_change(operation_of(&frame.payload))
        {
            return self.backend.propose(frame, within);
        }
        Box::pin(self.submit(frame, within))
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        if self.is_embedded && !self.shards.has_policy() {
            return self.backend.propose_many(frames, within).await;
        }
        let started = self.now();
        let left = || within.saturating_sub(self.now() - started);
        let mut outcome = self.propose_many_once(&frames, within).await;
        if matches!(outcome, Err(Failure::Denied(_))) && self.refresh(&frames, &left).await {
            outcome = self.propose_many_once(&frames, left()).await;
        }
        let mut decisions = outcome.map_err(|failure| self.explain(&frames, failure))?;
        for (decision, frame) in decisions.iter_mut().zip(frames) {
            if *decision == REUSED {
                *decision = self.resolve_reuse(frame, left()).await;
            }
        }
        Ok(decisions)
    }

    /// Proposes independent frames together, and yields their results as they arrive, each with the
    /// index of its frame.
    fn propose_each(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
        // If this node already refuses one frame, propose them one by one, so that only that one
        // fails.
        let Ok(prepared) = frames.iter().map(|frame| self.prepare(frame)).collect() else {
            return propose_separately(self, frames, within);
        };
        let (started, mut frames) = (self.now(), Vec::from_iter(frames.into_iter().map(Some)));
        // Pass most results on at once, but check two *doubtful* kinds again. A denial may come
        // from a node that has not yet applied a new grant. `IdReused` may be wrong if the first
        // access policy appeared between two tries: only the second has the sender's name in its
        // payload.
        let triage = move |results: Vec<(usize, Result<Decision, ProposeError>)>| {
            let (mut done, doubtful) = (Vec::with_capacity(results.len()), FuturesUnordered::new());
            for (index, result) in results {
                let (frame, outcome) = (frames[index].take(), result.map_err(Failure::from));
                match frame.filter(|_| is_doubtful(&outcome)) {
                    None => done.push((index, outcome.map_err(ProposeError::from))),
                    Some(frame) => {
                        let result = self.reconsider(frame, outcome, started, within);
                        doubtful.push(result.map(move |result| vec![(index, result)]).boxed());
                    }
                }
            }
            stream::iter([done]).chain(doubtful)
        };
        self.backend.propose_each(prepared, within).flat_map_unordered(None, triage).boxed()
    }

    /// Returns the decision of an earlier frame, as far as this principal may see it.
    ///
    /// The node does not know who proposed the frame. So only an administrator gets the reply, and
    /// another writer of the namespace gets the decision without it. All others get `Forgotten`,
    /// which reveals nothing about the frame.
    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        let decision = self.backend.decision(shard, id, within).await?;
        let policy = self.shards.policy(shard);
        if self.check_default_rules(shard).is_err() {
            Err(ReadError::Forgotten)
        } else if policy.allows_all(&self.principal, Right::Admin) {
            Ok(decision)
        } else if policy.allows(&self.principal, Right::Write, shard) {
            Ok(without_reply(decision))
        } else {
            Err(ReadError::Forgotten)
        }
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        let (shards, principal) = (self.shards.clone(), Arc::clone(&self.principal));
        let subscriber = Arc::new(Subscriber { handler, shards, principal });
        self.backend.subscribe(scope, from, subscriber).await
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.backend.read_barrier(shard, level, within).await
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        self.backend.group(shard)
    }

    fn status(&self) -> Status {
        self.backend.status()
    }

    fn group_status(&self, group: GroupId) -> Option<quorate_replicator::GroupStatus> {
        self.backend.group_status(group)
    }

    fn newest_protocol(&self) -> Option<u8> {
        self.backend.newest_protocol()
    }

    fn health(&self) -> Health {
        self.backend.health()
    }

    fn end_session(&self, close: Frame) {
        self.backend.end_session(close);
    }

    fn now(&self) -> Instant {
        self.backend.now()
    }

    fn poll_budget(&self, context: &mut Context<'_>) -> Poll<()> {
        self.backend.poll_budget(context)
    }

    fn signer(&self) -> io::Result<Option<Signer>> {
        self.backend.signer()
    }

    fn unprivileged(&self) -> Option<Arc<dyn Backend>> {
        self.is_embedded.then(|| Arc::clone(&self.backend))
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.backend.close().await
    }

    fn admin(&self) -> &dyn Admin {
        self.backend.admin()
    }

    /// Returns why the store did not apply the operation of an accepted frame, judging by its
    /// reply.
    fn refusal(&self, frame: &Frame, reply: &Reply) -> Option<(ErrorKind, String)> {
        // If the state machine is an application's database, its replies have their own format, and
        // must not be read as refusals of the store.
        Outcome::of(frame, reply).refusal().filter(|_| !self.shards.guards_database())
    }

    fn first_try(&self, shard: &ShardKey, within: Duration) -> Duration {
        self.backend.first_try(shard, within)
    }
}
