//! The state of consumer groups: members with leases, and partitions with owners and positions.
//!
//! A partition changes its owner only when the owner has no events in flight, or its lease has
//! ended. No two members with a lease thus handle the same stream at the same time.

use std::collections::BTreeMap;
use std::ops::Bound;

use quorate_replicator::LogTime;
use quorate_shard::{Refusal, RowView, ShardContext, ShardView, envelope};
use serde::{Deserialize, Serialize};

use crate::events::keys::{self, GROUPS, check_name};
use crate::events::limits::{GROUPS_MAX, PARTITIONS};
use crate::events::protocol::{self, Assignment, GroupSync, SyncStep};
use crate::events::{Filter, Place, legacy};

/// How many sync numbers after that of a join are left to polls, which count up by one. Other calls
/// of a member skip them. This exceeds the syncs of the longest HTTP request, and must not change.
pub(crate) const POLL_SYNCS: u64 = 1024;

/// A consumer group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Group {
    /// Its name.
    pub name: String,
    /// The events that it gets.
    pub filter: Filter,
    /// The number of members that hold a lease.
    pub members: u64,
    /// The group has handled all its events up to this position.
    pub position: Place,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GroupRow {
    /// Distinguishes the group from a removed one of the same name.
    created: u64,
    filter: Filter,
    /// The end of each member's lease.
    members: BTreeMap<u64, LogTime>,
    partitions: [Partition; PARTITIONS],
    /// For each partition, the revision up to which the members know of removals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reported: Option<[u64; PARTITIONS]>,
    /// The highest number among each member's syncs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sync_numbers: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Partition {
    owner: Option<u64>,
    handled: Place,
}

impl GroupRow {
    pub(crate) fn decode(row: &[u8]) -> Option<Self> {
        envelope::decode_body(row).ok()
    }

    fn of(row: RowView<'_>) -> Self {
        Self::decode(row.bytes()).expect("checked when it was restored")
    }

    fn write(&self, context: &mut ShardContext<'_>, key: &[u8]) -> Result<(), Refusal> {
        let mut row = Vec::new();
        envelope::write_body(&mut row, self);
        let deadline = self.members.values().min().copied();
        // Trims wait for the group, so it must advance in a full namespace. Its row is bounded.
        match !legacy::limits_group_rows(context.protocol()) && context.get(GROUPS, key).is_some() {
            true => context.put_beyond_limits(GROUPS, key, deadline, &[&row]),
            false => context.put(GROUPS, key, deadline, &[&row]),
        }
    }

    /// Removes the members for which `stays` is false, and frees their partitions.
    fn retain_members(&mut self, stays: impl Fn(u64, LogTime) -> bool) {
        self.members.retain(|member, until| stays(*member, *until));
        self.sync_numbers.retain(|member, _| self.members.contains_key(member));
        for partition in &mut self.partitions {
            partition.owner = partition.owner.filter(|owner| self.members.contains_key(owner));
        }
    }

    /// Records the number of a sync. Returns `false` if that sync, or a later one, was applied.
    ///
    /// After a repeated join, two calls poll as the member, and either may have given it a batch.
    /// The numbers of their polls then count as applied.
    fn note_sync(&mut self, member: u64, number: u64, is_join: bool) -> bool {
        // Fields are stored by position, so the one before must be present.
        self.reported.get_or_insert_default();
        let is_new = self.sync_numbers.get(&member).is_none_or(|last| *last < number);
        let polls = if is_join && !is_new { POLL_SYNCS } else { 0 };
        let last = self.sync_numbers.entry(member).or_default();
        *last = number.saturating_add(polls).max(*last);
        is_new
    }

    /// Returns the number of partitions that a member should own.
    fn share(&self, member: u64) -> usize {
        let Some(rank) = self.members.keys().position(|id| *id == member) else { return 0 };
        let members = self.members.len();
        PARTITIONS / members + usize::from(rank < PARTITIONS % members)
    }

