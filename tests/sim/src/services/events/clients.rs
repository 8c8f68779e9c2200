//! The operations of writers, archivers and members of a consumer group on a few streams.

use bytes::Bytes;
use quorate_replicator::FrameId;
use quorate_services::events::limits::{APPEND_EVENTS_MAX, LEASE_MS_MIN};
use quorate_services::events::protocol::{self, GroupSync, SyncStep};
use quorate_services::events::{ArchiveJob, Filter, Place};
use quorate_shard::envelope::encode_op;

use super::model::EventModel;
use super::stream::end_of;

/// The names of the streams. One is a prefix of another, because events are keyed by name.
pub(super) const STREAMS: [&str; 4] = ["order-1", "order-12", "user-1", "user-2"];
pub(super) const PREFIX: &str = "order-";

/// The empty type, status or value stands for none.
pub(super) const TYPES: [&str; 3] = ["paid", "sent", ""];
pub(super) const STATUSES: [&str; 3] = ["open", "done", ""];
pub(super) const LABEL: &str = "owner";
pub(super) const VALUES: [&str; 3] = ["ann", "bob", ""];

pub(super) const GROUP: &str = "billing";

/// One in this many appends has the most events, so that a stream is deleted in several steps.
const LARGEST_IN: u32 = 300;

/// Returns an operation. Its view of the stream is often stale by the time that it is applied.
pub(super) fn draw(model: &EventModel, rng: &mut fastrand::Rng, id: FrameId) -> Bytes {
    let name = pick(rng, &STREAMS);
    let stream = model.stream(name);
    let expected =
        (rng.u8(..3) > 0).then(|| stream.last.saturating_sub(rng.u64(..12).saturating_sub(8)));
    let (upto, data) = (rng.u64(stream.last / 2..=stream.last), Bytes::from(id.serial.to_string()));
    // The model does not know the revisions of future jobs, so clients must not guess them.
    let job = stream.job.and_then(|job| job.revision);
    let lease_ms = LEASE_MS_MIN + rng.u64(..500);
    match rng.u8(..100) {
        // A closed stream refuses all writers, so archivers tend to it more often.
        0..15 if job.is_some() => encode_op(protocol::LEASE, &(None::<ArchiveJob>, lease_ms)),
        15..35 if job.is_some() => encode_op(protocol::DELETE, &(name, None::<u64>, job)),
        0..55 => append(model, name, expected, rng, id),
        55..61 if upto > 0 => encode_op(protocol::SAVE_AS_OF, &(name, upto, data, model.revision)),
        55..65 => encode_op(protocol::SAVE, &(name, upto + 1, data)),
        65..69 => encode_op(protocol::TRIM, &(name, Place::END)),
        69..73 => encode_op(protocol::TRIM, &(name, place(model, rng))),
        73..77 => encode_op(protocol::CLOSE, &(name, expected)),
        77..79 => encode_op(protocol::DELETE, &(name, expected, None::<u64>)),
        79..82 => {
            let revision = job.unwrap_or_else(|| rng.u64(..=model.revision));
            match rng.bool() {
                true => encode_op(protocol::DELETE, &(name, None::<u64>, Some(revision))),
                false => encode_op(
                    protocol::LEASE,
                    &(Some(ArchiveJob { stream: name.into(), revision }), lease_ms),
                ),
            }
        }
        82..83 => encode_op(protocol::REMOVE_GROUP, &GROUP),
        _ => encode_op(protocol::SYNC_GROUP, &sync(model, lease_ms, rng)),
    }
}

fn append(
    model: &EventModel,
    name: &str,
    expected: Option<u64>,
    rng: &mut fastrand::Rng,
    id: FrameId,
) -> Bytes {
    let status = (rng.u8(..4) == 0).then(|| pick(rng, &STATUSES));
    let labels = Vec::from_iter((rng.u8(..4) == 0).then(|| (LABEL, pick(rng, &VALUES))));
    if rng.u32(..LARGEST_IN) == 0 {
        let events = vec![Bytes::new(); APPEND_EVENTS_MAX];
        return encode_op(protocol::APPEND, &(name, expected, events, status, labels));
    }
    let data = |index| Bytes::from(format!("{}/{index}", id.serial));
    let events: Vec<_> = (0..rng.u8(..4)).map(data).collect();
    if rng.u8(..3) == 0 {
        return encode_op(protocol::APPEND, &(name, expected, events, status, labels));
    }
    // The clocks of writers disagree, and do not order events.
    let (as_of, time_ms) = (Some(model.revision), rng.u64(..1 << 41));
    let events: Vec<_> = events.into_iter().map(|data| (pick(rng, &TYPES), data)).collect();
    encode_op(protocol::APPEND_TIMED, &(name, expected, as_of, time_ms, events, status, labels))
}

fn sync(model: &EventModel, lease_ms: u64, rng: &mut fastrand::Rng) -> GroupSync {
    let (group, member) = (GROUP.into(), rng.u64(1..=3));
    let Some(known) = model.group.as_ref().filter(|_| rng.u8(..8) > 0) else {
        let (filter, after) = (Filter::default().prefix(PREFIX), rng.bool().then(Place::default));
        let step = SyncStep::Join { filter, after };
        return GroupSync { group, member, lease_ms, created: 0, handled: Vec::new(), step };
    };
    let place = if rng.bool() { end_of(model.revision) } else { place(model, rng) };
    let owned = known.owners.iter().filter(|(_, owner)| **owner == member);
    let handled = owned.map(|(partition, _)| (*partition, place)).collect();
    let step = match rng.u8(..8) {
        0 => SyncStep::Leave,
        1..3 => SyncStep::Renew,
        _ => SyncStep::Rebalance,
    };
    GroupSync { group, member, lease_ms, created: known.created, handled, step }
}

/// Returns a recent position, which may lie within an append.
pub(super) fn place(model: &EventModel, rng: &mut fastrand::Rng) -> Place {
    let stream = model.stream(pick(rng, &STREAMS));
    match rng.choice(&stream.events) {
        Some(event) if rng.bool() => event.place,
        _ => end_of(model.revision.saturating_sub(rng.u64(..30))),
    }
}

pub(super) fn pick(rng: &mut fastrand::Rng, names: &[&'static str]) -> &'static str {
    names[rng.usize(..names.len())]
}

/// Returns a filter without a label.
pub(super) fn filter(rng: &mut fastrand::Rng) -> Filter {
    match rng.u8(..5) {
        0 => Filter::default().prefix(PREFIX),
        1 => Filter::default().stream(STREAMS[0]),
        2 => Filter::default().event_type(TYPES[0]),
        _ => Filter::default(),
    }
}
