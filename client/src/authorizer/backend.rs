//! Wraps a backend so that each method requires the matching access right.
//!
//! The wrapper serves one principal, which is a client's name in the access rules. `caller` is the
//! inner backend, which acts in that name. The principal's *account* limits its share of the node's
//! memory and time. A `Need` names the right that a request requires.

use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, slice};

use async_trait::async_trait;
use futures_util::future::Either;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_replicator::limits::DEFAULT_TIMEOUT;
use quorate_replicator::{
    Admin, AdminError, Backend, BackendExt as _, BackupRequest, BackupSource, BackupSourceError,
    CloseError, Consistency, Cursor, DecidedBatch, Decision, ErrorKind, EventStream, Frame,
    FrameId, GroupId, Handler, Health, HistoryId, MemberChange, Metrics, NodeId, Pinned, Position,
    Proposals, ProposeError, ReadError, Reply, Resource, Scope, ShardKey, Signer, Status,
    SubscribeError, Subscription, propose_separately,
};
use quorate_shard::ShardsInternals as _;
use quorate_shard::access::{Caller, Right};
use quorate_shard::kv::KvReadError;
use tokio::time::{Instant, timeout};

use super::rights::{Need, Rights, STATUS, read_error};
use super::{status, subscription};
use crate::account::{PROPOSAL_BYTES_MAX, Share};

/// The bytes that an account is charged for each frame, in addition to its payload. This bounds the
/// number of frames.
const FRAME_BYTES_MIN: usize = 1024;

fn weight(frames: &[Frame]) -> usize {
    frames.iter().map(|frame| FRAME_BYTES_MIN + frame.payload.len()).sum()
}

/// What frames wait for before they are proposed.
struct Wait {
    /// Where to pass a barrier, if the lease needs a renewal.
    barrier: Option<ShardKey>,
    is_paced: bool,
    bytes: usize,
}

/// The backend as one principal may use it. The state machine checks the right to write when it
/// applies a frame.
#[derive(Debug)]
pub(crate) struct AuthorizedBackend {
    caller: Caller,
    rights: Arc<Rights>,
}

impl AuthorizedBackend {
    pub(super) fn new(caller: Caller, rights: Arc<Rights>) -> Self {
        Self { caller, rights }
    }

    /// Like [`propose`](Backend::propose), without allocating another future.
    pub(crate) fn submit(
        &self,
        frame: Frame,
        within: Duration,
    ) -> impl Future<Output = Result<Decision, ProposeError>> {
        match self.try_admit(slice::from_ref(&frame)) {
            Ok(share) => Either::Left(self.caller.submit(frame, within).inspect(|_| drop(share))),
            Err(wait) => Either::Right(Box::pin(async move {
                match self.queue(wait, within).await? {
                    Some((_held, left)) => self.caller.submit(frame, left).await,
                    None => Ok(Decision::Timeout),
                }
            })),
        }
    }

    /// Charges `frames` to the account if they can be proposed at once, or else returns what they
    /// must wait for. Renewals of locks are never throttled.
    fn try_admit(&self, frames: &[Frame]) -> Result<Share, Wait> {
        let Rights { account, shards, .. } = &*self.rights;
        let barrier = frames.first().filter(|_| account.lease.take_renewal());
        let is_paced =
            account.pace.has_debt() && !frames.iter().all(|it| shards.is_renewal(&it.payload));
        let (bytes, may_go) = (weight(frames), barrier.is_none() && !is_paced);
        let share = may_go.then(|| account.proposals.try_take(bytes)).flatten();
        share.ok_or_else(|| Wait { barrier: barrier.map(|it| it.shard.clone()), is_paced, bytes })
    }

    /// Waits until the account allows a proposal. Returns what the caller must hold meanwhile, and
    /// the remaining time; or `None` if no quorum has answered.
    async fn queue(
        &self,
        wait: Wait,
        within: Duration,
    ) -> Result<Option<(impl Send, Duration)>, ProposeError> {
        let (account, began) = (&self.rights.account, Instant::now());
        if let Some(shard) = &wait.barrier
            && !self.renew_lease(shard, within).await?
        {
            return Ok(None);
        }
        let left = || within.saturating_sub(began.elapsed());
        let admitted = async {
            let turn =
                if wait.is_paced { account.pace.wait(within).await? } else { Share::default() };
            Some((turn, account.proposals.take(wait.bytes, within).await?))
        };
        // Time out a little before the caller does, so that it gets a definite refusal instead of
        // an unknown outcome.
        match timeout(left() - left() / 8, admitted).await {
            Ok(Some(held)) => Ok(Some((held, left()))),
            _ => Err(ProposeError::Overloaded {
                resource: Resource::Bytes,
                limit: PROPOSAL_BYTES_MAX as u64,
            }),
        }
    }

