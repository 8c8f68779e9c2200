//! A subscriber that stores its position with its effects, and may crash after any event. It must
//! get each selected event once and in order, or learn that the event was removed.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use quorate_services::events::protocol::{self, Follow};
use quorate_services::events::{Feed, Filter, Place};
use quorate_shard::envelope;

use super::clients;
use super::model::{EventModel, Removal};
use super::stream::Event;
use crate::coverage::Coverage;
use crate::services::wire::{check_equal, decode};
use crate::violation::{Checked, violation};

/// The most events in an answer.
const PAGE_EVENTS: u64 = 50;

/// The consumer crashes after one in this many events.
const CRASHES_IN: u8 = 20;

#[derive(Clone, Debug)]
struct Selected {
    stream: String,
    event: Event,
    /// Its removal, and the revision after that batch.
    removed: Option<(Removal, u64)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    filter: Filter,
    /// The only state that the consumer keeps over a crash.
    position: Place,
    /// The consumer was notified of the removals up to this revision.
    since: u64,
    /// All events of the model that the filter selects, including removed ones.
    selected: BTreeMap<Place, Selected>,
}

impl Consumer {
    pub(crate) fn new(seed: u64) -> Self {
        let filter = clients::filter(&mut fastrand::Rng::with_seed(!seed));
        Self { filter, position: Place::default(), since: 0, selected: BTreeMap::new() }
    }

    /// Records what the model's last batch has appended and removed.
    pub(crate) fn learn(&mut self, model: &EventModel) {
        for (stream, event) in model.appended.iter().cloned() {
            if event.is_selected(&self.filter, &stream) {
                self.selected.insert(event.place, Selected { stream, event, removed: None });
            }
        }
        for (place, removal) in &model.removed {
            if let Some(selected) = self.selected.get_mut(place) {
                selected.removed = Some((*removal, model.revision));
            }
        }
    }

    /// Returns the query that waits for the next events.
    pub(crate) fn query(&self) -> Bytes {
        let (after, filter, since) = (self.position, self.filter.clone(), self.since);
        let request = Follow { after, max: PAGE_EVENTS, filter, partitions: u32::MAX, since };
        envelope::encode_op(protocol::FOLLOW, &request)
    }

    pub(crate) fn has_news(answer: &[u8]) -> Checked<bool> {
        Ok(!decode::<(Feed, u64)>(answer)?.0.events.is_empty())
    }

    pub(crate) fn receive(
        &mut self,
        answer: &[u8],
        rng: &mut fastrand::Rng,
        coverage: &mut Coverage,
    ) -> Checked {
        let (feed, revision): (Feed, u64) = decode(answer)?;
        if feed.lost {
            self.since = self.since.max(revision);
            coverage.count("reported losses");
        }
        for (stream, event) in &feed.events {
            let event = Event::of(event);
            if event.place <= self.position {
                return violation(format!("a consumer at {:?} got {event:?}", self.position));
            }
            let expected = self.selected.get(&event.place).map(|it| (&it.stream, &it.event));
            check_equal("a consumer's event", Some((stream, &event)), expected)?;
            self.skip_to(Place { number: event.place.number - 1, ..event.place })?;
            self.position = event.place;
            coverage.count("consumed events");
            if rng.u8(..CRASHES_IN) == 0 {
                self.since = 0;
                return Ok(());
            }
        }
        self.skip_to(feed.next)
    }

    /// Advances without events. The consumer must know of the removal of each one that it passes.
    fn skip_to(&mut self, place: Place) -> Checked {
        if place < self.position {
            return violation(format!(
                "a consumer went from {:?} back to {place:?}",
                self.position
            ));
        }
        for (_, skipped) in self.selected.range((Excluded(self.position), Included(place))) {
            let is_known = skipped.removed.is_some_and(|(removal, revision)| {
                // Below protocol version 3, the service knows the revision of the event only.
                self.since
                    >= if removal.is_recorded { revision } else { skipped.event.place.revision }
            });
            if !is_known {
                return violation(format!("a consumer at {:?} missed {skipped:?}", self.position));
            }
        }
        self.position = place;
        Ok(())
    }
}
