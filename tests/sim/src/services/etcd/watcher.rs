//! A watcher of all keys. It must get each revision once and in order, or learn of a compaction.

use bytes::Bytes;
use quorate_services::etcd::protocol::{self, Events, Follow, KeyRange, Place};
use quorate_shard::envelope;

use super::model::EtcdModel;
use crate::coverage::Coverage;
use crate::services::wire::{check_equal, decode};
use crate::violation::{Checked, violation};

#[derive(Clone, Debug)]
pub(crate) struct Watcher {
    /// A page may end within a revision.
    from: Place,
}

impl Default for Watcher {
    /// The first write takes revision 2.
    fn default() -> Self {
        Self { from: Place::first(2) }
    }
}

impl Watcher {
    pub(crate) fn query(&self) -> Bytes {
        let from = self.from;
        envelope::encode_op(
            protocol::EVENTS,
            &Follow { keys: KeyRange::ALL, from, with_previous: true, is_live: true },
        )
    }

    pub(crate) fn has_news(answer: &[u8]) -> Checked<bool> {
        let (_, page): (i64, Events) = decode(answer)?;
        Ok(!matches!(page, Events::Page { events, .. } if events.is_empty()))
    }

    /// `model` is at least as new as the node that has answered.
    pub(crate) fn receive(
        &mut self,
        answer: &[u8],
        model: &EtcdModel,
        coverage: &mut Coverage,
    ) -> Checked {
        match decode::<(i64, Events)>(answer)?.1 {
            Events::Compacted(oldest)
                if self.from < Place::first(oldest) && oldest <= model.compacted =>
            {
                coverage.count("compacted watches");
                self.from = Place::first(oldest);
            }
            Events::Compacted(oldest) => {
                return violation(format!("a watch from {:?} is compacted at {oldest}", self.from));
            }
            Events::Page { events, next } => {
                coverage.count("pages of events");
                let mut revisions: Vec<_> = events.iter().map(|it| it.pair.modified).collect();
                revisions.dedup();
                let end = next.revision + i64::from(next.number > 0);
                // The rest of a revision may be empty.
                let is_ended =
                    self.from.number > 0 && revisions.first() != Some(&self.from.revision);
                let first = self.from.revision + i64::from(is_ended);
                check_equal("the revisions", revisions, (first..end).collect())?;
                self.from = next;
            }
        }
        Ok(())
    }
}