    /// Moves a member towards its share: it frees its surplus, or takes free partitions.
    fn rebalance(&mut self, member: u64, may_free: bool) {
        let share = self.share(member);
        let mut owned = self.partitions.iter().filter(|it| it.owner == Some(member)).count();
        for Partition { owner, .. } in &mut self.partitions {
            if may_free && owned > share && *owner == Some(member) {
                (*owner, owned) = (None, owned - 1);
            } else if owned < share && owner.is_none() {
                (*owner, owned) = (Some(member), owned + 1);
            }
        }
    }
}

pub(crate) fn sync(body: &[u8], context: &mut ShardContext<'_>) -> Result<Assignment, Refusal> {
    let (request, number) = match envelope::decode_body::<(GroupSync, u64)>(body) {
        Ok((request, number)) if !legacy::lacks_numbered_syncs(context.protocol()) => {
            (request, Some(number))
        }
        _ => (envelope::decode_body(body)?, None),
    };
    keys::check_lease(request.lease_ms)?;
    let mut group = open(&request, context)?;
    let GroupSync { group: name, member, lease_ms, handled, step, .. } = request;
    // Handled events stay handled, so a member may report them after it has lost their partition.
    for (number, place) in handled {
        let partition = group.partitions.get_mut(usize::from(number));
        // This text is hashed into the history and must not change.
        let partition =
            partition.ok_or_else(|| Refusal::malformed("a partition does not exist"))?;
        check_reached(place, context)?;
        partition.handled = partition.handled.max(place);
    }
    let was_member = group.members.contains_key(&member);
    if step == SyncStep::Leave {
        group.retain_members(|id, _| id != member);
    } else {
        group.members.insert(member, context.log_time().plus_ms(lease_ms));
        // This text is hashed into the history and must not change.
        Refusal::at_most("number of members", group.members.len() as u64, PARTITIONS as u64)?;
        // A late sync may arrive while the member handles its next batch.
        let is_join = matches!(step, SyncStep::Join { .. });
        let is_new = number.is_none_or(|number| group.note_sync(member, number, is_join));
        if step != SyncStep::Renew {
            group.rebalance(member, is_new);
        }
    }
    group.write(context, name.as_bytes())?;
    let owned = (0..).zip(&group.partitions).filter(|(_, it)| it.owner == Some(member));
    let partitions: Vec<_> = owned.map(|(number, it)| (number, it.handled)).collect();
    let is_settled = partitions.len() >= group.share(member);
    Ok(Assignment { created: group.created, was_member, is_settled, partitions })
}

/// Records that members know of the removals up to a revision, and returns the lowest revision
/// that their partitions had. Returns `None` if `body` is not such a request.
pub(crate) fn record_loss(
    body: &[u8],
    context: &mut ShardContext<'_>,
) -> Result<Option<u64>, Refusal> {
    let request = envelope::decode_body::<(&str, u64, u32, u64)>(body).ok();
    let Some((name, created, partitions, revision)) =
        request.filter(|_| !legacy::lacks_loss_records(context.protocol()))
    else {
        return Ok(None);
    };
    check_name(name)?;
    check_reached(Place::end_of(revision), context)?;
    let stored = context.get(GROUPS, name.as_bytes()).map(GroupRow::of);
    let mut group = stored.filter(|it| it.created == created).ok_or_else(removed)?;
    let mut previous = revision;
    for (number, reported) in group.reported.get_or_insert_default().iter_mut().enumerate() {
        if partitions & (1 << number) != 0 {
            (previous, *reported) = (previous.min(*reported), revision.max(*reported));
        }
    }
    group.write(context, name.as_bytes())?;
    Ok(Some(previous))
}

fn removed() -> Refusal {
    // This text is hashed into the history and must not change.
    Refusal::Other { code: protocol::NO_GROUP, detail: "the consumer group was removed".into() }
}

