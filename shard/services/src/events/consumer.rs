//! A member of a consumer group.

use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::support::InFlight;
use quorate_replicator::{Consistency, ShardKey};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use quorate_shard::{Refusal, envelope};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use crate::events::groups::POLL_SYNCS;
use crate::events::protocol::{self, Assignment, Follow, GroupSync, SyncStep};
use crate::events::reader::{RETRY_PAUSE, Reader, WAIT_MAX};
use crate::events::{
    Batch, EventStore, Feed, Filter, Group, Place, Start, SubscriptionError, backoff,
};

/// How often a member syncs while it waits for others to hand its share of the partitions over.
const UNSETTLED_INTERVAL: Duration = Duration::from_millis(250);

/// How to join a consumer group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupOptions {
    /// The group's events. All members must give the same filter.
    pub filter: Filter,
    /// Where the group starts if it is new. Defaults to the oldest event.
    pub start: Start,
    /// How long the member keeps its partitions without a call, from a second to a day. Defaults to
    /// ten seconds.
    pub lease: Duration,
    /// Continues as the member that issued this [receipt](Consumer::receipt), and commits its
    /// batch.
    pub receipt: Option<Bytes>,
}

impl Default for GroupOptions {
    fn default() -> Self {
        let lease = Duration::from_secs(10);
        Self { filter: Filter::default(), start: Start::Oldest, lease, receipt: None }
    }
}

impl GroupOptions {
    /// Sets the group's filter.
    #[must_use]
    pub fn filter(mut self, filter: Filter) -> Self {
        self.filter = filter;
        self
    }

    /// Sets where a new group starts.
    #[must_use]
    pub fn start(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    /// Sets the member's lease.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }
}

/// What another process needs to continue as a member.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Receipt {
    member: u64,
    created: u64,
    since: u64,
    handled: Vec<(u8, Place)>,
    /// Absent below protocol version 6, when an older node may have to read the receipt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sync_number: Option<u64>,
    /// The [`group_id`], if the field before is present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group_id: Option<u32>,
}

/// Identifies a consumer group in its receipts. The revision is not enough, because groups in two
/// namespaces can have the same one.
fn group_id(shard: &ShardKey, group: &str) -> u32 {
    protocol::fnv(&format!("{shard} {group}"))
}

