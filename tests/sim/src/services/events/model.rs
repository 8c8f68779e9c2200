//! The specification of the event store: streams, their archive jobs, and one consumer group.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_services::events::limits::TRIM_EVENTS_MAX;
use quorate_services::events::protocol::{Assignment, GroupSync, SyncStep};
use quorate_services::events::{Appended, ArchiveJob, Place, Removed, Saved};

use super::group::Group;
use super::stream::{Event, Job, Status, Stream, end_of};
use crate::services::replay::Step;
use crate::services::wire::{check_equal, check_refused, check_reply, decode};
use crate::violation::{Checked, violation};

/// The reply to a conflict has room for at least this many of the clients' events.
const MISSED_MIN: usize = 8;

#[derive(Debug)]
pub(super) struct Append {
    pub(super) expected: Option<u64>,
    pub(super) as_of: Option<u64>,
    /// `None` for the operation of release a58d63e.
    pub(super) time_ms: Option<u64>,
    /// The type, which may be empty, and the data of each event.
    pub(super) events: Vec<(String, Bytes)>,
    pub(super) status: Option<String>,
    pub(super) labels: Vec<(String, String)>,
}

/// A trim or a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Removal {
    /// Whether the service records its stream and revision. Old protocol versions do not for trims.
    pub(super) is_recorded: bool,
}

/// The events that remain of a deleted stream. Its name cannot be used until they are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Purge {
    events: usize,
    /// The log time of the previous step.
    stepped: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventModel {
    /// The newest revision that a node has shown.
    pub(super) revision: u64,
    /// The streams, shared with the earlier states in which they are the same.
    pub(super) streams: BTreeMap<String, Arc<Stream>>,
    purges: BTreeMap<String, Purge>,
    pub(super) group: Option<Group>,
    /// The newest removed event of each name.
    pub(super) newest_removed: BTreeMap<String, Place>,
    /// The events that the last batch has appended, and those that it has removed.
    pub(super) appended: Vec<(String, Event)>,
    pub(super) removed: Vec<(Place, Removal)>,
}

impl EventModel {
    pub(super) fn stream(&self, name: &str) -> Arc<Stream> {
        self.streams.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn stream_mut(&mut self, name: &str) -> &mut Stream {
        Arc::make_mut(self.streams.entry(name.into()).or_default())
    }

    /// Returns whether appends, snapshots and trims are refused.
    fn is_frozen(&self, name: &str, step: &mut Step<'_>) -> bool {
        let (is_closed, is_purging) =
            (self.stream(name).job.is_some(), self.purges.contains_key(name));
        if is_closed {
            step.coverage.count("writes to closed streams");
        }
        is_closed || is_purging
    }

    /// Returns the position after which the consumer group needs the events of a stream.
    fn needed_after(&self, name: &str) -> Place {
        self.group.as_ref().map_or(Place::END, |group| group.position(name))
    }

    /// Returns whether an archiver may lease the job of a stream.
    pub(super) fn is_ready(&self, name: &str) -> bool {
        let stream = self.stream(name);
        let newest = stream.events.last().map_or(0, |event| event.place.revision);
        stream.job.is_some_and(|job| job.leased_until.is_none())
            && self.needed_after(name) >= end_of(newest)
    }

    /// Ends the leases that have expired, and continues deletions.
    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        self.appended.clear();
        self.removed.clear();
        for stream in self.streams.values_mut() {
            if let Some(job) = stream.job
                && job.leased_until.is_some_and(|until| until <= step.now)
            {
                Arc::make_mut(stream).job = Some(Job { leased_until: None, ..job });
                step.coverage.count("expired jobs");
            }
        }
        for purge in self.purges.values_mut().filter(|purge| purge.stepped < step.now) {
            *purge =
                Purge { events: purge.events.saturating_sub(TRIM_EVENTS_MAX), stepped: step.now };
        }
        self.purges.retain(|_, purge| purge.events > 0);
        if let Some(group) = &mut self.group {
            group.expire(step);
        }
    }