/// Returns the group of a request, which a first join may create.
fn open(request: &GroupSync, context: &ShardContext<'_>) -> Result<GroupRow, Refusal> {
    check_name(&request.group)?;
    let stored = context.get(GROUPS, request.group.as_bytes()).map(GroupRow::of);
    // These texts are hashed into the history and must not change.
    if request.created != 0 && stored.as_ref().is_none_or(|it| it.created != request.created) {
        return Err(removed());
    }
    match (stored, &request.step) {
        (Some(group), SyncStep::Join { filter, .. }) if *filter != group.filter => {
            let detail = "the consumer group has another filter; use that, or another name".into();
            Err(Refusal::Other { code: protocol::OTHER_FILTER, detail })
        }
        (Some(group), _) => Ok(group),
        (None, SyncStep::Join { filter, after }) => {
            filter.check()?;
            let groups = context.range(GROUPS, Bound::Unbounded, Bound::Unbounded).count() + 1;
            Refusal::at_most("number of consumer groups", groups as u64, GROUPS_MAX as u64)?;
            let handled = after.unwrap_or_else(|| Place::end_of(context.revision_reached()));
            check_reached(handled, context)?;
            Ok(GroupRow {
                created: context.revision(),
                filter: filter.clone(),
                members: BTreeMap::new(),
                partitions: [Partition { owner: None, handled }; PARTITIONS],
                reported: None,
                sync_numbers: BTreeMap::new(),
            })
        }
        (None, _) => Err(Refusal::malformed("a member has not joined its group")),
    }
}

/// Refuses a position in the future, with which a group would skip events.
fn check_reached(place: Place, context: &ShardContext<'_>) -> Result<(), Refusal> {
    // This text is hashed into the history and must not change.
    Refusal::at_most("revision of a position", place.revision, context.revision_reached())
}

/// Removes the members whose lease has ended.
pub(crate) fn expire(context: &mut ShardContext<'_>, key: &[u8]) -> Result<(), Refusal> {
    let Some(mut group) = context.get(GROUPS, key).map(GroupRow::of) else { return Ok(()) };
    let now = context.log_time();
    group.retain_members(|_, until| until > now);
    group.write(context, key)
}

pub(crate) fn remove(body: &[u8], context: &mut ShardContext<'_>) -> Result<bool, Refusal> {
    let name: &str = envelope::decode_body(body)?;
    check_name(name)?;
    Ok(context.remove(GROUPS, name.as_bytes()))
}

pub(crate) fn list(view: ShardView<'_>) -> Vec<Group> {
    let describe = |(name, row)| {
        let GroupRow { filter, members, partitions, .. } = GroupRow::of(row);
        let position = partitions.iter().map(|it| it.handled).min().unwrap_or_default();
        Group { name: keys::text(name).into(), filter, members: members.len() as u64, position }
    };
    view.range(GROUPS, Bound::Unbounded, Bound::Unbounded).map(describe).collect()
}

pub(crate) fn all(context: &ShardContext<'_>) -> Vec<GroupRow> {
    let rows = context.range(GROUPS, Bound::Unbounded, Bound::Unbounded);
    rows.map(|(_, row)| GroupRow::of(row)).collect()
}

pub(crate) fn all_in(view: ShardView<'_>) -> Vec<GroupRow> {
    let rows = view.range(GROUPS, Bound::Unbounded, Bound::Unbounded);
    rows.map(|(_, row)| GroupRow::of(row)).collect()
}

/// Returns the position up to which no group needs the events of `stream`.
pub(crate) fn handled_by_all(groups: &[GroupRow], stream: &str) -> Place {
    let partition = usize::from(protocol::partition(stream));
    let readers = groups.iter().filter(|group| group.filter.has_stream(stream));
    readers.map(|group| group.partitions[partition].handled).min().unwrap_or(Place::END)
}