    /// Applies all acknowledged revocations. Returns `false` if no quorum answers in time.
    async fn renew_lease(&self, shard: &ShardKey, within: Duration) -> Result<bool, ProposeError> {
        let revocations = || self.rights.shards.policy(shard).revocations().count();
        let (began, known) = (Instant::now(), revocations());
        match self.caller.read_barrier(shard, Consistency::Linearizable, within).await {
            // The port has checked the certificate against an older list. After this error, a
            // client connects again, and no session of the node repeats the write.
            _ if revocations() != known => Err(ProposeError::Closed { submitted: false }),
            Ok(_) => {
                // An added group may have no policy yet.
                if shard.address().is_none() {
                    self.rights.account.lease.renew(began);
                }
                Ok(true)
            }
            Err(ReadError::Closed) => Err(ProposeError::Closed { submitted: false }),
            Err(ReadError::Faulted { cause }) => {
                Err(ProposeError::Faulted { cause, submitted: false })
            }
            Err(ReadError::Overloaded { resource, limit }) => {
                Err(ProposeError::Overloaded { resource, limit })
            }
            Err(_) => Ok(false),
        }
    }

    async fn read<T>(
        &self,
        need: Need<'_>,
        within: Duration,
        read: impl Future<Output = Result<T, ReadError>>,
    ) -> Result<T, ReadError> {
        self.rights.around(need, within, async { Ok(read.await?) }).await.map_err(read_error)
    }

    /// Confirms that the principal administers the cluster, and returns the remaining time.
    async fn confirm_admin(&self, within: Duration) -> Result<Duration, AdminError> {
        let began = Instant::now();
        let left = || within.saturating_sub(began.elapsed());
        let mut shards = self.shard_of_each_group().into_iter();
        let first = shards.find(|shard| self.group(shard) == GroupId::new(0));
        let first = first.ok_or(AdminError::NotLeader { leader: None })?;
        let confirmed = async {
            // A node that is new or replays its log may know no rule yet, but would forward the
            // request. The barrier waits only if the node has not caught up since its start.
            self.caller.read_barrier(&first, Consistency::Bounded(Duration::MAX), within).await?;
            self.rights.confirm(Need::ClusterAdmin(&first), left()).await
        };
        let Err(error) = confirmed.await else { return Ok(left()) };
        Err(match (error.denial(), error) {
            (Some(denial), _) => AdminError::Refused { reason: denial.to_string() },
            (None, KvReadError::Read(ReadError::Closed)) => AdminError::Closed,
            (None, _) => match self.health() {
                Health::Faulted { cause } => AdminError::Faulted { cause },
                health => AdminError::Refused {
                    reason: format!(
                        "this node cannot confirm that it has caught up with the cluster, and is \
                         {health}; try again or ask another node"
                    ),
                },
            },
        })
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Backend for AuthorizedBackend {
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.submit(frame, within).await
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        match self.try_admit(&frames) {
            Ok(_share) => self.caller.propose_many(frames, within).await,
            Err(wait) => match self.queue(wait, within).await? {
                Some((_held, left)) => self.caller.propose_many(frames, left).await,
                None => Ok(vec![Decision::Timeout; frames.len()]),
            },
        }
    }

    /// Proposes `frames`, each with its own decision. The stream yields each frame's index and
    /// result.
    ///
    /// This passes all frames to the backend in one call. If the principal (the client's identity)
    /// is being throttled, it proposes them one by one instead.
    fn propose_each(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
        let account = &self.rights.account;
        // The principal must wait if the node has to refresh its list of revoked keys (the lease),
        // or if the principal has used more than its share of time (a debt).
        let may_start = !account.lease.needs_renewal() && !account.pace.has_debt();
        // The memory to reserve: the payloads, plus a fixed overhead for each frame.
        let mut bytes = weight(&frames);
        // If the account cannot admit the whole list at once, admit each frame separately, because
        // only some of them may have to wait.
        let Some(mut share) = may_start.then(|| account.proposals.try_take(bytes)).flatten() else {
            return propose_separately(self, frames, within);
        };
        // `share` reserves memory for all frames. Give back each frame's part with its result.
        let weights = Vec::from_iter(frames.chunks(1).map(weight));
        let release = move |results: &Vec<(usize, _)>| {
            bytes -= results.iter().map(|(index, _)| weights[*index]).sum::<usize>();
            share.shrink_to(bytes);
        };
        self.caller.propose_each(frames, within).inspect(release).boxed()
    }

    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        let read = self.caller.decision(shard, id, within);
        self.read(Need::Namespace(Right::Write, shard), within, read).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        subscription::subscribe(&self.caller, Arc::clone(&self.rights), scope, from, handler).await
    }