impl EventStore {
    /// Joins a consumer group, and creates it if necessary.
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] if the group has another filter or is full. After an unknown outcome,
    /// join again; the first member's lease ends by itself.
    ///
    /// # Cancel safety
    ///
    /// As after an unknown outcome.
    pub async fn join(
        &self,
        shard: &ShardKey,
        group: &str,
        options: GroupOptions,
    ) -> Result<Consumer, KvError> {
        let GroupOptions { filter, start, lease, receipt } = options;
        filter.check().map_err(KvError::Refused)?;
        let is_resumed = receipt.is_some();
        let Receipt { member, created, since, handled, sync_number, group_id: id } = match receipt {
            Some(bytes) => envelope::decode_body(&bytes)
                .map_err(|_| KvError::Refused(Refusal::malformed("the receipt is invalid")))?,
            None => {
                // A repeated request must continue as the member that its first attempt added.
                let member = self.kv().idempotency_key().map_or_else(backoff::random, |it| it.id());
                Receipt { member, ..Receipt::default() }
            }
        };
        if id.is_some_and(|id| id != group_id(shard, group)) {
            let refusal = Refusal::malformed("the receipt belongs to another group or namespace");
            return Err(KvError::Refused(refusal));
        }
        let after = match start {
            Start::Oldest => Some(Place::default()),
            Start::Now => None,
            Start::After(place) => Some(place),
        };
        let mut reader = Reader::new(self.clone(), shard.clone(), filter.clone());
        reader.since = since;
        let mut consumer = Consumer {
            reader,
            group: group.into(),
            member,
            lease,
            sync_number,
            is_resumed,
            has_position: after.is_some_and(|place| place != Place::default()),
            assignment: Assignment { created, partitions: handled, ..Assignment::default() },
            delivered: None,
            sync_at: Instant::now(),
            syncing: InFlight::default(),
            loss: InFlight::default(),
        };
        consumer.skip_poll_numbers();
        let (step, number) = (SyncStep::Join { filter, after }, consumer.sync_number);
        consumer.sync(step.clone()).await?;
        // A stored reply may assign streams that other members have taken since. The key therefore
        // covers only the join.
        consumer.reader.store = Self::new(self.kv().without_idempotency_key()).within(self.within);
        if self.kv().idempotency_key().is_some_and(|it| it.is_repeat()) {
            consumer.sync_number = number;
            consumer.sync(step).await?;
        }
        Ok(consumer)
    }

    /// Lists the consumer groups of a namespace, in name order.
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn groups(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<Vec<Group>, KvReadError> {
        self.kv().ask(shard, protocol::GROUPS, &(), options).await
    }

    /// Removes a consumer group with its positions, so that trims and archivers no longer wait for
    /// it. Its members fail at their next sync. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// Same as [`save`](Self::save).
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn remove_group(&self, shard: &ShardKey, group: &str) -> Result<bool, KvError> {
        self.call(shard, protocol::REMOVE_GROUP, &group).await
    }

    /// Sends a sync, and also returns whether the group has accepted its number.
    async fn sync_group(
        self,
        shard: ShardKey,
        request: GroupSync,
        number: Option<u64>,
    ) -> Result<(Assignment, bool), KvError> {
        match self.call(&shard, protocol::SYNC_GROUP, &(&request, number.unwrap_or(0))).await {
            // Below protocol version 6, the group refuses a numbered sync.
            Err(KvError::Refused(Refusal::Malformed { .. })) => {
                Ok((self.call(&shard, protocol::SYNC_GROUP, &request).await?, false))
            }
            synced => Ok((synced?, true)),
        }
    }

    /// Stores in a group that it knows of the removals up to `revision`. Returns whether the loss
    /// that `request` has found is new to the group, or may be.
    async fn record_loss(
        self,
        shard: ShardKey,
        (group, created): (String, u64),
        request: Follow,
        revision: u64,
    ) -> bool {
        let body = (group, created, request.partitions, revision);
        let since = match self.call(&shard, protocol::SYNC_GROUP, &body).await {
            Ok(since) if since > request.since => since,
            // Below protocol version 4, the group refuses this request.
            _ => return true,
        };
        let request = Follow { since, max: 1, ..request };
        let again = self.follow(&shard, &request, Consistency::Linearizable, Duration::ZERO).await;
        again.ok().is_none_or(|(feed, _)| feed.lost)
    }
}

/// A member of a consumer group. The members share the streams, and the cluster stores their
/// positions.
///
/// The group gets each event at least once, and the events of a stream in order. A member that
/// crashes, or is dropped without [`leave`](Self::leave), keeps its streams until its lease ends.
/// Another member then gets the events that it has not committed.
///
/// A consumer has no task. It renews its lease during its calls.
#[derive(Debug)]
pub struct Consumer {
    reader: Reader,
    group: String,
    member: u64,
    lease: Duration,
    /// The number of the last sync, once the group has accepted a numbered one.
    sync_number: Option<u64>,
    /// Whether this consumer continues from a receipt.
    is_resumed: bool,
    /// Whether a new group would have begun at a position that the caller has stored.
    has_position: bool,
    /// The last reply of the group. Its positions advance as the caller handles events.
    assignment: Assignment,
    delivered: Option<Delivered>,
    sync_at: Instant,
    /// The sync of a cancelled call, with its start.
    syncing: InFlight<(Instant, GroupSync), Result<(Assignment, bool), KvError>>,
    /// Resolves to whether the caller must learn of a loss.
    loss: InFlight<(), bool>,
}

/// The batch that the caller is handling.
#[derive(Clone, Copy, Debug)]
struct Delivered {
    /// Its partitions, as bits.
    mask: u32,
    /// The position after it.
    next: Place,
    /// The position of its last event.
    last: Place,
    /// How far the caller has committed it.
    committed: Option<Place>,
}