    pub(super) fn append(
        &mut self,
        name: &str,
        append: Append,
        reply: &[u8],
        step: &mut Step<'_>,
    ) -> Checked {
        if self.is_frozen(name, step) {
            return check_refused(reply);
        }
        let Append { expected, as_of, time_ms, events, status, labels } = append;
        let (before, found) = (self.stream(name), decode(reply)?);
        if let Some(expected) = expected {
            if expected > 0 && as_of.is_some_and(|revision| revision < before.created) {
                step.coverage.count("appends to replaced streams");
                return check_equal(
                    "the reply",
                    found,
                    Appended::Conflict { last: before.last, missed: Vec::new() },
                );
            }
            if expected != before.last {
                step.coverage.count("conflicts");
                return check_conflict(found, &before, expected, time_ms.is_some());
            }
        }
        let Appended::Done { last, revision } = found else {
            return violation(format!("the reply is {found:?}, expected a success"));
        };
        check_equal("the last event", last, before.last + events.len() as u64)?;
        if revision < self.revision + u64::from(!events.is_empty()) {
            return violation(format!(
                "an append has revision {revision}, after {}",
                self.revision
            ));
        }
        self.revision = revision;
        let event = |(number, (event_type, data)): (u64, (String, Bytes))| {
            let event_type = Some(event_type).filter(|it| !it.is_empty());
            Event { place: Place { revision, number }, data, time_ms, event_type }
        };
        let events: Vec<_> = (before.last + 1..).zip(events).map(event).collect();
        self.appended.extend(events.iter().map(|event| (name.into(), event.clone())));
        let stream = self.stream_mut(name);
        if stream.last == 0 && last > 0 {
            stream.created = revision;
        }
        stream.last = last;
        stream.events.extend(events);
        if let Some(name) = status {
            stream.status = (!name.is_empty()).then_some(Status { name, since: step.now, time_ms });
        }
        stream.labels.extend(labels);
        stream.labels.retain(|_, value| !value.is_empty());
        step.coverage.count("appends");
        Ok(())
    }

    pub(super) fn save(
        &mut self,
        name: &str,
        (upto, data): (u64, Bytes),
        as_of: Option<u64>,
        reply: &[u8],
        step: &mut Step<'_>,
    ) -> Checked {
        if self.is_frozen(name, step) {
            return check_refused(reply);
        }
        let stream = self.stream(name);
        let is_replaced = as_of.is_some_and(|revision| revision < stream.created);
        let expected = match &stream.snapshot {
            _ if upto > stream.last || is_replaced => Saved::Ahead { last: stream.last },
            Some((stored, _)) if *stored > upto => Saved::Older { upto: *stored },
            _ => {
                self.stream_mut(name).snapshot = Some((upto, data));
                Saved::Done
            }
        };
        check_reply(reply, expected)
    }

    pub(super) fn trim(
        &mut self,
        name: &str,
        read: Place,
        reply: &[u8],
        step: &mut Step<'_>,
    ) -> Checked {
        if self.is_frozen(name, step) {
            return check_refused(reply);
        }
        let (stream, read) = (self.stream(name), read.min(self.needed_after(name)));
        let upto = stream.snapshot.as_ref().map_or(0, |(upto, _)| *upto);
        let covered =
            stream.events.iter().filter(|it| it.place.number <= upto && it.place <= read).count();
        let count = covered.min(TRIM_EVENTS_MAX);
        if count > 0 {
            self.stream_mut(name).events.drain(..count);
            self.record_removal(name, &stream.events[..count], step.records_details);
            step.coverage.count("trims");
        }
        check_reply(reply, (count, covered > count))
    }

    fn record_removal(&mut self, name: &str, events: &[Event], is_recorded: bool) {
        let removal = Removal { is_recorded };
        self.removed.extend(events.iter().map(|event| (event.place, removal)));
        self.newest_removed.extend(events.last().map(|event| (name.into(), event.place)));
    }

    pub(super) fn close(&mut self, name: &str, expected: Option<u64>) -> Removed {
        let outcome = self.may_remove(name, expected);
        if matches!(outcome, Removed::Done { .. }) {
            self.stream_mut(name).job.get_or_insert_default();
        }
        outcome
    }