    /// A barrier concerns the whole group, and `shard` only selects that.
    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        let read = self.caller.read_barrier(shard, level, within);
        self.read(Need::Position(shard), within, read).await
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        self.caller.group(shard)
    }

    fn status(&self) -> Status {
        let status = self.caller.status();
        if self.rights.check_monitor().is_ok() {
            return status;
        }
        let has_reason = status.health != Health::Ready
            || status.groups.iter().any(|group| group.reason.is_some());
        let is_faulted =
            has_reason && self.caller.admin().metrics().groups.iter().any(|it| it.is_faulted);
        status::redact(status, self.rights.check(Need::Any(Right::Write)).is_ok(), is_faulted)
    }

    fn group_status(&self, group: GroupId) -> Option<quorate_replicator::GroupStatus> {
        match self.rights.check_monitor() {
            Ok(()) => self.caller.group_status(group),
            Err(_) => self.status().groups.into_iter().find(|status| status.group == group),
        }
    }

    fn newest_protocol(&self) -> Option<u8> {
        self.caller.newest_protocol()
    }

    fn health(&self) -> Health {
        match self.rights.check_monitor() {
            Ok(()) => self.caller.health(),
            Err(_) => self.status().health,
        }
    }

    fn end_session(&self, close: Frame) {
        self.caller.end_session(close);
    }

    fn now(&self) -> std::time::Instant {
        self.caller.now()
    }

    fn poll_budget(&self, context: &mut Context<'_>) -> Poll<()> {
        self.caller.poll_budget(context)
    }

    fn signer(&self) -> io::Result<Option<Signer>> {
        self.caller.signer()
    }

    fn unprivileged(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Does nothing: a remote client must not be able to close the node.
    async fn close(&self) -> Result<(), CloseError> {
        Ok(())
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    /// Returns why the state machine refused the operation of an accepted frame, if it did.
    /// Requires no right, because the client already has the reply.
    fn refusal(&self, frame: &Frame, reply: &Reply) -> Option<(ErrorKind, String)> {
        self.caller.refusal(frame, reply)
    }

    /// Returns how long a session waits before it first retries a frame. Requires no right.
    fn first_try(&self, shard: &ShardKey, within: Duration) -> Duration {
        self.caller.first_try(shard, within)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Admin for AuthorizedBackend {
    /// Lets the nodes delete the frames up to `cursor`, which they keep for subscribers. Requires
    /// the right to administer the cluster.
    async fn release(&self, cursor: &Cursor, within: Duration) -> Result<(), AdminError> {
        let left = self.confirm_admin(within).await?;
        self.caller.admin().release(cursor, left).await
    }

    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        let left = self.confirm_admin(within).await?;
        self.caller.admin().change_members(change, left).await
    }

    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        let left = self.confirm_admin(within).await?;
        self.caller.admin().transfer(group, to, left).await
    }

    /// This is for a group without a leader, which could not confirm the rules.
    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let allowed = self.rights.check(Need::All(Right::Admin));
        allowed.map_err(|denial| AdminError::Refused { reason: denial.to_string() })?;
        self.caller.admin().campaign(group, within).await
    }

    async fn compare_state(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let allowed = self.rights.check(Need::All(Right::Admin));
        allowed.map_err(|denial| AdminError::Refused { reason: denial.to_string() })?;
        self.caller.admin().compare_state(group, within).await
    }

    /// Takes a checkpoint, if the principal administers the cluster. The check of that right uses
    /// up part of the timeout `within`.
    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        let left = self.confirm_admin(within).await?;
        self.caller.admin().checkpoint(left).await
    }

    /// Starts a backup. Requires the admin right on all namespaces.
    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        // The outer result is that of the access check, and the inner one that of the backup.
        let begin = async { Ok(self.caller.admin().backup(request, within).await) };
        let begun = self.rights.around(Need::All(Right::Admin), within, begin).await;
        begun.map_err(BackupSourceError::new)?
    }

    /// Returns the id of the history in which subscribers' cursors are valid. Any right on any
    /// namespace is enough. `STATUS` only selects the group whose rules are checked.
    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        self.read(Need::Position(&STATUS), within, self.caller.admin().history_id(within)).await
    }

    /// Returns an unchanging view of the checkpoint of the group that has `shard`. Requires the
    /// right to administer the cluster, because the view has all data of that group.
    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        self.read(Need::ClusterAdmin(shard), DEFAULT_TIMEOUT, self.caller.admin().pinned(shard))
            .await
    }

    fn events(&self) -> EventStream {
        let rights = Arc::clone(&self.rights);
        Box::pin(self.caller.admin().events().filter_map(move |event| {
            ready(match rights.check_monitor() {
                Ok(()) => Some(event),
                Err(_) => status::redact_event(event),
            })
        }))
    }

    /// Returns the node's metrics, or empty ones if the principal may not monitor the node.
    fn metrics(&self) -> Metrics {
        self.rights.check_monitor().map(|()| self.caller.admin().metrics()).unwrap_or_default()
    }

    /// Requires the admin right, because a batch contains the frames of all principals.
    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        self.read(
            Need::All(Right::Admin),
            DEFAULT_TIMEOUT,
            self.caller.admin().decided(group, index),
        )
        .await
    }

    /// Requires no right: batches that change the members contain no frames, and every client needs
    /// them to verify the node that it talks to.
    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        self.caller.admin().member_batches(group, after).await
    }
}