impl Consumer {
    /// Waits for events of this member's streams. The batch is never empty. Events that were
    /// returned earlier, but not [committed](Self::commit), are returned again.
    ///
    /// # Errors
    ///
    /// Events were lost, the group was removed, or the node or client has stopped. It retries after
    /// [transient](SubscriptionError::is_transient) errors. The group remembers a reported loss, so
    /// a member that starts again continues with the other events.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no event is lost, and the next call continues where this one stopped.
    pub async fn next(&mut self) -> Result<Batch, SubscriptionError> {
        self.skip_poll_numbers();
        loop {
            match self.poll(WAIT_MAX).await {
                Ok(batch) if batch.events.is_empty() => {}
                Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }

    /// Like [`next`](Self::next), but reads once, and waits for at most `wait`. The batch may be
    /// empty, also before that time.
    ///
    /// # Errors
    ///
    /// As [`next`](Self::next), and transient errors.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no event is lost, and the next call continues where this one stopped.
    pub async fn poll(&mut self, wait: Duration) -> Result<Batch, SubscriptionError> {
        self.delivered = None;
        self.report_loss().await?;
        if Instant::now() >= self.sync_at {
            self.sync(SyncStep::Rebalance).await?;
        }
        let until = self.sync_at.min(Instant::now() + wait.min(WAIT_MAX));
        let partitions = &self.assignment.partitions;
        let Some(after) = partitions.iter().map(|(_, handled)| *handled).min() else {
            sleep_until(until).await;
            return Ok(Batch { events: Vec::new(), next: Place::default(), more: false });
        };
        // Partitions from different members have different positions. The ones that are furthest
        // behind go first, until they have caught up with the next.
        let behind = partitions.iter().filter(|(_, handled)| *handled == after);
        let mask = behind.fold(0, |mask, (number, _)| mask | bit(*number));
        let ahead = partitions.iter().map(|(_, handled)| *handled).filter(|it| *it > after).min();
        let until = if ahead.is_some() { Instant::now() } else { until };
        let known = self.reader.since;
        let Feed { mut events, next, more, lost } = self.reader.read(after, mask, until).await?;
        if lost {
            // The reader now skips the removals in all its partitions, so the report covers them.
            let owned = mask_of(&self.assignment.partitions);
            let request = Follow { since: known, ..self.reader.request(after, owned) };
            let Reader { store, shard, since, .. } = &self.reader;
            let group = (self.group.clone(), self.assignment.created);
            let is_new = store.clone().record_loss(shard.clone(), group, request, *since);
            // The holder of a receipt may be repeating a call whose report it has never received.
            let is_resumed = self.is_resumed;
            self.loss.start((), async move { is_new.await || is_resumed });
            self.report_loss().await?;
        }
        let next = next.min(ahead.unwrap_or(Place::END));
        events.retain(|(_, event)| event.place() <= next);
        match events.last() {
            None => advance(&mut self.assignment.partitions, mask, next),
            Some((_, event)) => {
                self.delivered =
                    Some(Delivered { mask, next, last: event.place(), committed: None });
            }
        }
        Ok(Batch { events, next, more: more || ahead.is_some() })
    }

    /// Records that the last batch has been handled up to `upto`.
    ///
    /// Pass the batch's [`next`](Batch::next), or the [position](crate::events::Event::place) of
    /// one of its events. Streams may move to other members once the whole batch is committed, or
    /// the next batch is requested.
    ///
    /// Returns `false` if the lease had ended, so that another member may have got the same events.
    /// Abandon the batch then.
    ///
    /// # Errors
    ///
    /// The group could not be updated. The next call repeats the commit.
    ///
    /// # Cancel safety
    ///
    /// As after an error.
    pub async fn commit(&mut self, upto: Place) -> Result<bool, KvError> {
        self.skip_poll_numbers();
        let mut has_moved = false;
        if let Some(Delivered { mask, next, committed, .. }) = &mut self.delivered
            && *committed < Some(upto.min(*next))
        {
            let partitions = &mut self.assignment.partitions;
            has_moved = *mask & !mask_of(partitions) != 0;
            advance(partitions, *mask, *committed.insert(upto.min(*next)));
        }
        // The member keeps its streams while it may handle the rest of the batch.
        let is_partial = self.unfinished() != 0;
        let is_held =
            if is_partial { self.renew().await? } else { self.sync(SyncStep::Rebalance).await? };
        Ok(is_held && !has_moved)
    }

    /// Renews the lease while a batch takes long. Returns `false` if it had ended; abandon the
    /// batch then.
    ///
    /// # Errors
    ///
    /// The group could not be updated.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the next call continues where this one stopped.
    pub async fn renew(&mut self) -> Result<bool, KvError> {
        let was_member = self.sync(SyncStep::Renew).await?;
        // A renewal shares no streams, so the next poll must do that.
        self.sync_at = Instant::now();
        // A cancelled sync may have hidden the end of the lease.
        Ok(was_member && self.unfinished() & !mask_of(&self.assignment.partitions) == 0)
    }

    /// Returns the partitions of the last batch as bits, until it is committed to its end.
    fn unfinished(&self) -> u32 {
        self.delivered.filter(|it| it.committed < Some(it.last)).map_or(0, |it| it.mask)
    }

    /// Leaves the group, so that the others take over without waiting for the lease.
    ///
    /// # Errors
    ///
    /// The group could not be updated. The lease then ends by itself.
    ///
    /// # Cancel safety
    ///
    /// As after an error.
    pub async fn leave(mut self) -> Result<(), KvError> {
        self.sync(SyncStep::Leave).await.map(drop)
    }

    /// Returns whether the member had its full share of the streams at its last sync.
    pub fn is_settled(&self) -> bool {
        self.assignment.is_settled
    }

    /// Returns a token with which any process can commit the last batch, and continue as this
    /// member; see [`GroupOptions::receipt`]. Stop using this consumer then.
    pub fn receipt(&self) -> Bytes {
        let mut handled = self.assignment.partitions.clone();
        // After a commit, the caller may have abandoned the rest of the batch.
        if let Some(Delivered { mask, next, committed: None, .. }) = self.delivered {
            advance(&mut handled, mask, next);
        }
        let Self { member, sync_number, .. } = *self;
        let (created, since) = (self.assignment.created, self.reader.since);
        let group_id = sync_number.map(|_| group_id(&self.reader.shard, &self.group));
        let mut bytes = Vec::new();
        envelope::write_body(
            &mut bytes,
            &Receipt { member, created, since, handled, sync_number, group_id },
        );
        bytes.into()
    }

    /// Makes the next sync outrank the polls of any other consumer that continues as this member.
    fn skip_poll_numbers(&mut self) {
        self.sync_number = self.sync_number.map(|last| last.saturating_add(POLL_SYNCS));
    }

    /// Fails if the last read has found a loss of which the group did not know.
    async fn report_loss(&mut self) -> Result<(), SubscriptionError> {
        if self.loss.key().is_some() && self.loss.finish().await.1 {
            return Err(SubscriptionError::Lost);
        }
        Ok(())
    }

    /// Reports the positions, and takes the group's assignment. Returns whether the lease was
    /// valid.
    async fn sync(&mut self, step: SyncStep) -> Result<bool, KvError> {
        let request = GroupSync {
            group: self.group.clone(),
            member: self.member,
            lease_ms: u64::try_from(self.lease.as_millis()).unwrap_or(u64::MAX),
            created: self.assignment.created,
            handled: self.assignment.partitions.clone(),
            step,
        };
        let interval = self.lease / 3;
        // The reply to an older sync would leave too little of its lease.
        let fits = |(began, sent): &(Instant, _)| *sent == request && began.elapsed() < interval;
        if !self.syncing.key().is_some_and(fits) {
            // Without a reply the assignment is unknown, so the next poll must sync first.
            self.sync_at = Instant::now();
            let (store, shard) = (self.reader.store.clone(), self.reader.shard.clone());
            self.sync_number = self.sync_number.map(|last| last.saturating_add(1));
            let sent = store.sync_group(shard, request.clone(), self.sync_number);
            self.syncing.start((self.sync_at, request), sent);
        }
        let ((began, _), synced) = self.syncing.finish().await;
        let (assignment, is_numbered) = synced?;
        // The member knows of no removals in the partitions that it takes over.
        if mask_of(&assignment.partitions) & !mask_of(&self.assignment.partitions) != 0 {
            // A group cannot have missed the events that were removed before it existed, unless it
            // continues from a stored position.
            self.reader.since = if self.has_position { 0 } else { assignment.created };
        }
        self.assignment = assignment;
        if is_numbered {
            self.sync_number.get_or_insert(0);
        }
        self.sync_at = began + if self.is_settled() { interval } else { UNSETTLED_INTERVAL };
        Ok(self.assignment.was_member)
    }
}

fn mask_of(partitions: &[(u8, Place)]) -> u32 {
    partitions.iter().fold(0, |mask, (number, _)| mask | bit(*number))
}

fn bit(partition: u8) -> u32 {
    1_u32.checked_shl(partition.into()).unwrap_or(0)
}

/// Raises the positions of the partitions in `mask`.
fn advance(partitions: &mut [(u8, Place)], mask: u32, upto: Place) {
    for (_, handled) in partitions.iter_mut().filter(|(number, _)| mask & bit(*number) != 0) {
        *handled = upto.max(*handled);
    }
}
