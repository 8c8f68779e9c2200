//! Consumer groups in the state machine.

use bytes::Bytes;
use quorate_services::events::limits::{GROUPS_MAX, PARTITIONS};
use quorate_services::events::protocol::{
    Assignment, GroupSync, NO_GROUP, OTHER_FILTER, SyncStep, partition,
};
use quorate_services::events::{ArchiveJob, Filter, Group, Place, Removed, Saved};
use quorate_shard::kv::Op;
use quorate_shard::{Limits, Refusal, envelope};

use crate::events::support::*;

fn sync(harness: &mut Harness, request: GroupSync) -> Result<Assignment, Refusal> {
    harness.call(SYNC_GROUP, &request)
}

/// Returns the partitions that a member has after a step.
fn step(harness: &mut Harness, member: u64, step: SyncStep) -> Vec<u8> {
    let assignment = sync(harness, GroupSync { step, ..join(member) }).unwrap();
    assignment.partitions.into_iter().map(|(number, _)| number).collect()
}

#[test]
fn partitions_of_streams_do_not_change() {
    assert_eq!(["a", "order-1", "order-2"].map(partition), [0, 18, 11]);
}

#[test]
fn partition_moves_only_when_its_owner_is_idle_gone_or_expired() {
    let harness = &mut harness();
    assert_eq!(sync(harness, join(1)).unwrap().partitions.len(), 32);
    let second = sync(harness, join(2)).unwrap();
    assert!(second.partitions.is_empty() && !second.is_settled);
    assert_eq!(step(harness, 1, SyncStep::Renew).len(), 32);
    assert!(step(harness, 2, SyncStep::Rebalance).is_empty());
    assert_eq!(step(harness, 1, SyncStep::Rebalance), Vec::from_iter(16..32));
    assert_eq!(step(harness, 2, SyncStep::Rebalance), Vec::from_iter(0..16));

    harness.reopen(builder());
    harness.pass(999);
    assert_eq!(step(harness, 2, SyncStep::Rebalance).len(), 16);
    harness.pass(1);
    assert_eq!(step(harness, 2, SyncStep::Rebalance).len(), 32);
    let late = sync(harness, join(1)).unwrap();
    assert!(!late.was_member && late.partitions.is_empty());
    assert!(step(harness, 2, SyncStep::Leave).is_empty());
    assert_eq!(step(harness, 1, SyncStep::Rebalance).len(), 32);
}

#[test]
fn trim_and_archive_wait_for_the_groups_that_read_the_stream() {
    let harness = &mut harness();
    let _ = (harness.append("a1", 2).unwrap(), harness.append("b", 1).unwrap());
    assert_eq!(harness.call(SAVE, &("a1", 2, Bytes::new())), Ok(Saved::Done));
    let commit = |harness: &mut Harness, revision, number| {
        let step =
            SyncStep::Join { filter: Filter::default().prefix("a"), after: Some(Place::default()) };
        let handled = vec![(partition("a1"), Place { revision, number })];
        sync(harness, GroupSync { step, handled, ..join(1) }).unwrap();
    };
    commit(harness, 1, 1);
    // A position never goes back.
    commit(harness, 0, 0);
    assert_eq!(harness.call::<Trimmed>(TRIM, &("a1", Place::END)), Ok((1, false)));
    for stream in ["a1", "b"] {
        let _: Removed = harness.call(CLOSE, &(stream, ())).unwrap();
    }
    let lease = |harness: &mut Harness| {
        harness.call::<Option<ArchiveJob>>(LEASE, &((), 1000)).unwrap().map(|job| job.stream)
    };
    assert_eq!([lease(harness), lease(harness)], [Some("b".into()), None]);
    commit(harness, 1, u64::MAX);
    assert_eq!(lease(harness), Some("a1".into()));
}

#[test]
fn mistakes_and_limits_are_refused() {
    let harness = &mut harness();
    let created = sync(harness, join(0)).unwrap().created;
    let step = SyncStep::Join { filter: Filter::default().prefix("a"), after: None };
    assert_eq!(code(sync(harness, GroupSync { step, ..join(1) })), OTHER_FILTER);
    for handled in [(0, Place { revision: 2, number: 0 }), (32, Place::default())] {
        assert!(sync(harness, GroupSync { handled: vec![handled], ..join(0) }).is_err());
    }
    assert!(sync(harness, GroupSync { lease_ms: 999, ..join(0) }).is_err());
    let members = (0..99).take_while(|member| sync(harness, join(*member)).is_ok());
    assert_eq!(members.count(), PARTITIONS);
    assert_eq!(harness.ask::<Vec<Group>>(GROUPS, &()).unwrap()[0].members, 32);

    assert_eq!(harness.call(REMOVE_GROUP, &"g"), Ok(true));
    sync(harness, join(1)).unwrap();
    assert_eq!(code(sync(harness, GroupSync { created, ..join(0) })), NO_GROUP);
    let named = |number: &u8| GroupSync { group: number.to_string(), ..join(0) };
    let groups = (0..99).take_while(|number| sync(harness, named(number)).is_ok());
    assert_eq!(groups.count() + 1, GROUPS_MAX);
}

#[test]
fn group_stores_reported_losses_for_each_partition_from_protocol_4() {
    let harness = &mut harness();
    let created = sync(harness, join(1)).unwrap().created;
    let record = |harness: &mut Harness, created, partitions: u32, revision: u64| {
        harness.call::<u64>(SYNC_GROUP, &("g", created, partitions, revision))
    };
    harness.protocol = 3;
    let as_released = harness.call::<u64>(SYNC_GROUP, &"no sync");
    assert_eq!(record(harness, created, 0b01, 1), as_released);
    harness.protocol = 4;
    assert_eq!(record(harness, created, 0b01, 1), Ok(0));
    harness.reopen(builder());
    assert_eq!(record(harness, created, 0b01, 2), Ok(1));
    assert_eq!(record(harness, created, 0b11, 2), Ok(0));
    assert_eq!(code(record(harness, created + 1, 0b01, 2)), NO_GROUP);
    record(harness, created, 0b01, 99).expect_err("that revision is in the future");
}

#[test]
fn numbered_sync_needs_protocol_6_and_its_number_is_stored() {
    let harness = &mut harness();
    let owned = |harness: &mut Harness, number: u64| {
        harness.call::<Assignment>(SYNC_GROUP, &(join(1), number)).map(|it| it.partitions.len())
    };
    harness.protocol = 5;
    assert!(matches!(owned(harness, 1), Err(Refusal::Malformed { .. })));
    harness.protocol = 6;
    assert_eq!(owned(harness, 1), Ok(32));
    sync(harness, join(2)).unwrap();
    harness.reopen(builder());
    // A repeated join also uses up the numbers of its polls.
    let owned = [0, 1, 2, 2000].map(|number| owned(harness, number));
    assert_eq!(owned, [Ok(32), Ok(32), Ok(32), Ok(16)]);
}

#[test]
fn only_an_existing_group_works_in_a_full_state() {
    let mut limits = Limits::default();
    (limits.state_bytes_max, limits.changes_max) = (4096, 0);
    let harness = &mut harness_with(limits);
    sync(harness, join(1)).unwrap();
    let fits = |bytes: &usize| {
        let answer = harness.propose(Op::put(b"filler", &vec![0; *bytes]).encode());
        envelope::open_answer(&answer).unwrap().is_ok()
    };
    (0..4096).rev().find(fits).unwrap();
    sync(harness, join(2)).unwrap();
    sync(harness, GroupSync { group: "new".into(), ..join(1) }).unwrap_err();
}