    fn may_remove(&self, name: &str, expected: Option<u64>) -> Removed {
        let stream = self.stream(name);
        match stream.last {
            _ if !stream.exists() => Removed::Missing,
            last if expected.is_some_and(|expected| expected != last) => Removed::Conflict { last },
            last => Removed::Done { last },
        }
    }

    /// Returns whether a stream was closed at this revision, and is not deleted yet.
    fn has_job(&self, name: &str, revision: u64) -> bool {
        self.stream(name).job.is_some_and(|job| job.revision == Some(revision))
    }

    pub(super) fn lease(
        &mut self,
        wanted: Option<ArchiveJob>,
        until: u64,
        found: Option<ArchiveJob>,
    ) -> Checked {
        match (wanted, &found) {
            (Some(job), _) => {
                let expected = self.has_job(&job.stream, job.revision).then_some(job);
                check_equal("the job", &found, &expected)?;
            }
            (None, Some(job)) if !self.is_ready(&job.stream) => {
                return violation(format!("{job:?} was leased, although it is not ready"));
            }
            (None, Some(_)) => {}
            (None, None) => {
                let ready = self.streams.keys().find(|name| self.is_ready(name));
                check_equal("the job", None, ready)?;
            }
        }
        let Some(ArchiveJob { stream, revision }) = found else { return Ok(()) };
        let job = self.stream_mut(&stream).job.as_mut().expect("the stream is closed");
        job.leased_until = Some(until);
        check_equal("the job's revision", revision, *job.revision.get_or_insert(revision))
    }

    /// Deletes a stream. With the revision of a job, an archiver completes that job.
    pub(super) fn delete(
        &mut self,
        name: &str,
        expected: Option<u64>,
        job: Option<u64>,
        step: &mut Step<'_>,
    ) -> Removed {
        if job.is_some_and(|revision| !self.has_job(name, revision)) {
            return Removed::Missing;
        }
        let outcome = self.may_remove(name, expected);
        if matches!(outcome, Removed::Done { .. }) {
            let stream = self.streams.remove(name).expect("the stream exists");
            self.record_removal(name, &stream.events, true);
            if stream.events.len() > TRIM_EVENTS_MAX {
                let events = stream.events.len() - TRIM_EVENTS_MAX;
                self.purges.insert(name.into(), Purge { events, stepped: step.now });
                step.coverage.count("deletions in steps");
            }
            step.coverage.count(if job.is_some() { "archived streams" } else { "deletions" });
        }
        outcome
    }

    pub(super) fn sync(
        &mut self,
        request: &GroupSync,
        reply: &[u8],
        step: &mut Step<'_>,
    ) -> Checked {
        let created = self.group.as_ref().map(|group| group.created);
        if request.created != 0 && created != Some(request.created) {
            return check_refused(reply);
        }
        let found: Assignment = decode(reply)?;
        if let (None, SyncStep::Join { filter, after }) = (&self.group, &request.step) {
            if found.created <= self.revision {
                return violation(format!("a new group has the old revision {}", found.created));
            }
            self.revision = found.created;
            let start = after.unwrap_or_else(|| end_of(found.created - 1));
            self.group = Some(Group::new(found.created, filter.clone(), start));
        }
        step.coverage.count("syncs of members");
        self.group.as_mut().expect("a member joins first").sync(request, &found, step.now)
    }
}

/// Checks the reply to an append that expected another last event.
fn check_conflict(found: Appended, stream: &Stream, expected: u64, is_full: bool) -> Checked {
    let Appended::Conflict { last, missed } = found else {
        return violation(format!("an append after event {expected} of {} succeeded", stream.last));
    };
    check_equal("the last event", last, stream.last)?;
    let all = stream.events_after(expected).unwrap_or_default().iter();
    let expected = all.take(missed.len().max(MISSED_MIN)).map(|event| event.shown(is_full));
    check_equal(
        "the list of missed events",
        missed.iter().map(Event::of).collect::<Vec<_>>(),
        expected.collect(),
    )
}
